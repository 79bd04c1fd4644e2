"""Finds the colocated volumes that have data, which are the ones that are copied and backed up together. Pure.

Invariant: a volume that no task has used yet, such as that of a job before its first run, does not hold back the
backups, the replication or the failover of its group.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.backups.recovery import RecoveryState
from swarm.model.objects import Volume
from swarm.model.store.view import StoreView
from swarm.plan.volumes.colocation import find_volume_group
from swarm.plan.volumes.readiness import is_awaiting_first_use


def has_data(volume: Volume) -> bool:
    """Return whether a task has used the volume, so that there is something to copy or back up."""
    return bool(volume.homes) and not is_awaiting_first_use(volume.homes[0])


def is_used(volume: Volume) -> bool:
    """Return whether the volume takes part in the snapshots of its group."""
    return has_data(volume) and not _is_unrecoverable(volume)


def select_used_volumes(group: Sequence[Volume]) -> tuple[Volume, ...]:
    """Return the members of a group that have data, or all of them if none has."""
    return tuple(filter(is_used, group)) or tuple(group)


def _is_unrecoverable(volume: Volume) -> bool:
    """Return whether a recovery has found no backup of the volume, as happens to one that was never used."""
    return volume.recovery is not None and volume.recovery.state is RecoveryState.NO_BACKUP


def find_used_group(view: StoreView, volume: Volume) -> tuple[Volume, ...]:
    """Return the volumes of this one's group that are snapshotted together, sorted by name."""
    return select_used_volumes(find_volume_group(view, volume))
