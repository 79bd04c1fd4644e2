"""Defines the stored record of an operation on a repository. A new leader continues from these records.

Invariant: a repository has at most one RUNNING operation.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.verification import Verification
from swarm.model.features import Feature, class_since, since, ungated
from swarm.model.ids import NEVER, NO_NODE, Instant, NodeId, Version
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Masked, Redacted, Shown


class OperationKind(StrEnum):
    """The kinds of operations. Those on volumes and images run on a node with an engine; the others run on the leader."""

    BACK_UP_VOLUMES = "back-up-volumes"
    RESTORE_VOLUMES = "restore-volumes"
    BACK_UP_IMAGE = "back-up-image"
    RESTORE_IMAGE = "restore-image"
    BACK_UP_CLUSTER = "back-up-cluster"
    SYNC = "sync"
    """Compare the catalog with the repository's snapshots. Unknown snapshots are added only if they are complete."""
    FORGET = "forget"
    """Remove the snapshots that the retention rule no longer keeps."""
    PRUNE = "prune"
    """Delete the data that no snapshot refers to."""
    CHECK = "check"
    """Verify the repository's structure, and read back a sample of its data."""
    CHANGE_PASSWORD = "change-password"
    """Add a key for the target's password, and remove the keys of its former passwords."""


KIND_GATES = since(Feature.BACKUP_PASSWORDS, when=lambda kind: kind is OperationKind.CHANGE_PASSWORD)
"""The metadata of each field that holds an `OperationKind`."""


class OperationPhase(StrEnum):
    """The progress of an operation. Only a restore of volumes passes through DOWNLOADED and SWAPPING."""

    QUEUED = "queued"
    RUNNING = "running"
    DOWNLOADED = "downloaded"
    """The data is complete beside the volumes, and the operation waits for the operator's confirmation."""
    SWAPPING = "swapping"
    """The new generation is committed. The tasks stop, and the node replaces the directories."""
    DONE = "done"
    FAILED = "failed"


@class_since(Feature.BACKUPS)
@union_tag("BackupOperation")
@frozen(weakref_slot=False)
class BackupOperation:
    """One operation on a repository. A finished operation is kept for a while, so that a command can read its result."""

    id: Shown[str]
    kind: Shown[OperationKind] = field(metadata=KIND_GATES)
    repository: Shown[str]
    """The ID of the `BackupRepository`."""
    phase: Shown[OperationPhase] = OperationPhase.QUEUED
    node_id: Shown[NodeId] = NO_NODE
    """The node that runs restic. Empty if the leader does, or if the node has not been chosen yet."""
    snapshot: Shown[str] = ""
    """The `Backup.snapshot` that a restore reads, or that a finished backup has created."""
    replica: Masked[str] = ""
    """For a backup of volumes, the ID of the replica snapshot that the node uploads. If it is empty, the node is the
    primary node and takes a snapshot itself.
    """
    destinations: Shown[tuple[str, ...]] = ()
    """For a restore of volumes, the volume that receives each of `BackupRepository.volumes`. An empty name skips one."""
    image: Shown[str] = ""
    """For an operation on an image, its reference as `NAME@DIGEST`."""
    is_confirmed: Shown[bool] = False
    """Whether a restore may replace the volumes' data."""
    requested_by: Shown[str] = ""
    """The user or node that requested the operation. Empty if the cluster started it."""
    created_at: Shown[Instant] = NEVER
    started_at: Shown[Instant] = NEVER
    finished_at: Shown[Instant] = NEVER
    error: Redacted[str] = ""
    version: Shown[Version] = Version(0)
    outdated_replica: Masked[str] = ""
    """For a queued backup that has started a replication round, the ID of the replica that `node_id` had before. The
    backup starts as soon as that node has another replica.
    """
    expired_snapshots: Shown[tuple[str, ...]] = ()
    """The snapshots that a FORGET removes. They are chosen when it starts, unless a user has named them."""
    size_bytes: Shown[int] = 0
    """For a restore of volumes, the size of the backup. The node needs this much free disk space."""
    affected_volumes: Shown[tuple[str, ...]] = ()
    """For a restore of volumes, the destinations and the volumes used together with them at the time of the request."""
    replaced_nodes: Shown[tuple[NodeId, ...]] = ()
    """For a restore of volumes, the destinations' primary nodes that were up at the time of the request."""
    generations: Shown[tuple[str, ...]] = ()
    """For a restore of volumes that has reached SWAPPING, the token of each destination's new generation."""
    downloaded_at: Shown[Instant] = NEVER
    """The time since which a restore has been waiting for its confirmation."""
    lineages: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.BACKUP_ORIGINS))
    """For a backup of volumes that has started, the `Backup.lineages` of its snapshot."""
    verification: Shown[Verification | None] = field(default=None, metadata=since(Feature.VERIFICATION))
    """Set for a restore into temporary copies, which stays DOWNLOADED while a task runs on them."""
    damaged_snapshots: Shown[tuple[str, ...]] = field(default=(), metadata=ungated("an older leader trusts the marks"))
    """The snapshots in `expired_snapshots` that were marked as damaged when a user asked to remove them. Each is
    removed only if it is still damaged after a repair, and is otherwise dropped from `expired_snapshots`.
    """
    member_volumes: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.MEMBERS))
    """The `Backup.member_volumes` of the snapshot that a started backup writes, or that a restore reads."""
    fenced_node: Shown[NodeId] = field(default=NO_NODE, metadata=ungated("an older leader checks it like any restore"))
    """The fenced node, if `swarm node fence --restore` started this restore. The restore is abandoned if newer data
    appears before the volumes are swapped.
    """

    @property
    def is_finished(self) -> bool:
        return self.phase in (OperationPhase.DONE, OperationPhase.FAILED)
