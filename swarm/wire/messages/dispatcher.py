"""Agent to dispatcher: one session stream down, heartbeats and status reports up. The leader answers.

The stream opens with `SessionOpened` and a full `Assignments`, then carries changes. When it ends, the agent must open
a new session; running tasks are not affected. A node's identity always comes from its certificate.
"""

from __future__ import annotations

from typing import ClassVar, TypeAlias

from attrs import field, frozen

from swarm.model.ids import ClusterId, FileNumber, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Node, Task, TaskStatus
from swarm.model.specs import ClusterSettings, NodeDescription, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.union_tags import union_tag
from swarm.plan.networks.names import NetworkChange
from swarm.plan.published_ports.entries import MeshChange
from swarm.runtime.message import Request, Subscribe
from swarm.wire.messages.usage import ToMeasure
from swarm.wire.registry import NODES, At, Lane, wire_message

COPY_DETAIL = "copy_of"
"""Key in a refusal's details: where the node runs whose state the caller has a copy of."""

MANAGER_DETAIL = "manager:"
"""Details of a refusal that begin so hold a manager's id, and its address as the value."""


@frozen
class ManagerAddress:
    """A manager's node id and address."""

    node_id: NodeId
    address: str


@union_tag("SessionOpened")
@frozen
class SessionOpened:
    """First item of a session: its id, and the pause before the first heartbeat."""

    session_id: str
    heartbeat_period_s: float
    awaits_networks: bool = False
    """Whether the leader understands `ConfirmNetworks` and `AwaitDeparture`. Older ones do not."""


@union_tag("SessionChanged")
@frozen
class SessionChanged:
    """The agent's own node, the managers and the trust roots. Sent at the start and whenever one of them changes."""

    node: Node
    managers: tuple[ManagerAddress, ...]
    root_certificate: bytes
    tunnel_key_expiry_s: float = ClusterSettings().tunnel_key_expiry_s
    issuer: str = ""
    """SHA-256, in hex, of the key of the root that must have signed the node's certificate. Empty from older managers."""
    measures: tuple[ToMeasure, ...] = ()
    """The services whose tasks the node measures, and reports with `ReportUsage`."""


@frozen
class AssignedTask:
    """A task for this node. Its spec is the `AssignedSpec` with the same service and revision."""

    task: Task


@frozen
class AssignedSpec:
    """A revision that tasks of this node were made from. Sent once per session."""

    service_id: ServiceId
    revision: RevisionNumber
    spec: ServiceSpec


@union_tag("Assignments")
@frozen
class Assignments:
    """The tasks that this node has to run: all of them (`full`), or the changes since `sequence` - 1.

    A task that is missing from a full set has to be removed. `specs` precede the tasks that name them, and `networks`
    the tasks that use them.
    """

    sequence: int
    full: bool
    specs: tuple[AssignedSpec, ...] = ()
    tasks: tuple[AssignedTask, ...] = ()
    removed: tuple[TaskId, ...] = ()
    networks: tuple[NetworkChange, ...] = ()
    """Names and addresses on the networks that this node's tasks use."""
    networks_left: tuple[str, ...] = ()
    """Networks that none of this node's tasks use any more. After a full set, also all that it does not contain."""
    mesh: MeshChange | None = None
    """Published ports that are open on every node, and the tasks behind them. A full set has them all."""


SessionItem: TypeAlias = SessionOpened | SessionChanged | Assignments


@wire_message("dispatcher.open_session", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class OpenSession(Subscribe[SessionItem]):
    """Register the calling node and mark it READY. Ends any earlier session of the same daemon.

    Refused with NOT_FOUND when the node does not belong to this cluster (any more), with NOT_LEADER and the leader's
    address, with UNAVAILABLE when it registers too often or another daemon's session is still open, and with DENIED and
    `COPY_DETAIL` when that other daemon is alive: the caller's state is then a copy.
    """

    description: NodeDescription
    life: str = ""
    """A random text that each daemon draws when it starts; empty from older versions."""
    confirms_networks: bool = False
    """Whether the node sends `ConfirmNetworks`. Older ones do not."""


@frozen
class NodeHeartbeatReply:
    """The pause before the next heartbeat."""

    period_s: float


@wire_message("dispatcher.heartbeat", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class NodeHeartbeat(Request[NodeHeartbeatReply]):
    """The calling node is alive. NOT_FOUND: there is no such session; open a new one."""

    is_urgent: ClassVar[bool] = True
    session_id: str
    stopping: bool = False
    """Its daemon stops in order, so it may be away for longer than a node that only falls silent."""


@wire_message("dispatcher.confirm_networks", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class ConfirmNetworks(Request[None]):
    """The calling node's names and packet tables follow all changes of networks up to this message of its session.

    NOT_FOUND: there is no such session.
    """

    session_id: str
    sequence: int


@wire_message("dispatcher.await_departure", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class AwaitDeparture(Request[None]):
    """Wait until names and virtual addresses lead to this task of the calling node on no node any more.

    Nodes count that have a session, or still have time to find a new leader. NOT_FOUND: there is no such session.
    UNAVAILABLE: ask again soon.
    """

    session_id: str
    task_id: TaskId


@frozen
class TaskReport:
    """A task's latest status."""

    task_id: TaskId
    status: TaskStatus


@frozen
class ReportAccepted:
    """The statuses are committed, or were older than the known ones."""


@wire_message("dispatcher.report", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class ReportStatus(Request[ReportAccepted]):
    """Statuses of the calling node's own tasks, answered once committed.

    DENIED: one of the tasks belongs to another node.
    """

    session_id: str
    reports: tuple[TaskReport, ...]


@wire_message("dispatcher.describe", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class DescribeNode(Request[ReportAccepted]):
    """The calling node's description has changed."""

    session_id: str
    description: NodeDescription


@frozen
class FileContent:
    """The content of one version of a secret or config."""

    data: bytes = field(repr=False)
    template: str = ""
    """See `ClusterFile`. A node that does not know it is refused."""


@wire_message("dispatcher.get_file", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.BULK)
@frozen
class GetFile(Request[FileContent]):
    """Get a secret or config for a task of the calling node.

    NOT_FOUND: there is no such session; open a new one. DENIED: the task is over, runs on another node, or does not use
    this version. PRECONDITION: the version was removed.
    """

    session_id: str
    task_id: TaskId
    kind: FileKind
    name: str
    number: FileNumber


@wire_message("dispatcher.authorize_image", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class AuthorizeLocalImage(Request[None]):
    """Ask whether a confined task of the calling node may run a local image that has these names on the node.

    NOT_FOUND: there is no such session. DENIED: the image belongs to another stack, or the task to another node.
    """

    session_id: str
    task_id: TaskId
    names: tuple[str, ...]


@frozen
class ForeignNode:
    """A node that has left traces on the calling node's machine."""

    node_id: NodeId
    cluster_id: ClusterId = ClusterId("")
    """Empty when unknown."""


@frozen
class GoneNodes:
    """The nodes that used to belong to this cluster and no longer do."""

    nodes: tuple[NodeId, ...]


@wire_message("dispatcher.find_gone", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class FindGoneNodes(Request[GoneNodes]):
    """Ask which of these nodes the cluster has lost, removed, or forgotten through a restored backup.

    NOT_FOUND: there is no such session.
    """

    session_id: str
    nodes: tuple[ForeignNode, ...]


@wire_message("dispatcher.leave_warnings", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class GetLeaveWarnings(Request[tuple[str, ...]]):
    """Ask which data the cluster would lose if the calling node left. NOT_FOUND: there is no such session."""

    session_id: str


@wire_message("dispatcher.leave", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class LeaveNode(Request[None]):
    """Remove the calling node permanently: its record is deleted, its certificate refused, and its tasks are replaced.

    PRECONDITION: it is still a manager.
    """

    session_id: str
