"""Messages between the leader and the nodes that run CSI plugins."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import TaskId
from swarm.model.specs import Labels, Topology
from swarm.model.volumes.csi import CsiVolume
from swarm.plan.volumes.csi.steps import CsiCallResult
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import NODES, At, wire_message


@frozen
class CsiAssignment:
    """A CSI volume that is assigned to a node, with the parameters that the node's CSI plugin needs.

    `volume` includes only that node's claim on the volume, not the claims of other nodes.
    """

    volume: CsiVolume
    secrets: Labels = field(factory=dict, repr=False)
    topology: Topology = Topology()
    """The CSI topology of the node that runs the first task to use the volume. Set only while the volume is being created."""


@frozen
class CsiAssignments:
    """The complete set of a node's current CSI assignments. Any earlier assignment that is no longer listed has finished."""

    attached: tuple[CsiAssignment, ...] = ()
    """The volumes that the node may mount."""
    released: tuple[CsiAssignment, ...] = ()
    """The volumes that the node must unmount."""
    calls: tuple[CsiAssignment, ...] = ()
    """The volumes whose pending plugin call (`volume.call`) this node must make."""


@wire_message("drivers.follow", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class FollowCsiAssignments(Subscribe[CsiAssignments]):
    """Stream the calling node's CSI assignments: once at the start, then after every change."""


@wire_message("drivers.begin", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class StartCsiCall(Request[float]):
    """Get permission to make a CSI call. Fails with PRECONDITION if the call is no longer allowed.

    The reply is the number of seconds within which the call may be made, measured from just before this request was sent.
    """

    volume: str
    ticket: str


@wire_message("drivers.answer", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class ReportCsiResult(Request[None]):
    """Report the result of a CSI call."""

    volume: str
    ticket: str
    answer: CsiCallResult = field(repr=False)


@wire_message("drivers.released", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class ReportVolumeReleased(Request[None]):
    """Report that the calling node has unmounted a volume. If the unmount failed, `error` holds the reason."""

    volume: str
    error: str = ""


@wire_message("drivers.confirm", to="driver-volumes", at=At.LEADER, roles=NODES)
@frozen
class ConfirmVolume(Request[str]):
    """Confirm that a task of the calling node may use a CSI volume.

    The reply describes what the task is still waiting for. An empty reply means that the volume is available, and it
    then stays on the node until the task finishes.
    """

    volume: str
    task_id: TaskId
