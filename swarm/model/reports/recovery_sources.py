"""Describes what can replace a volume's data if its node is lost. `plan/volumes/recovery_sources.py` decides that."""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant
from swarm.model.text.quantities import format_span
from swarm.model.visibility import Redacted, Shown


class RecoveryKind(StrEnum):
    """The ways to continue without a volume's node."""

    MEMBERS = "members"
    """A majority of the service's members has the data. The lost member is replaced once its node is removed."""
    COPY = "copy"
    """A fence starts the failover to a copy."""
    BACKUP = "backup"
    """`swarm node fence --restore` restores a backup."""
    OTHER_DATA = "other-data"
    """Other nodes have data that a restore would replace: other primaries, or members without a ready majority."""
    NONE = "none"


@frozen
class RecoverySource:
    """The data that can replace one volume."""

    volume: Shown[str]
    kind: Shown[RecoveryKind]
    at: Shown[Instant] = NEVER
    """The time at which the copy or the backup was taken."""
    location: Shown[str] = ""
    """The copy's node, the backup's target, or the nodes that have the other members or data."""
    backup: Shown[str] = ""
    """For BACKUP, the `Backup.id`."""
    obstacle: Redacted[str] = ""
    """The reason why fencing the node does not use the copy or the backup, followed by the operator's options. Empty if
    there is no obstacle.
    """
    newer_backup_at: Shown[Instant] = NEVER
    """For COPY, the time of the newest backup if it is newer than the copy. Fencing still fails over to the copy."""

    @property
    def is_restorable(self) -> bool:
        """Whether `swarm node fence --restore` restores the volume."""
        return self.kind is RecoveryKind.BACKUP and not self.obstacle

    @property
    def is_recoverable(self) -> bool:
        """Whether `swarm node fence --restore` brings the volume back, from its copy or its backup."""
        return self.kind in (RecoveryKind.COPY, RecoveryKind.BACKUP) and not self.obstacle


@frozen
class AffectedVolume:
    """A volume that has data on a node which an operator is about to fence or remove."""

    source: Shown[RecoverySource]
    advice: Redacted[str] = ""
    """What the operator can do if `swarm node fence --restore` does not bring the volume back. Otherwise empty."""
    is_needed: Shown[bool] = False
    """Whether a service has to wait until the volume is replaced."""


def describe_recovery_source(source: RecoverySource, now: float) -> str:
    """Return a phrase such as `copy on w2, 40 seconds old` or `backup in offsite, 7 minutes old`."""
    match source.kind:
        case RecoveryKind.MEMBERS:
            return f"the members on {source.location} have the data"
        case RecoveryKind.COPY if source.newer_backup_at:
            ages = format_span(now - source.at), format_span(now - source.newer_backup_at)
            return f"copy on {source.location}, {ages[0]} old, but the backup is only {ages[1]} old"
        case RecoveryKind.COPY:
            return f"copy on {source.location}, {format_span(now - source.at)} old"
        case RecoveryKind.BACKUP:
            return f"backup in {source.location}, {format_span(now - source.at)} old"
        case RecoveryKind.OTHER_DATA:
            return f"the data on {source.location} may differ"
        case RecoveryKind.NONE:
            return "no copy and no backup"
