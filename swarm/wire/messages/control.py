"""The CLI's requests about the cluster. Any manager accepts them; the leader replies after confirming a read index.

`who` fields take a name, an ID or an unambiguous ID prefix. NOT_FOUND names the missing object, and INVALID lists the
candidates for an ambiguous prefix. Updates carry the version that the client read: on OUT_OF_DATE, read the object
again and retry.
"""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, ungated
from swarm.model.features import since as since_feature
from swarm.model.ids import ClusterId, Instant, NodeId, RevisionNumber, ServiceId, TaskId, Version
from swarm.model.logs import Stream, TaskLogLine
from swarm.model.objects import Cluster, Node, Revision, Service, Task, TaskAddress
from swarm.model.reports.conditions import Condition
from swarm.model.reports.losses import DataLoss
from swarm.model.reports.progress import DrainProgress, ScaleStep, ServiceProgress
from swarm.model.reports.routes import RouteStatus
from swarm.model.restrictions import Unrestricted
from swarm.model.specs import ClusterSettings, NodeSpec, ServiceSpec
from swarm.model.states import Role
from swarm.model.usage import TaskUsage
from swarm.model.users import UserRole
from swarm.model.visibility import Redacted, Shown
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import (
    AuditOperation,
    AuditScope,
    audited,
    describe_access,
    describe_change,
    describe_credential_request,
)
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


# --- services ------------------------------------------------------------------------------------------------------
@frozen
class ServiceView:
    """A service with its task counts, as shown by `svc ls`."""

    service: Shown[Service]
    running: Shown[int]
    desired: Shown[int]
    completed: Shown[int] = 0
    """The number of tasks that completed successfully and will not be restarted."""
    addresses: Shown[tuple[TaskAddress, ...]] = ()
    """The service's virtual IP addresses."""
    set_aside: Redacted[str] = ""
    """The reason why the service is quarantined, or empty if it is not. A service is quarantined when handling it
    triggers a bug; the managers then stop making decisions about it. Only the leader knows the reason.
    """
    keeps_failing: Shown[bool] = False
    """Whether the tasks of a slot are failing repeatedly. Such tasks run briefly between failures, so the `running`
    count can make the service look healthy.
    """
    has_exclusive_data: Shown[bool] = field(default=False, metadata=ungated("an older command resolves every image"))
    """Whether the service writes to a database's directory, or to one with `writers=one`."""
    is_outdated: Shown[bool] = field(default=False, metadata=ungated("an older command prints no warning"))
    """Whether the task counts may be wrong, because the managers cannot commit what the nodes report."""


@frozen
class TaskView:
    """A task, with the names to display for it."""

    task: Shown[Task]
    service_name: Shown[str]
    node_name: Shown[str]
    image: Shown[str] = ""
    """The container image, or the command of a process task."""
    name: Shown[str] = ""
    """The display name, such as `web.3`, or `web.NODE` for a task of a global service."""
    set_aside: Shown[bool] = False
    """Whether the task's service is quarantined. A service is quarantined when handling it triggers a bug; the managers
    then stop making decisions about it.
    """
    usage: Shown[TaskUsage | None] = None
    """The task's resource usage, filled in by the command that displays it."""
    is_node_down: Shown[bool] = False
    """Whether the task has not finished and its node is down, so that its last reported state may be stale."""


@frozen
class SlotExplanation:
    """An explanation of why a task was placed on its node, or why it is not running."""

    task: Shown[TaskView]
    placed: Shown[bool]
    text: Redacted[str]
    advice: Redacted[str] = ""
    """The smallest change that would let the task be placed. Empty if it is already placed."""
    nodes: Redacted[tuple[str, ...]] = ()
    """The nodes that cannot run a pending task, each with the reason. The nodes that come closest to meeting the task's
    requirements are listed first.
    """
    is_volume_lost: Shown[bool] = field(default=False, metadata=ungated("`text` says the same"))
    """Whether the task's volumes are on nodes that are down, and `swarm node fence --restore` can recover them all. The
    client then shows the node's steps instead of `advice`.
    """


@frozen
class ServiceExplanation:
    """The result of `svc why`: the service, and an explanation for each of its tasks."""

    view: Shown[ServiceView]
    slots: Shown[tuple[SlotExplanation, ...]]
    notes: Redacted[tuple[str, ...]] = ()
    """Notes on the whole service, and on nodes where a global service has no task."""
    scaled: Shown[tuple[ScaleStep, ...]] = ()
    """The most recent autoscaling steps of the service, newest first."""
    routes: Shown[tuple[RouteStatus, ...]] = ()
    conditions: Shown[tuple[Condition, ...]] = field(default=(), metadata=ungated("`notes` has their texts"))
    """The conditions of the service and its volumes, and their causes. `notes` repeats the texts of the service's and
    volumes' own conditions for older clients.
    """


@frozen
class PlanLine:
    """One effect of a planned change: `start`, `stop`, `move` or `keep`."""

    verb: Shown[str]
    slot: Shown[int]
    node_name: Shown[str]
    text: Redacted[str]


@frozen
class ServiceWriteResult:
    """The result of creating or updating a service: the stored service, and warnings for the user who made the change.
    For a dry run (`plan_only`), it describes what the change would do.
    """

    service: Shown[Service]
    warnings: Redacted[tuple[str, ...]] = ()
    plan: Shown[tuple[PlanLine, ...]] = ()
    """The planned effects, ordered by slot."""
    left_out: Shown[dict[str, int]] = field(factory=dict)
    """The number of lines that were omitted from a long plan, by action (`start`, `stop`, `move` or `keep`)."""
    losses: Shown[tuple[DataLoss, ...]] = ()
    """The data that the change leaves behind, hides or deletes. `warnings` repeats the texts, for older clients."""


@wire_message("control.service.create", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.NEW_SERVICE)
@audited(lambda m: describe_change("service.create", m.spec.name, is_dry_run=m.plan_only))
@frozen
class CreateService(Request[ServiceWriteResult]):
    """Create a service. Fails with EXISTS if the name is taken, or with INVALID, which lists the problems by field."""

    spec: Unrestricted[ServiceSpec]  # the `Check` applies the allow-list for specs
    plan_only: Unrestricted[bool] = False
    message: Unrestricted[str] = ""
    """The author's reason for the change, such as `ticket 12`."""
    allows_any_data: Unrestricted[bool | None] = field(
        default=None, metadata=ungated("an older leader refuses no loss")
    )
    """Whether the user has chosen `DataChoice.ANY`, or None if the client offers no such choice."""


@wire_message("control.service.update", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.CHANGED_SERVICE)
@audited(lambda m: describe_change("service.update", m.id, is_dry_run=m.plan_only))
@frozen
class UpdateService(Request[ServiceWriteResult]):
    """Replace a service's spec with a new revision."""

    id: Unrestricted[ServiceId]
    version: Unrestricted[Version]
    spec: Unrestricted[ServiceSpec]  # the `Check` applies the allow-list for specs
    plan_only: Unrestricted[bool] = False
    message: Unrestricted[str] = ""
    supports_routes: Unrestricted[bool] = False
    """Whether the client knows about routes. An older client drops the routes when it reads a spec, so if this is
    False, a spec without routes leaves the service's routes unchanged.
    """
    supports_route_options: Unrestricted[bool] = field(
        default=False, metadata=ungated("an older leader has no options")
    )
    """Whether the client knows about scopes, `strip_prefix`, `timeout` and `compress`. If this is False, a route that is
    otherwise unchanged keeps them, and an unchanged update order stays automatic.
    """
    allows_any_data: Unrestricted[bool | None] = field(
        default=None, metadata=ungated("an older leader refuses no loss")
    )
    """See `CreateService`."""
    is_restart: Unrestricted[bool] = field(default=False, metadata=ungated("it then counts as a forced update"))
    """Whether this is a restart, which later rollbacks skip. Ignored if anything but `force_update` changes."""


@wire_message("control.service.rollback", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.ROLLBACK)
@audited(lambda m: describe_change("service.rollback", m.who))
@frozen
class RollbackService(Request[ServiceWriteResult]):
    """Roll a service back to its previous revision, or to `to_revision`. Fails with PRECONDITION if that revision does
    not exist.
    """

    who: Unrestricted[str]
    to_revision: Unrestricted[RevisionNumber | None] = None
    message: Unrestricted[str] = ""
    allows_any_data: Unrestricted[bool | None] = field(
        default=None, metadata=ungated("an older leader refuses no loss")
    )
    """See `CreateService`."""


@wire_message("control.service.remove", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.SERVICE_OWNER)
@audited(lambda m: describe_change("service.remove", m.who))
@frozen
class RemoveService(Request[Service]):
    """Remove a service. Its tasks are stopped, then their records are deleted."""

    who: Unrestricted[str]


@wire_message("control.service.list", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListServices(Request[tuple[ServiceView, ...]]):
    """List all services, in order of creation."""

    stale: bool = False


@wire_message("control.service.get", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetService(Request[ServiceView]):
    """Get one service."""

    who: str
    stale: bool = False


@wire_message("control.service.why", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ExplainService(Request[ServiceExplanation]):
    """Explain the placement of each of the service's tasks."""

    who: str


@wire_message("control.service.history", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListRevisions(Request[tuple[Revision, ...]]):
    """List the retained revisions of a service, newest first."""

    who: str


@wire_message("control.service.progress", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class WatchService(Subscribe[ServiceProgress]):
    """Stream a service's progress: once at the start, then on every change, until the caller cancels.

    The request takes the service ID so that the caller can also watch a removal. With `hold_s`, the service is reported
    as converged only after staying converged for that long, because tasks that exit right after starting are not a
    success. The service is reported as stalled (`hopeless`) only if the grace period `patience_s` is given.
    """

    id: ServiceId
    hold_s: float = 0.0
    patience_s: float = 0.0
    revision: int = 0
    """The revision that the caller is waiting for. Only a later automatic rollback is reported as a failure."""


# --- tasks ---------------------------------------------------------------------------------------------------------
@wire_message("control.task.list", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListTasks(Request[tuple[TaskView, ...]]):
    """List tasks, optionally filtered by service and node, sorted by service and slot, newest first.

    Unless `all` is set, only live tasks are listed.
    """

    service: str = ""
    node: str = ""
    all: bool = True
    stale: bool = False


@wire_message("control.task.get", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetTask(Request[TaskView]):
    """Get one task."""

    who: str


# --- nodes ---------------------------------------------------------------------------------------------------------
@frozen
class NodeView:
    """A node, with the Raft status that only the leader knows."""

    node: Shown[Node]
    leader: Shown[bool] = False
    reachable: Shown[bool | None] = None
    """Whether the leader can reach the node. Set only for managers."""
    applied_index: Shown[int] = 0
    lag: Shown[int] = 0
    tasks: Shown[int] = 0


@wire_message("control.node.list", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListNodes(Request[tuple[NodeView, ...]]):
    """List all nodes, in the order they joined."""

    stale: bool = False


@wire_message("control.node.get", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetNode(Request[NodeView]):
    """Get one node."""

    who: str
    stale: bool = False


def _describe_node_change(request: UpdateNode) -> AuditOperation:
    spec = request.spec
    return describe_change(
        "node.update", request.id, detail=f"{spec.desired_role.name}, {spec.availability.name}".lower()
    )


@wire_message("control.node.update", to="control", at=At.LEADER, roles=OPERATORS)
@audited(_describe_node_change)
@frozen
class UpdateNode(Request[NodeView]):
    """Replace a node's spec. Fails with PRECONDITION if demoting the node would break the quorum; the error includes
    the Raft member counts.
    """

    id: NodeId
    version: Version
    spec: NodeSpec


@wire_message("control.node.remove", to="control", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("node.remove", m.who, detail="forced" * m.force))
@frozen
class RemoveNode(Request[Node]):
    """Remove a node and reject its certificate from now on. Fails with PRECONDITION if the node is a manager, or if it
    is READY and `force` is not set.
    """

    who: str
    force: bool = False


@wire_message("control.node.fence", to="control", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("node.fence", m.who))
@frozen
class FenceNode(Request[Node]):
    """Record an operator's confirmation that a lost node is powered off, and orphan its tasks. Fails with PRECONDITION
    if the node is not lost.
    """

    who: str


@wire_message("control.node.rotate_keys", to="control", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("node.rotate-keys", *m.names))
@frozen
class RotateTunnelKeys(Request[tuple[Node, ...]]):
    """Make nodes rotate the keys of their encrypted tunnels, which takes a few seconds.

    Fails with PRECONDITION if one of the named nodes does not have WireGuard.
    """

    names: tuple[str, ...] = ()
    """The nodes whose keys to rotate. Empty means all nodes that have keys."""


@wire_message("control.node.progress", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class WatchDrain(Subscribe[DrainProgress]):
    """Stream the progress of a node drain: once at the start, then on every change."""

    id: NodeId


# --- cluster -------------------------------------------------------------------------------------------------------
@frozen
class TokenView:
    """A join token, and the address to use it with."""

    token: str = field(repr=False)
    address: str


@wire_message("control.token", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.ADMIN, gives_credential=True)
@audited(lambda m: describe_credential_request("token", m.rotate, m.role.name.lower()))
@frozen
class GetToken(Request[TokenView]):
    """Get the join token for a role. `rotate` replaces the token, after which the old one is rejected."""

    role: Role
    rotate: bool = False


@wire_message("control.cluster.get", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetCluster(Request[Cluster]):
    """Get the cluster object, without its key and tokens."""

    stale: bool = False


@wire_message("control.cluster.update", to="control", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("cluster.update"))
@frozen
class UpdateClusterSettings(Request[Cluster]):
    """Replace the cluster-wide settings.

    The reply omits the cluster's secrets. Fails with INVALID if the settings are invalid.
    """

    version: Version
    settings: ClusterSettings
    supports_routes: bool = False
    """Whether the client knows about the ingress settings. An older client drops them when it reads the cluster's
    settings, so if this is False, default ingress settings in the request leave the stored ones unchanged.
    """
    supports_proxy_protocol: bool = field(default=False, metadata=ungated("an older leader does not have the setting"))
    """Whether the client knows about `has_proxy_protocol`. If this is False, the request cannot turn that setting off."""


@frozen
class BackupPart:
    """One chunk of a backup, with metadata about the whole backup. `last` marks the final chunk."""

    data: bytes = field(repr=False)
    cluster_id: ClusterId
    index: int
    created_at: Instant
    last: bool


@wire_message("control.backup", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.ADMIN, gives_credential=True)
@audited(lambda m: describe_access("cluster.backup"))
@frozen
class TakeBackup(Subscribe[BackupPart]):
    """Stream a consistent snapshot of the whole cluster state, including keys and tokens, taken no earlier than the
    request.
    """


# --- logs ----------------------------------------------------------------------------------------------------------
@frozen
class LogNote:
    """A notice about the log stream itself, such as which node could not be reached and why."""

    text: str


@frozen
class LogItem:
    """A line of a task's output, or a note."""

    line: Shown[TaskLogLine | None] = None
    task_name: Shown[str] = ""
    node_name: Shown[str] = ""
    note: Redacted[str] = ""


@wire_message("control.logs", to="logs", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class FollowLogs(Subscribe[LogItem]):
    """Stream the logs of a task, service or stack: existing output in time order, then live output. Gaps are marked by
    a note.

    Following stops when the service or stack is removed, or when the requested job run has ended.
    """

    who: str
    """The name or ID of the task or service, or the name of the stack."""
    follow: bool = False
    tail: int | None = None
    since: Instant | None = None
    task_ids: tuple[TaskId, ...] = field(factory=tuple)
    """The tasks of the service to include, or empty for all. Clients of earlier releases select a job run this way."""
    joined: bool = False
    """Whether the caller accepts batched log lines: one item may hold several lines, or a fragment of a long line. See
    `executors.base.LogLine`.
    """
    streams: tuple[Stream, ...] = tuple(Stream)
    """The output streams to include. Leaders that run an older version always send both stdout and stderr."""
    is_stack: bool = False
    """Whether `who` names a stack, in which case the logs of all its services are included. Leaders that run an older
    version treat `who` as a service name instead.
    """
    text: str = ""
    """The text that a line must contain to be included. Older nodes send all lines, so the reader filters again."""
    notes_deletions: bool = False
    """Whether to begin with a note if some of the requested output has been deleted, or if the service has been removed."""
    run: int = 0
    """The number of the job run to include, or 0. It overrides `task_ids`. Older leaders ignore both."""
    until: Instant | None = field(default=None, metadata=since_feature(Feature.KEPT_LOGS))
    """The time of the last line to include. It is applied before `tail`, and cannot be combined with `follow`."""
