"""Defines the cluster's catalog of backups, and the state of each repository."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.operations import KIND_GATES, OperationKind
from swarm.model.backups.targets import build_repository_id
from swarm.model.backups.verification import VerificationHistory
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.model.features import Feature, class_since, since, ungated
from swarm.model.ids import NEVER, Instant, Version
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Redacted, Shown

CLOCK_SKEW_MAX_S = 3600.0
"""Seconds by which a stored time may be in the future before it is considered wrong."""


def is_misdated(time: Instant, now: Instant | None) -> bool:
    """Return whether a stored time is so far in the future that a clock must be wrong, or have been wrong."""
    return now is not None and time > now + CLOCK_SKEW_MAX_S


@frozen(weakref_slot=False)
class OperationFailure:
    """The latest of consecutive failures of one kind of operation."""

    error: Redacted[str]
    at: Shown[Instant]
    count: Shown[int] = 1
    kind: Shown[OperationKind | None] = field(default=None, metadata=KIND_GATES)
    """The kind of the operation that failed last."""


@frozen(weakref_slot=False)
class VanishedBackups:
    """Backups that have disappeared from the storage, although the cluster has not deleted them."""

    count: Shown[int]
    at: Shown[Instant]
    """The time at which the latest of them was found missing."""


@class_since(Feature.BACKUPS)
@union_tag("BackupRepository")
@frozen(weakref_slot=False)
class BackupRepository:
    """A restic repository in a target. The object is created with the repository's first operation."""

    target: str
    path: str
    volumes: tuple[str, ...] = ()
    """The sorted names of the volumes in each of its backups. Empty for the `cluster` and `images` repositories."""
    created_at: Instant = NEVER
    backup_failure: OperationFailure | None = None
    """The failure of the latest backup, or None if it succeeded."""
    checked_at: Instant = NEVER
    """The time at which a check last read data back successfully."""
    check_failure: OperationFailure | None = None
    """The failure of the latest check, or None if it succeeded."""
    maintenance_failure: OperationFailure | None = None
    """The failure of the latest attempt to synchronize the catalog, forget backups or prune, or None."""
    pruned_at: Instant = NEVER
    needs_sync: bool = False
    """Whether the catalog may differ from the repository, as after an interrupted backup or a restore of the cluster."""
    version: Version = Version(0)
    unlock_at: Instant = NEVER
    """The time at which the lock of an interrupted operation expires, so that a sync can remove it. NEVER if there is
    no such lock.
    """
    needs_cluster_backup: bool = False
    """Whether a backup was added to the repository, or its first one was queued, since the cluster's state was last
    backed up.
    """
    compared_at: Instant = field(default=NEVER, metadata=since(Feature.BACKUP_ORIGINS))
    """The time at which the catalog last matched the repository. NEVER if the catalog may be outdated for a known reason,
    such as a recovery, so that the next differences are no sign of another writer or of a loss.
    """
    uploads: tuple[str, ...] = field(default=(), metadata=since(Feature.BACKUP_ORIGINS))
    """The IDs of the latest backup operations that have started, newest first. They identify this cluster's snapshots
    whose upload it did not see succeed.
    """
    forgetting: tuple[str, ...] = field(default=(), metadata=since(Feature.BACKUP_ORIGINS))
    """The snapshots that the latest FORGET may have removed, until the catalog is known to be up to date."""
    vanished: VanishedBackups | None = field(default=None, metadata=since(Feature.BACKUP_ORIGINS))
    needs_check: bool = field(default=False, metadata=since(Feature.BACKUP_ORIGINS))
    """Whether a check is due at once, because there are signs of damage or it may have been healed."""
    needs_repair: bool = field(default=False, metadata=since(Feature.BACKUP_ORIGINS))
    """Whether damage was found and the index has not been rebuilt since. Until then, any backup may be damaged."""
    needs_reread: bool = field(default=False, metadata=since(Feature.BACKUP_ORIGINS))
    """Whether the next backup must read every file, in order to upload the data that the repository has lost."""
    verifications: VerificationHistory = field(default=VerificationHistory(), metadata=since(Feature.VERIFICATION))
    password_revision: int = field(default=0, metadata=since(Feature.BACKUP_PASSWORDS))
    """The `BackupTarget.password_revision` that the repository's keys match."""
    unconfirmed: tuple[str, ...] = field(default=(), metadata=since(Feature.BACKUP_ORIGINS))
    """The snapshots that failed in-place backups have left. They look complete but may be torn, so they are not listed."""

    @property
    def id(self) -> str:
        return build_repository_id(self.target, self.path)


@class_since(Feature.BACKUPS)
@union_tag("Backup")
@frozen(weakref_slot=False)
class Backup:
    """A restic snapshot that is known to be complete. Only such snapshots can be restored."""

    repository: Shown[str]
    """The ID of the `BackupRepository`."""
    snapshot: Shown[str]
    """restic's ID of the snapshot. restic 0.14 reports only its first eight digits, so only those are stored."""
    at: Shown[Instant]
    """The time at which the data was captured, which precedes the upload."""
    size_bytes: Shown[int] = 0
    added_bytes: Shown[int] = 0
    """The amount of data that was new to the repository, before compression. 0 if unknown."""
    paused_s: Shown[float] = 0.0
    """The number of seconds for which containers were paused to capture the data."""
    images: Shown[tuple[str, ...]] = ()
    """Image digests. In the `images` repository, this is the image in the backup. In the `cluster` repository, these
    are the images that the backed-up services need.
    """
    version: Shown[Version] = Version(0)
    writer: Shown[str] = field(default="", metadata=since(Feature.BACKUP_ORIGINS))
    """The `BackupWriter.id` of the cluster that made the backup. Empty if an earlier release made it."""
    lineages: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.BACKUP_ORIGINS))
    """The lineage of each of `BackupRepository.volumes`. Empty if an earlier release made the backup."""
    is_foreign: Shown[bool] = field(default=False, metadata=since(Feature.BACKUP_ORIGINS))
    """Whether neither this cluster nor one that it was recovered from made the backup. Such a backup never expires."""
    is_damaged: Shown[bool] = field(default=False, metadata=since(Feature.BACKUP_ORIGINS))
    """Whether the repository has lost data that the backup needs."""
    restore_size: Shown[DiskUsage] = field(default=NO_USAGE, metadata=ungated("without it, no shortage is reported"))
    """The disk space that a restore needs on the node that made the backup. Zero if it is unknown."""
    member_volumes: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.MEMBERS))
    """For a backup of a service's members, the volume that was read for each of `BackupRepository.volumes`. The
    snapshot's directories have these names.
    """

    @property
    def id(self) -> str:
        return f"{self.repository}@{self.snapshot}"
