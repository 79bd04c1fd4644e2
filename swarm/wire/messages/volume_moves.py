"""Messages between the leader and the nodes that hold volume data. `docs/design/volumes.md` describes the protocol.

A node running an older release ignores the fields and request lists that it does not know.
"""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.prefetch import VolumeImage
from swarm.model.specs import Labels
from swarm.model.states import VolumeMovePhase
from swarm.model.volumes.markers import Generation, VolumeDirectory, VolumePromotion
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import MANAGERS, NODES, At, wire_message


@frozen
class VolumeMoveRequest:
    """The leader's request to a node to do its part in one volume move."""

    volume: str
    ticket: str = field(repr=False)
    step: VolumeMovePhase
    source: str = ""
    """The address (host:port) of the node that sends the data. Empty if the request is addressed to the sending node."""
    generation: Generation | None = None
    """The expected generation of the volume: the source node must hold that generation's primary directory. None if the
    source has no generation marker.
    """
    successor: str = ""
    """The generation token that the target node writes into its INCOMING marker. Empty if the leader does not track
    generations, in which case the target writes no marker.
    """
    services: tuple[ServiceId, ...] | None = None
    """The services whose tasks the move stops. The source node refuses to send the volume while any other container
    uses it. If None, containers are not checked.
    """


@frozen
class IncomingVolume:
    """A volume that is being moved to this node, in any phase of the move. Once the volume is no longer listed, the
    node deletes the move's leftover files.
    """

    volume: str


@frozen
class ReplicationRequest:
    """The leader's request to a node to do its part in replicating volumes that are used together."""

    volumes: tuple[str, ...]
    ticket: str = field(repr=False)
    target: NodeId
    base: str = ""
    """The snapshot that the target's replica currently holds."""
    source: str = ""
    """The address (host:port) of the node that sends the data. Empty if the request is addressed to the sending node."""
    generations: tuple[Generation | None, ...] = ()
    """The expected generation of each of `volumes`, as in `VolumeMoveRequest.generation`. Empty if the leader does not track
    generations.
    """


@frozen
class ReplicaFailoverRequest:
    """The leader's request to a node to fail over volumes whose primary node is lost. The node promotes its own
    replicas of the volumes, which all come from the same snapshot.
    """

    volumes: tuple[str, ...]
    moment: str
    date: str
    """The date, such as `2026-12-24`, used to rename any existing data at the volumes' paths."""
    successors: tuple[str, ...] = ()
    """The successor token for each of `volumes`, as in `VolumeMoveRequest.successor`. Empty if the leader does not track
    generations.
    """


@frozen
class VolumeQuarantineRequest:
    """The leader's request to a node that was lost and has returned, to quarantine its outdated data for a volume by
    renaming it. The volume failed over to a replica while the node was lost.
    """

    volume: str
    name: str
    token: str = ""
    """The generation token that the data must have to be quarantined. If the token is empty, only data without a
    generation marker is quarantined.
    """


@frozen
class SupersedeRequest:
    """The leader's request to the source node of a volume move to mark its primary directory as SUPERSEDED. The request
    applies only if the directory's generation token equals `token`.
    """

    volume: str
    token: str
    successor: str


@frozen
class PromotionRequest:
    """The leader's request to a node to make a directory the volume's primary directory, with the given `generation`."""

    volume: str
    generation: Generation
    promotion: VolumePromotion
    labels: Labels = field(factory=dict, hash=False)
    """The labels for the engine volume, if it has to be created."""


@frozen
class DirectoryDeletionRequest:
    """The leader's request to a node to delete a volume directory. The directory is deleted only if its generation
    token equals `token` and no container uses it.
    """

    volume: str
    location: str
    token: str
    is_forced: bool = False
    """Whether to delete the directory even if it is a primary directory, or was modified after its marker was written."""


@frozen
class VolumeRequests:
    """The complete set of a node's current volume requests. Any request that is not listed has finished."""

    tasks: tuple[VolumeMoveRequest, ...] = ()
    copies: tuple[ReplicationRequest, ...] = ()
    uses: tuple[ReplicaFailoverRequest, ...] = ()
    asides: tuple[VolumeQuarantineRequest, ...] = ()
    arrivals: tuple[IncomingVolume, ...] = ()
    supersessions: tuple[SupersedeRequest, ...] = ()
    promotions: tuple[PromotionRequest, ...] = ()
    deletions: tuple[DirectoryDeletionRequest, ...] = ()
    measured: tuple[str, ...] = ()
    """The volumes that have conflicting data. The node's next report must include the size and last write time of each
    volume's mounted directory.
    """
    wants_report: bool = False
    """Whether the leader accepts `ReportDirectories`. False while the leader or any other manager runs an older release."""
    images: tuple[VolumeImage, ...] = field(
        default=(), metadata=ungated("an older node pulls an image when a task needs it")
    )
    wants_data_mounts: bool = field(default=False, metadata=ungated("an older node reports no data mounts"))
    """Whether the leader accepts `ReportDataMounts`."""


@wire_message("volumes.follow", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class FollowVolumeRequests(Subscribe[VolumeRequests]):
    """Stream the calling node's volume requests: once at the start, then after every change."""


@wire_message("volumes.copied", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportMoveStepDone(Request[None]):
    """Report that the calling node has received all data for this step of a volume move. If the step failed, `error`
    holds the reason.
    """

    volume: str
    ticket: str = field(repr=False)
    step: VolumeMovePhase
    error: str = ""


@wire_message("volumes.kept", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportReplicaStored(Request[None]):
    """Report that the calling node has stored a complete replica. If replication failed, `error` holds the reason."""

    ticket: str = field(repr=False)
    age_s: float = 0.0
    """The age of the replica's snapshot, in seconds."""
    paused_s: float = 0.0
    """The number of seconds for which the service was paused."""
    error: str = ""
    is_given_up: bool = False
    """Whether the replication round failed after pausing the service for a long time. The node does not retry such a
    round; the next one starts when it is due.
    """


@wire_message("volumes.recovered", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportReplicaFailover(Request[None]):
    """Report that the calling node has failed volumes over to its replicas. If the failover did not succeed, `error`
    holds the reason.
    """

    moment: str
    error: str = ""
    is_gone: bool = False
    """Whether the node no longer has the replicas."""


@wire_message("volumes.set_aside", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportVolumeQuarantined(Request[None]):
    """Report that the calling node has quarantined a volume's data under `name`. If that failed, `error` holds the reason.

    `name` is empty if the node had no data.
    """

    volume: str
    name: str
    error: str = ""


@wire_message("volumes.directories", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportDirectories(Request[None]):
    """Replace the store's record of the calling node's volume directories.

    A node sends this to each new leader, after each request that changes a directory, and when a periodic scan finds a
    change.
    """

    directories: tuple[VolumeDirectory, ...]


@wire_message("volumes.order_failed", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportVolumeRequestFailed(Request[None]):
    """Report that the calling node failed to supersede, promote or delete a volume directory. Success is reported
    through `ReportDirectories` instead.
    """

    error: str
    supersession: SupersedeRequest | None = None
    promotion: PromotionRequest | None = None
    deletion: DirectoryDeletionRequest | None = None


@frozen
class TaskAdmission:
    """The reply to `AdmitTask`. The task may proceed if both fields are empty."""

    wait_reason: str = ""
    promotions: tuple[PromotionRequest, ...] = ()
    """The volume directories that the node must promote to primary before it sends `AdmitTask` again."""


@wire_message("volumes.admit", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class AdmitTask(Request[TaskAdmission]):
    """Ask whether a task of the calling node may start with the volume directories that the node currently has."""

    task_id: TaskId
    volumes: tuple[str, ...]
    """The volume names that the node has scanned, as returned by `model.mounts.expand_volume_names` for the task."""
    directories: tuple[VolumeDirectory, ...]
    is_starting: bool = True
    """Whether the task is about to start, rather than only being prepared. Preparing does not bind a new volume to the
    node, since the task may never start there.
    """


@wire_message("volumes.measure", to="carrier", at=At.NODE, roles=MANAGERS)
@frozen
class MeasureDirectories(Request[tuple[VolumeDirectory, ...]]):
    """Get a node's directories for one volume, each with its size and last write time."""

    volume: str
    wants_sizes: bool = True
    """Whether to include sizes and last write times, which can take minutes to compute."""
