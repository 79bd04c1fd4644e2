"""Defines the stored object for a local volume, which records the nodes that hold its data and any move in progress."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.policy import BackupPolicy
from swarm.model.backups.recovery import VolumeRecovery
from swarm.model.features import Feature, class_since, since, ungated
from swarm.model.ids import NEVER, Instant, NodeId, TaskId, Version
from swarm.model.states import VolumeMovePhase
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Masked, Redacted, Shown
from swarm.model.volumes.markers import Generation, PromotionSource, VolumeDirectory, VolumePromotion
from swarm.model.volumes.replicas import NO_REPLICATION, ReplicationState

EMPTIED_VOLUME_ID = "emptied"
"""The `Volume.removed_id` of a member's volume that must start empty on whichever node its task gets."""


@frozen(weakref_slot=False)
class VolumePrimary:
    """A node that holds a volume's primary directory, which is the directory that tasks mount."""

    node_id: Shown[NodeId]
    """The node's ID. Empty if on-disk markers show that this generation of the data exists, but no node has reported
    holding its primary directory.
    """
    hostname: Shown[str] = ""
    """The node's hostname, kept for display because the node may have left the cluster."""
    is_given_up: Shown[bool] = False
    """Whether the node was forcibly removed, or an operator has fenced it."""
    generation: Shown[Generation | None] = field(default=None, metadata=since(Feature.VOLUME_GENERATIONS))
    """The generation that the directory's marker must record before a task may start. None if the node does not use
    markers, or if the existing directory has not been adopted yet.
    """
    promotion: Shown[VolumePromotion | None] = field(
        default=None, metadata=since(Feature.BACKUPS, when=lambda promotion: promotion.source is PromotionSource.STAGED)
    )
    """The pending promotion of a directory to primary. It stays set until the node reports a primary directory with
    `generation`.
    """
    is_extra: Shown[bool] = False
    """Whether this primary directory was created empty when a service scaled up. A service with one replica never uses
    it as long as the original primary exists.
    """


@frozen(weakref_slot=False)
class VolumeMove:
    """An in-progress move of a volume's data to another node."""

    source: Shown[NodeId]
    target: Shown[NodeId]
    ticket: Masked[str] = field(repr=False)
    """The transfer token that the target presents to the source to get the data. Only these two nodes know it."""
    step: Shown[VolumeMovePhase] = VolumeMovePhase.COPYING
    started_at: Shown[Instant] = NEVER
    error: Redacted[str] = ""
    """The error that currently blocks the move, if any."""
    is_drain: Shown[bool] = False
    """Whether the move was started by draining the source node. If the drain ends before the tasks have stopped, the
    move is canceled.
    """
    is_whole: Shown[bool] = False
    """Whether the target node has received this volume's final changes. If so, it is waiting for the final changes of
    the other volumes that the same tasks mount.
    """
    successor: Shown[str] = ""
    """The token of the generation that starts when the data arrives. Empty for a move that an earlier release started."""
    deadline: Shown[Instant] = NEVER
    """The deadline after which the move is aborted and the service restarts on the source node. It is set when the
    service's tasks are told to stop.
    """


@frozen(weakref_slot=False)
class VolumeMoveFailure:
    """A record of the last aborted move. It is cleared when a move completes."""

    target: Shown[NodeId]
    error: Redacted[str]
    at: Shown[Instant]
    count: Shown[int] = 1
    """The number of consecutive aborted moves. A drain backs off after each aborted move, because every attempt stops
    the service.
    """


@frozen(weakref_slot=False)
class AwaitedNode:
    """A node that has not reported since the cluster was restored from a backup. When the backup was made, the node
    held the volume's primary directory or a replica.
    """

    node_id: Shown[NodeId]
    hostname: Shown[str]
    is_former_manager: Shown[bool] = False
    """Whether the restore removed the node, so that its host can only rejoin under a new ID."""
    was_primary: Shown[bool] = False


@frozen(weakref_slot=False)
class RestoreVerification:
    """A pending check of a volume after the cluster was restored from a backup. It is needed because nodes may have
    newer data than the restored store knows of. No task that uses the volume starts until the check completes.
    """

    awaited: Shown[tuple[AwaitedNode, ...]] = ()


@frozen(weakref_slot=False)
class DirectoryDeletion:
    """An operator's request to delete one directory of a volume."""

    node_id: Shown[NodeId]
    location: Shown[str]
    token: Shown[str]
    is_forced: Shown[bool] = False
    """Whether to delete the directory even if it was written to after it was superseded."""
    error: Redacted[str] = ""
    """The reason why the node refused the deletion, if it did. The deletion is not retried."""


@frozen(weakref_slot=False)
class DataReplacement:
    """A record that a restore, an import, a failover or a promotion has replaced a volume's primary directory."""

    id: Shown[str]
    """An ID that is the same for all volumes whose data was replaced together."""
    token: Shown[str] = ""
    """The token of the replaced generation, or empty if it had none."""
    is_restore: Shown[bool] = False
    promoted_with_group: Shown[str] = ""
    """The ID of the directory that became the primary because another volume of the group was promoted, if any."""
    lineage: Shown[str] = field(default="", metadata=since(Feature.BACKUP_ORIGINS))
    """The lineage of the replaced data, to which the volume returns if that data is promoted."""
    stopped_tasks: Shown[tuple[TaskId, ...]] = field(default=(), metadata=since(Feature.MEMBERS))
    """If the data of all members of a service was replaced, the tasks that had the old data."""


@frozen(weakref_slot=False)
class VolumeLineage:
    """The lineage of a volume's data, where it may differ from the volume ID. `plan/volumes/lineage.py` has the rules."""

    volume_id: Shown[str]
    """The `Generation.volume_id` to which `id` applies. Data with another volume ID has that ID as its lineage."""
    id: Shown[str]
    original: Shown[str]
    """The volume's first known lineage, to which the backups of earlier releases belong."""
    former: Shown[tuple[str, ...]] = ()
    """The lineages that the volume has had before, newest first."""


@frozen(weakref_slot=False)
class ImportedMount:
    """A place at which `swarm import compose` has replaced a service's anonymous volume with a named one."""

    stack: Shown[str]
    service: Shown[str]
    target: Shown[str]
    """The normalized mount point."""
    is_read_only: Shown[bool] = False


@union_tag("Volume")
@class_since(Feature.VOLUME_AFFINITY)
@frozen(weakref_slot=False)
class Volume:
    """A named local Docker volume, and the location of its data. Its store key is its name.

    The object is created before the first task that uses the volume starts. Tasks that mount it are placed on its
    primary nodes.
    """

    name: Shown[str]
    homes: Shown[tuple[VolumePrimary, ...]] = ()
    """The volume's primary nodes, oldest first. There are several if a service's tasks use the volume on different nodes."""
    created_at: Shown[Instant] = NEVER
    version: Shown[Version] = Version(0)
    move: Shown[VolumeMove | None] = None
    copies: Shown[ReplicationState] = NO_REPLICATION
    """The volume's replication policy and replicas."""
    directories: Shown[tuple[VolumeDirectory, ...]] = field(default=(), metadata=since(Feature.VOLUME_GENERATIONS))
    """Every directory of the volume that nodes have reported, sorted by node and location."""
    verification: Shown[RestoreVerification | None] = None
    move_failure: Shown[VolumeMoveFailure | None] = None
    deletions: Shown[tuple[DirectoryDeletion, ...]] = ()
    is_unlisted: Shown[bool] = False
    """Whether the object exists only to track leftover `directories`. This happens if the volume was removed, or if
    nodes report a volume that was never in the store.

    Commands do not show an unlisted volume. It is listed again when a service uses it, and it is deleted along with its
    last directory.
    """
    removed_id: Shown[str] = ""
    """The ID that the volume had when it was removed with `swarm volume rm`, or empty if it was not removed. If set,
    tasks may start with a new, empty volume.
    """
    changed_at: Shown[Instant] = NEVER
    """The time at which the last update to the volume was proposed, used as the timestamp of its events. The store
    actor sets it only once the volume has on-disk markers.
    """
    backup: Shown[BackupPolicy | None] = field(default=None, metadata=since(Feature.BACKUPS))
    """The volume's backup settings. They also cover the volumes that are used together with it."""
    recovery: Shown[VolumeRecovery | None] = field(default=None, metadata=since(Feature.BACKUPS))
    """The volume's progress after `swarm recover`. Until the data is back, `homes` has a single entry without a node."""
    replacements: Shown[tuple[DataReplacement, ...]] = field(default=(), metadata=since(Feature.DATA_SAFETY))
    """The latest replacements of the volume's data, newest first."""
    lineage: Shown[VolumeLineage | None] = field(default=None, metadata=since(Feature.BACKUP_ORIGINS))
    """None until the data is first replaced by unrelated data, or the volume is removed."""
    project_path: Shown[str] = field(default="", metadata=since(Feature.PROJECT_PATHS))
    """The path of a Compose project, such as `./data`, that the volume stands for. It outlives the stack."""
    imported_mounts: Shown[tuple[ImportedMount, ...]] = field(
        default=(), metadata=ungated("the nodes' data mounts then tell where the volume was mounted")
    )
    """The mounts that no Compose file declares, and that a service gets back if it is created again. Oldest first."""

    @property
    def id(self) -> str:
        return self.name

    @property
    def is_emptied(self) -> bool:
        """Whether the volume has no node, and must start empty whatever data the nodes have under its name."""
        return self.removed_id == EMPTIED_VOLUME_ID

    @property
    def nodes(self) -> list[NodeId]:
        """The IDs of the volume's primary nodes."""
        return [primary.node_id for primary in self.homes]
