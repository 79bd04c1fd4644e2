"""Defines the setting of a service whose replicas keep each other's data, such as those of a replicated database."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.visibility import Shown

MEMBERS_MIN = 3
"""The fewest members of which a majority survives the loss of one."""
SHELL = ("/bin/sh", "-c")
"""The prefix of a command that the user has given as one string."""


@frozen(weakref_slot=False)
class Members:
    """The commands through which the cluster asks a member about its data. Both run in the member's container."""

    ready: Shown[tuple[str, ...]] = ()
    """A command that exits with 0 while the member has caught up. Without one, a healthy member is ready."""
    verify: Shown[tuple[str, ...]] = ()
    """A command that serves one member's data without the others. A verification runs it instead of the service's own."""
