"""Defines the prune guard: a volume option that changes nothing, except that Docker's prune commands skip the volume.

The engine prunes only local volumes that have no options, and a `size` of 0 sets no quota. The guard needs no process,
and `docker volume rm` still works. It can only be given to a new volume, so `swarm doctor` names the others.

Holding volumes with a container was rejected. `docker system prune` removes a stopped container first, and a running
one would make `docker volume rm` fail, and would pin directories that moves and restores rename.
"""

from __future__ import annotations

from collections.abc import Mapping

PRUNE_GUARD_OPTIONS: Mapping[str, str] = {"size": "0"}
PRUNE_GUARD_FILE = "prune-guard"
"""The file in the transfer process's directory that exists while new volumes get the guard.

An earlier release takes a volume with any option for a network share, so the leader enables the guard only when no
manager is older. It is a file because both the daemon and the transfer process create volumes.
"""


def strip_prune_guard(options: Mapping[str, str] | None) -> Mapping[str, str]:
    """Return the options that the user gave an engine's volume."""
    return {} if not options or options == PRUNE_GUARD_OPTIONS else options
