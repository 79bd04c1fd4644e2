"""Defines the progress of volumes and images after `swarm recover` has rebuilt the cluster on new machines."""

from __future__ import annotations

import math
from enum import StrEnum

from swarm.classes import frozen
from swarm.model.backups.repositories import OperationFailure
from swarm.model.ids import NEVER, Instant
from swarm.model.visibility import Redacted, Shown


def is_within_time_limit(backup_at: Instant, until: Instant) -> bool:
    """Return whether `swarm recover --at` allows a backup. `until` is NEVER if there is no limit.

    Times are listed in whole seconds, and the listed time of a backup must select that backup.
    """
    return until == NEVER or math.floor(backup_at) <= until


class RecoveryState(StrEnum):
    """The state of a volume or an image in a recovery."""

    SEARCHING = "searching"
    """The catalog is being synchronized with the repositories, so the newest backup is not known yet."""
    WAITING_FOR_NODE = "waiting-for-node"
    """There is a backup, but no node is suitable for restoring it."""
    RESTORING = "restoring"
    NO_BACKUP = "no-backup"
    RESTORED = "restored"
    REPLACED = "replaced"
    """The volume got its data in another way: a former disk rejoined, or an operator restored, promoted or removed it.
    For an image, this state means that it has no backup, but a node has it.
    """


@frozen(weakref_slot=False)
class VolumeRecovery:
    """The recovery of one volume. The record stays after the recovery has finished, and then has no effect."""

    target: Shown[str]
    """The name of the target from which the cluster was recovered."""
    until: Shown[Instant] = NEVER
    """The time limit from `swarm recover --at`: later backups are not used. NEVER if there is no limit."""
    state: Shown[RecoveryState] = RecoveryState.SEARCHING
    reason: Redacted[str] = ""
    """The reason why the recovery makes no progress, or an empty string."""
    operation: Shown[str] = ""
    """The ID of the restore in progress."""
    backup_at: Shown[Instant] = NEVER
    """The time of the chosen backup."""
    failure: Shown[OperationFailure | None] = None
    """The latest failed download, which determines when to retry."""
    was_unused: Shown[bool] = False
    """Whether the volume had no data and no service in the cluster's backup. If it has no backup either, nothing is known
    to be lost, and it becomes an unused volume again.
    """

    @property
    def is_pending(self) -> bool:
        """Whether the volume's data is still missing."""
        return self.state not in (RecoveryState.RESTORED, RecoveryState.REPLACED)


@frozen
class RecoveryItem:
    """The state of one image or volume."""

    kind: str
    """`image` or `volume`."""
    name: str
    state: RecoveryState
    backup_at: Instant = NEVER
    node: str = ""
    """The hostname of a node that has the data."""
    reason: str = ""
    """The reason why the recovery makes no progress, or an empty string."""
    warning: str = ""
    """The reason why a restored volume may not be safe to use, or an empty string."""


@frozen
class RecoveryStatus:
    """The progress of a recovery."""

    items: tuple[RecoveryItem, ...] = ()
    operation_id: str = ""
    """The ID of a restore that is downloading, or an empty string."""
    operation_subject: str = ""
    """The image or the volumes of that restore, as in `volume pgdata`."""
