"""Messages between the leader and the nodes that hold volume data. `docs/design/volumes.md` describes the protocol.

A node of an earlier release ignores the fields and the lists of orders that it does not know.
"""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.specs import Labels
from swarm.model.states import MoveStep
from swarm.model.volumes.markers import Directory, Generation, Promotion
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import MANAGERS, NODES, At, wire_message


@frozen
class VolumeTask:
    """What a node has to do for one move."""

    volume: str
    ticket: str = field(repr=False)
    step: MoveStep
    source: str = ""
    """host:port of the node that gives the data. Empty for that node itself."""
    generation: Generation | None = None
    """The generation that the source must have as its primary. None if the source has no marker."""
    successor: str = ""
    """For the target's INCOMING marker. Empty if the leader keeps no generations; the target then writes no marker."""
    services: tuple[ServiceId, ...] | None = None
    """The services whose tasks the move stops. The source refuses while any other container uses the volume. None: no check."""


@frozen
class ArrivalTask:
    """A volume moves to the node, in whichever step. When this ends, the node deletes what the move has left."""

    volume: str


@frozen
class CopyTask:
    """What a node has to do for a copy of volumes that are used together."""

    volumes: tuple[str, ...]
    ticket: str = field(repr=False)
    target: NodeId
    base: str = ""
    """The moment of the copy that the target has."""
    source: str = ""
    """host:port of the node that gives the data. Empty for that node itself."""
    generations: tuple[Generation | None, ...] = ()
    """As `VolumeTask.generation`, for each of `volumes`. Empty if the leader keeps no generations."""


@frozen
class UseCopyTask:
    """The node's copies of one moment have to take the place of their volumes, whose node is lost."""

    volumes: tuple[str, ...]
    moment: str
    date: str
    """For the names of what is in the way: `2026-12-24`."""
    successors: tuple[str, ...] = ()
    """As `VolumeTask.successor`, for each of `volumes`. Empty if the leader keeps no generations."""


@frozen
class SetAsideTask:
    """The node has come back with data whose place a copy has taken, and keeps them under another name."""

    volume: str
    name: str
    token: str = ""
    """The data is set aside only if its generation has this token. If it is empty, only unmarked data is."""


@frozen
class SupersedeTask:
    """The source of a move must mark its primary SUPERSEDED, provided that its generation has `token`."""

    volume: str
    token: str
    successor: str


@frozen
class PromoteTask:
    """The node must make a directory the primary of `generation`."""

    volume: str
    generation: Generation
    promotion: Promotion
    labels: Labels = field(factory=dict, hash=False)
    """For the engine's volume, if it has to be created."""


@frozen
class DeleteTask:
    """The node must delete a directory, provided that its generation has `token` and no container uses it."""

    volume: str
    location: str
    token: str
    is_forced: bool = False
    """Whether to delete data that is a primary, or was written to after its marker."""


@frozen
class VolumeTasks:
    """Everything that the node has to do at present. What is missing has ended."""

    tasks: tuple[VolumeTask, ...] = ()
    copies: tuple[CopyTask, ...] = ()
    uses: tuple[UseCopyTask, ...] = ()
    asides: tuple[SetAsideTask, ...] = ()
    arrivals: tuple[ArrivalTask, ...] = ()
    supersessions: tuple[SupersedeTask, ...] = ()
    promotions: tuple[PromoteTask, ...] = ()
    deletions: tuple[DeleteTask, ...] = ()
    measured: tuple[str, ...] = ()
    """Volumes in conflict. The node's next report includes the size and last write of their mounted paths."""
    wants_report: bool = False
    """Whether the leader accepts `ReportDirectories`. False from an earlier release, and while any manager runs one."""


@wire_message("volumes.follow", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class FollowVolumeTasks(Subscribe[VolumeTasks]):
    """Receive what the calling node has to do, now and after each change."""


@wire_message("volumes.copied", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportVolumeCopied(Request[None]):
    """The calling node has everything that it was to get in this step, or `error` says why not."""

    volume: str
    ticket: str = field(repr=False)
    step: MoveStep
    error: str = ""


@wire_message("volumes.kept", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportCopyKept(Request[None]):
    """The calling node has a whole copy, or `error` says why not."""

    ticket: str = field(repr=False)
    age_s: float = 0.0
    """Seconds since the data were so."""
    paused_s: float = 0.0
    """Seconds for which the service was paused."""
    error: str = ""
    is_given_up: bool = False
    """Whether the round failed after a long pause. The node does not retry it, and the next one starts when it is due."""


@wire_message("volumes.recovered", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportCopyUsed(Request[None]):
    """The calling node's copies have taken the place of their volumes, or `error` says why not."""

    moment: str
    error: str = ""
    is_gone: bool = False
    """Whether the node does not have them any more."""


@wire_message("volumes.set_aside", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportSetAside(Request[None]):
    """The calling node keeps the data of a volume under another name, which is empty if it had none. Or `error` says why not."""

    volume: str
    name: str
    error: str = ""


@wire_message("volumes.directories", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportDirectories(Request[None]):
    """Replace what the store knows about the calling node's volume directories.

    A node sends it to each new leader, after each order that changes a directory, and when a periodic scan finds a change.
    """

    directories: tuple[Directory, ...]


@wire_message("volumes.order_failed", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportOrderFailed(Request[None]):
    """The calling node could not carry out one of these orders. Their success shows in `ReportDirectories`."""

    error: str
    supersession: SupersedeTask | None = None
    promotion: PromoteTask | None = None
    deletion: DeleteTask | None = None


@frozen
class Admission:
    """The answer to `AdmitTask`. The task may proceed if both fields are empty."""

    wait_reason: str = ""
    promotions: tuple[PromoteTask, ...] = ()
    """Orders that the node must carry out before it asks again."""


@wire_message("volumes.admit", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class AdmitTask(Request[Admission]):
    """Ask whether a task of the calling node may start on the directories that the node has now."""

    task_id: TaskId
    volumes: tuple[str, ...]
    """The names that the node has scanned: `model.mounts.volume_names` of the task."""
    directories: tuple[Directory, ...]
    is_starting: bool = True
    """False while the task is only prepared. That does not bind a new volume to the node, where the task may never start."""


@wire_message("volumes.measure", to="carrier", at=At.NODE, roles=MANAGERS)
@frozen
class MeasureDirectories(Request[tuple[Directory, ...]]):
    """Ask a node for its directories of one volume, each with its size and last write."""

    volume: str
    wants_sizes: bool = True
    """False leaves out the sizes and last writes, which can take minutes to find."""


@wire_message("volumes.relay_measure", to="control", at=At.MANAGER, roles=MANAGERS)
@frozen
class RelayMeasurement(Request[tuple[Directory, ...]]):
    """Pass `MeasureDirectories` on to a node. NOT_FOUND if the node has no link to this manager."""

    node_id: NodeId
    volume: str
    wants_sizes: bool = True
