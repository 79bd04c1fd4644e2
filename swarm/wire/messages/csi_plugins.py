"""Between the leader and the nodes that have drivers of volumes."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import TaskId
from swarm.model.specs import Labels, Topology
from swarm.model.volumes.csi import DriverVolume
from swarm.plan.volumes.csi.steps import Answer
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import NODES, At, wire_message


@frozen
class DriverTask:
    """A volume with what its driver gets. Of its claims, it has the one that concerns the node."""

    volume: DriverVolume
    secrets: Labels = field(factory=dict, repr=False)
    topology: Topology = Topology()
    """For a volume that is made: where its first task is."""


@frozen
class DriverTasks:
    """Everything that concerns the node at present. What is missing has ended."""

    attached: tuple[DriverTask, ...] = ()
    """May be mounted."""
    released: tuple[DriverTask, ...] = ()
    """To be unmounted."""
    calls: tuple[DriverTask, ...] = ()
    """`volume.call` is to be made here."""


@wire_message("drivers.follow", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class FollowDriverTasks(Subscribe[DriverTasks]):
    """Receive what concerns the calling node, now and after each change."""


@wire_message("drivers.begin", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class BeginDriverCall(Request[float]):
    """Seconds within which the call may be made, counted from before this question. PRECONDITION: no longer."""

    volume: str
    ticket: str


@wire_message("drivers.answer", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class ReportDriverAnswer(Request[None]):
    """The outcome of a call."""

    volume: str
    ticket: str
    answer: Answer = field(repr=False)


@wire_message("drivers.released", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class ReportVolumeReleased(Request[None]):
    """The calling node has unmounted a volume, or `error` says why not."""

    volume: str
    error: str = ""


@wire_message("drivers.confirm", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class ConfirmVolume(Request[str]):
    """What a task of the calling node still waits for, in words. Empty if it has the volume, which then stays with the node until
    the task has ended."""

    volume: str
    task_id: TaskId
