"""Messages between an agent and the leader's dispatcher. The dispatcher sends one session stream to the agent, and the
agent sends heartbeats and status reports.

The stream starts with `SessionOpened` and a full `Assignments`, then carries changes. When it ends, the agent must open
a new session; running tasks are not affected. A node's identity always comes from its certificate.
"""

from __future__ import annotations

from typing import ClassVar, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.ids import ClusterId, FileNumber, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Node, Task, TaskStatus
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.specs import ClusterSettings, NodeDescription, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.union_tags import union_tag
from swarm.plan.networks.names import NetworkChange
from swarm.plan.published_ports.entries import MeshChange
from swarm.runtime.message import Request, Subscribe
from swarm.wire.messages.usage import UsageSamplingTarget
from swarm.wire.registry import NODES, At, Lane, wire_message

NOT_A_MEMBER_MESSAGE = ReleasedPhrase.NOT_A_MEMBER.value
"""The error message, after the prefix `node ID`, for a node that is not in the store. This happens, for example, if the
cluster was restored from a backup that was taken before the node joined.
"""
CLONE_DETAIL_KEY = "copy_of"
"""The key of the error detail that is set when the caller is a clone of another node. Its value is the location of the
original node.
"""

MANAGER_DETAIL_PREFIX = "manager:"
"""The prefix of error detail keys that name a manager. The rest of the key is its ID, and the value is its address."""


@frozen
class ManagerAddress:
    """A manager's node ID and address."""

    node_id: NodeId
    address: str


@union_tag("SessionOpened")
@frozen
class SessionOpened:
    """The first item of a session: the session ID, and the delay before the first heartbeat."""

    session_id: str
    heartbeat_period_s: float
    awaits_networks: bool = False
    """Whether the leader supports `ConfirmNetworks` and `AwaitTaskDeregistration`. Older leaders do not."""


@union_tag("SessionChanged")
@frozen
class SessionChanged:
    """A session update with the agent's node object, the list of managers and the trusted root certificates. It is sent
    when the session starts and whenever any of these changes.
    """

    node: Node
    managers: tuple[ManagerAddress, ...]
    root_certificate: bytes
    tunnel_key_expiry_s: float = ClusterSettings().tunnel_key_expiry_s
    issuer: str = ""
    """The root CA that must have signed the node's certificate, identified by the hex SHA-256 fingerprint of its key.
    Older managers leave this field empty.
    """
    measures: tuple[UsageSamplingTarget, ...] = ()
    """The services whose tasks the node must sample and report with `ReportUsage`."""
    serves_routes: bool | None = None
    """Whether the cluster has routes and this is an ingress node. Older managers leave this field None."""


@frozen
class AssignedTask:
    """A task for this node. Its spec is the `AssignedSpec` with the same service and revision."""

    task: Task


@frozen
class AssignedSpec:
    """A service revision that some of this node's tasks were created from. It is sent once per session."""

    service_id: ServiceId
    revision: RevisionNumber
    spec: ServiceSpec


@union_tag("Assignments")
@frozen
class Assignments:
    """The tasks that this node must run: either the complete set (`full`) or the changes since `sequence` - 1.

    A task that is missing from a full set must be removed. `specs` are sent before the tasks that refer to them, and
    `networks` before the tasks that use them.
    """

    sequence: int
    full: bool
    specs: tuple[AssignedSpec, ...] = ()
    tasks: tuple[AssignedTask, ...] = ()
    removed: tuple[TaskId, ...] = ()
    networks: tuple[NetworkChange, ...] = ()
    """The DNS names and addresses on the networks that this node's tasks use."""
    networks_left: tuple[str, ...] = ()
    """The networks that this node's tasks no longer use. When `full` is set, any network that is missing from
    `networks` is also no longer used.
    """
    mesh: MeshChange | None = None
    """The routing mesh's published ports and the tasks behind them. When `full` is set, all published ports are included."""


SessionItem: TypeAlias = SessionOpened | SessionChanged | Assignments


@wire_message("dispatcher.open_session", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class OpenSession(Subscribe[SessionItem]):
    """Register the calling node and mark it READY. Any earlier session of the same daemon is closed.

    Fails with:

    - NOT_FOUND if the node is not, or is no longer, a member of this cluster.
    - NOT_LEADER, with the leader's address.
    - UNAVAILABLE if the node registers too often, or another daemon's session is still open.
    - DENIED with `CLONE_DETAIL_KEY` if that other daemon is alive, which means that the caller is a clone.
    """

    description: NodeDescription
    life: str = ""
    """The daemon's incarnation ID, a random string generated at startup. Older versions leave it empty."""
    confirms_networks: bool = False
    """Whether the node sends `ConfirmNetworks`. Older nodes do not."""


@frozen
class NodeHeartbeatReply:
    """The delay before the next heartbeat."""

    period_s: float


@wire_message("dispatcher.heartbeat", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class NodeHeartbeat(Request[NodeHeartbeatReply]):
    """Report that the calling node is alive. Fails with NOT_FOUND if the session is unknown; open a new one."""

    is_urgent: ClassVar[bool] = True
    session_id: str
    stopping: bool = False
    """Whether the daemon is shutting down cleanly. Such a node gets a longer grace period than one that just stops
    sending heartbeats.
    """


@wire_message("dispatcher.confirm_networks", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class ConfirmNetworks(Request[None]):
    """Confirm that the calling node's DNS names and packet rules reflect all network changes up to `sequence` in its
    session.

    Fails with NOT_FOUND if the session is unknown.
    """

    session_id: str
    sequence: int


@wire_message("dispatcher.await_departure", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class AwaitTaskDeregistration(Request[None]):
    """Wait until this task of the calling node has been removed from the DNS records and virtual IP backends on all nodes.

    This covers nodes that have a session or are still within their grace period for finding a new leader. Fails with
    NOT_FOUND if the session is unknown, or with UNAVAILABLE if the caller should retry shortly.
    """

    session_id: str
    task_id: TaskId


@frozen
class TaskReport:
    """A task's latest status."""

    task_id: TaskId
    status: TaskStatus


@frozen
class ReportAck:
    """The acknowledgment that the reported task statuses were committed, or were ignored because the stored ones are newer."""


@wire_message("dispatcher.report", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class ReportStatus(Request[ReportAck]):
    """Report the statuses of the calling node's tasks. The reply is sent once they are committed.

    An empty report tests whether the managers can commit. An older leader answers it at once.

    Fails with DENIED if one of the tasks belongs to another node.
    """

    session_id: str
    reports: tuple[TaskReport, ...]


@wire_message("dispatcher.describe", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class DescribeNode(Request[ReportAck]):
    """Report a change in the calling node's description."""

    session_id: str
    description: NodeDescription


@frozen
class FileContent:
    """The content of one version of a secret or config."""

    data: bytes = field(repr=False)
    template: str = ""
    """The template driver; see `ClusterFile`. A node whose version does not support templates is denied templated content."""
    unpacked_bytes: int = field(default=0, metadata=ungated("the node then enforces only the limit of a service"))
    """See `ClusterFile`."""


@wire_message("dispatcher.get_file", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.BULK)
@frozen
class GetFile(Request[FileContent]):
    """Get a secret or config for a task of the calling node.

    Fails with NOT_FOUND if the session is unknown (open a new one), with DENIED if the task has finished, runs on
    another node or does not use this version, and with PRECONDITION if the version was removed.
    """

    session_id: str
    task_id: TaskId
    kind: FileKind
    name: str
    number: FileNumber


@wire_message("dispatcher.authorize_image", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class AuthorizeLocalImage(Request[None]):
    """Check whether a confined task of the calling node may run a local image. `names` lists the image's names on that
    node.

    Fails with NOT_FOUND if the session is unknown, and with DENIED if the image belongs to another stack or the task to
    another node.
    """

    session_id: str
    task_id: TaskId
    names: tuple[str, ...]


@frozen
class ForeignNode:
    """Another node that has left resources behind on the calling node's host."""

    node_id: NodeId
    cluster_id: ClusterId = ClusterId("")
    """The ID of that node's cluster. Empty if unknown."""


@frozen
class FormerNodes:
    """The nodes that used to belong to this cluster but no longer do."""

    nodes: tuple[NodeId, ...]


@wire_message("dispatcher.find_gone", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class FindFormerNodes(Request[FormerNodes]):
    """Find out which of the given nodes are former members of the cluster. A former member was lost, was removed, or
    was dropped when a backup was restored.

    Fails with NOT_FOUND if the session is unknown.
    """

    session_id: str
    nodes: tuple[ForeignNode, ...]


@wire_message("dispatcher.leave_warnings", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class GetLeaveWarnings(Request[tuple[str, ...]]):
    """Get warnings about the data that would be lost if the calling node left. Fails with NOT_FOUND if the session is
    unknown.
    """

    session_id: str


@wire_message("dispatcher.leave", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class LeaveNode(Request[None]):
    """Remove the calling node permanently: delete its record, revoke its certificate and replace its tasks.

    Fails with PRECONDITION if the node is still a manager.
    """

    session_id: str
