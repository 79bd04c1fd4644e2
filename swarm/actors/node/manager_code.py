"""Loads all of the code that only managers run. A node imports this module when it becomes a manager.

Actors that workers also run import some of these modules on first use. A manager must not wait until then, because an
upgrade may have replaced the files, and new modules do not work with the old ones that are already loaded.
"""

from __future__ import annotations

from swarm.actors.exec import one_off_manager, volume_archives  # noqa: F401
from swarm.actors.manager.manager import run_manager
from swarm.actors.web import leader_metrics  # noqa: F401

__all__ = ["run_manager"]
