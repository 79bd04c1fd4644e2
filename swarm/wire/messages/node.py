"""Requests that a node answers about itself. They come from clients on the local socket, or from managers that call the
node's agent.
"""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, class_since, ungated
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.logs import KeptLogFilter, KeptLogList, LogOptions
from swarm.model.logs import TaskLogLine as TaskLogLine
from swarm.model.users import UserRole
from swarm.model.visibility import Redacted, Shown
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited, describe_host_change
from swarm.wire.permissions import allow
from swarm.wire.registry import ANYONE, LOCAL_ONLY, MANAGERS, At, Lane, wire_message


@frozen
class MemberView:
    """One Raft member in `swarm status`."""

    raft_id: Shown[int]
    node_id: Shown[NodeId]
    address: Shown[str]
    leader: Shown[bool]
    reachable: Shown[bool]
    match_index: Shown[int] = 0
    learner: Shown[bool] = False
    problem: Redacted[str] = ""
    """The reason the replying manager cannot reach the member. Empty if the member is reachable."""


@frozen
class NodeStatusView:
    """The content of `swarm status`."""

    version: Shown[str]
    node_id: Shown[NodeId]
    cluster_id: Shown[str]
    hostname: Shown[str]
    role: Shown[str]
    state: Shown[str]
    """The node's state: `ready`, or a description of what the node is waiting for."""
    pid: Shown[int]
    state_dir: Shown[str]
    listen_address: Shown[str]
    advertise_address: Shown[str]
    managers: Shown[tuple[str, ...]]
    executors: Shown[tuple[str, ...]]
    certificate_expires_at: Shown[Instant]
    tasks_running: Shown[int]
    leader: Shown[NodeId] = NodeId("")
    """The ID of the leader. Only managers know it."""
    term: Shown[int] = 0
    commit_index: Shown[int] = 0
    applied_index: Shown[int] = 0
    members: Shown[tuple[MemberView, ...]] = ()
    notes: Redacted[tuple[str, ...]] = ()
    """Warnings for operators, for example that the disk rejects writes or that the logs of other Raft members were
    discarded.
    """
    last_index: Shown[int] = 0
    """The index of a manager's last log entry, whether committed or not.

    Of two surviving managers, the one with the higher (term, index) has the more complete log.
    """
    last_term: Shown[int] = 0
    registered_through: Shown[NodeId] = NodeId("")
    """The manager that this node is connected to, which need not be the leader. Empty while there is none."""
    has_lost: Shown[bool] = False
    """Whether this manager's log is missing writes that it acknowledged. It does not vote until it has recovered them."""
    http_address: Shown[str] = ""
    """The host:port on which this node serves metrics and web pages. Empty if it has no HTTP port."""
    is_locked: Shown[bool] = False
    """Whether this is a locked manager, which does nothing until it gets its unlock key."""
    runtime_notes: Redacted[tuple[tuple[str, str], ...]] = field(default=(), metadata=ungated("only the node reads it"))
    """The `notes` that report an unresponsive runtime, as (runtime kind, note) pairs."""
    awaits_leader: Shown[bool] = field(default=False, metadata=ungated("only the node reads it"))
    """Whether the node is not ready because no leader is known."""
    is_rehearsal: Shown[bool] = field(default=False, metadata=ungated("it is only displayed"))
    """Whether the cluster is a rehearsal (`swarm recover --rehearse`)."""
    protocol_version: Shown[int] = field(default=0, metadata=ungated("it is only displayed"))
    """The protocol version that the node reports to the cluster. It is 0 for a daemon before version 13."""
    program_protocol_version: Shown[int] = field(default=0, metadata=ungated("it is only displayed"))
    """The protocol version of the daemon's program. It exceeds `protocol_version` only during a hold."""
    held_version: Shown[int] = field(default=0, metadata=ungated("it is only displayed"))
    """The protocol version at which an upgrade holds the node (`model/holds.py`), or 0 if the node is not held."""
    backup_operations: Shown[tuple[str, ...] | None] = field(default=None, metadata=ungated("it is only displayed"))
    """The kinds of the backup operations that the daemon is running, such as `prune`. None if it does not report them."""

    @property
    def is_held(self) -> bool:
        """Whether a hold keeps the node from reporting the version of its program."""
        return self.protocol_version < self.program_protocol_version


@wire_message("node.status", to="node", at=At.NODE, roles=ANYONE)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetNodeStatus(Request[NodeStatusView]):
    """Get this node's own state. For anonymous callers, names and addresses are omitted from the reply."""


@wire_message("node.stop", to="node", at=At.NODE, roles=LOCAL_ONLY)
@audited(lambda m: describe_host_change("node.stop"))
@frozen
class StopNode(Request[None]):
    """Shut the daemon down cleanly; tasks keep running. The reply is sent before the daemon stops."""


@frozen
class LeaveProgress:
    """A description of one step of leaving the cluster."""

    text: str
    done: bool = False


@wire_message("agent.check_leave", to="agent", at=At.NODE, roles=LOCAL_ONLY)
@audited(AuditScope.DENIALS)
@frozen
class CheckLeave(Request[tuple[str, ...]]):
    """Check which data the cluster would lose if this node left. Fails with UNAVAILABLE if no manager is reachable.

    This is a separate request rather than a flag of `LeaveCluster`, because an older daemon would ignore the flag and
    leave.
    """


@wire_message("node.leave", to="node", at=At.NODE, roles=LOCAL_ONLY)
@audited(lambda m: describe_host_change("node.leave", detail="forced" * m.force))
@frozen
class LeaveCluster(Subscribe[LeaveProgress]):
    """Stop this node's tasks, remove it from the cluster and erase its state.

    Without `force`, the request is rejected on the last manager, or if no other manager is reachable.
    """

    force: bool = False


@wire_message("agent.logs", to="agent", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ReadLogs(Subscribe[TaskLogLine]):
    """Stream the logs of these tasks on this node, including the kept output of removed ones. Unknown tasks are ignored."""

    task_ids: tuple[TaskId, ...]
    options: LogOptions
    until: Instant | None = field(default=None, metadata=ungated("the leader filters the lines again"))


@wire_message("agent.list_kept_logs", to="agent", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@class_since(Feature.KEPT_LOGS)
@frozen
class ListKeptLogs(Request[KeptLogList]):
    """List the ended tasks whose output `ReadLogs` can read on this node."""

    wanted: KeptLogFilter
