"""Defines the stored object for a local volume, which records the nodes that hold its data and any move in progress."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NEVER, Instant, NodeId, Version
from swarm.model.states import VolumeMovePhase
from swarm.model.union_tags import union_tag
from swarm.model.volumes.markers import Generation, VolumeDirectory, VolumePromotion
from swarm.model.volumes.replicas import NO_REPLICATION, ReplicationState


@frozen(weakref_slot=False)
class VolumePrimary:
    """A node that holds a primary directory of a volume, which tasks use."""

    node_id: NodeId
    """The node's ID. Empty if markers prove that the generation exists, but no node has reported its primary."""
    hostname: str = ""
    """The node's hostname, kept for display because the node may have left the cluster."""
    is_given_up: bool = False
    """Whether the node was forcibly removed, or an operator has fenced it."""
    generation: Generation | None = None
    """The generation that the marker must have before a task starts. None on nodes without markers, and before adoption."""
    promotion: VolumePromotion | None = None
    """The pending promotion, which is set until the node reports a primary of `generation`."""
    is_extra: bool = False
    """Whether this primary started empty when a service scaled up. A single-replica service never uses it while the
    original exists.
    """


@frozen(weakref_slot=False)
class VolumeMove:
    """A move of a volume's data to another node that is in progress."""

    source: NodeId
    target: NodeId
    ticket: str = field(repr=False)
    """The transfer token that the target presents to the source to get the data. Only these two nodes know it."""
    step: VolumeMovePhase = VolumeMovePhase.COPYING
    started_at: Instant = NEVER
    error: str = ""
    """The error that currently blocks the move, if any."""
    is_drain: bool = False
    """Whether a drain of the source started the move. If the drain ends before the tasks have stopped, the move is
    canceled.
    """
    is_whole: bool = False
    """Whether the target has the final changes, and is waiting for those of the volumes that are used with this one."""
    successor: str = ""
    """The token of the generation that starts when the data arrives. Empty for a move that an earlier release started."""
    deadline: Instant = NEVER
    """The time at which the move is aborted so that the service restarts on the source. Set when its tasks are told to
    stop.
    """


@frozen(weakref_slot=False)
class VolumeMoveFailure:
    """A record of the last aborted move. It is cleared when a move completes."""

    target: NodeId
    error: str
    at: Instant
    count: int = 1
    """The number of consecutive aborted moves. A drain backs off after each, because every attempt stops the service."""


@frozen(weakref_slot=False)
class AwaitedNode:
    """A node that held the volume's primary or a replica when the backup was made, and has not reported since the restore."""

    node_id: NodeId
    hostname: str
    is_former_manager: bool = False
    """Whether the restore removed the node, so that its host can only rejoin under a new ID."""
    was_primary: bool = False


@frozen(weakref_slot=False)
class RestoreVerification:
    """A pending check after a restore from a backup, when nodes may have newer data than the store. No task starts
    meanwhile.
    """

    awaited: tuple[AwaitedNode, ...] = ()


@frozen(weakref_slot=False)
class DirectoryDeletion:
    """An operator's request to delete one directory of a volume."""

    node_id: NodeId
    location: str
    token: str
    is_forced: bool = False
    """Whether to delete the directory even if it was written to after it was superseded."""
    error: str = ""
    """The reason why the node refused the deletion, if it did. The deletion is not retried."""


@union_tag("Volume")
@frozen(weakref_slot=False)
class Volume:
    """A named local Docker volume, and the location of its data. Its store key is its name.

    The object is created before the first task that uses the volume starts. Tasks that mount it are placed on its
    primary nodes.
    """

    name: str
    homes: tuple[VolumePrimary, ...] = ()
    """The volume's primary nodes, oldest first. There are several if a service's tasks use the volume on different nodes."""
    created_at: Instant = NEVER
    version: Version = Version(0)
    move: VolumeMove | None = None
    copies: ReplicationState = NO_REPLICATION
    """The volume's replication policy and replicas."""
    directories: tuple[VolumeDirectory, ...] = ()
    """Every directory of the volume that nodes have reported, sorted by node and location."""
    verification: RestoreVerification | None = None
    move_failure: VolumeMoveFailure | None = None
    deletions: tuple[DirectoryDeletion, ...] = ()
    is_unlisted: bool = False
    """Whether only `directories` is known, because the volume was removed or nodes reported one that the store never had.

    Commands do not show such a volume. It is listed again when a service uses it, and deleted with its last directory.
    """
    removed_id: str = ""
    """The volume ID at the time of `swarm volume rm`, which permits an empty start. Empty if the volume was not removed."""
    changed_at: Instant = NEVER
    """The time at which the last update was proposed, used for its events. The store actor sets it once the volume has
    markers.
    """

    @property
    def id(self) -> str:
        return self.name

    @property
    def nodes(self) -> list[NodeId]:
        """The IDs of the volume's primary nodes."""
        return [home.node_id for home in self.homes]
