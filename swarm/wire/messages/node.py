"""Calls that a node answers about itself: those of the local socket, and those of managers to its agent."""

from __future__ import annotations

from attrs import frozen

from swarm.executors.base import LineEnd, LogOptions, Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import ANYONE, LOCAL_ONLY, MANAGERS, At, Lane, wire_message


@frozen
class MemberView:
    """One Raft member in `swarm status`."""

    raft_id: int
    node_id: NodeId
    address: str
    leader: bool
    reachable: bool
    match_index: int = 0
    learner: bool = False
    problem: str = ""
    """Why the answering manager cannot reach the member; empty if it can."""


@frozen
class NodeStatusView:
    """The content of `swarm status`."""

    version: str
    node_id: NodeId
    cluster_id: str
    hostname: str
    role: str
    state: str
    """`ready`, or what the node waits for, in words."""
    pid: int
    state_dir: str
    listen_address: str
    advertise_address: str
    managers: tuple[str, ...]
    executors: tuple[str, ...]
    certificate_expires_at: Instant
    tasks_running: int
    leader: NodeId = NodeId("")
    """Known to managers only."""
    term: int = 0
    commit_index: int = 0
    applied_index: int = 0
    members: tuple[MemberView, ...] = ()
    notes: tuple[str, ...] = ()
    """Warnings for operators, such as a disk that accepts no writes, or discarded logs of other members."""
    last_index: int = 0
    """Index of a manager's last log entry, committed or not.

    Of two survivors, the one with the higher (term, index) has more.
    """
    last_term: int = 0
    registered_through: NodeId = NodeId("")
    """The manager that this node is connected to, which need not be the leader. Empty while there is none."""
    has_lost: bool = False
    """A manager whose log lacks writes that it had acknowledged. It does not vote until it has them again."""
    http_address: str = ""
    """host:port at which this node serves its metrics and pages; empty when it has no port for them."""
    is_locked: bool = False
    """A manager that waits for its unlock key, and does nothing else."""


@wire_message("node.status", to="node", at=At.NODE, roles=ANYONE)
@frozen
class GetNodeStatus(Request[NodeStatusView]):
    """Get this node's own state. Anonymous callers get it without names and addresses."""


@wire_message("node.stop", to="node", at=At.NODE, roles=LOCAL_ONLY)
@frozen
class StopNode(Request[None]):
    """Stop the daemon in order; tasks keep running. Answered before it stops."""


@frozen
class LeaveProgress:
    """One step of leaving, in words."""

    text: str
    done: bool = False


@wire_message("agent.check_leave", to="agent", at=At.NODE, roles=LOCAL_ONLY)
@frozen
class CheckLeave(Request[tuple[str, ...]]):
    """Ask which data the cluster would lose if this node left. UNAVAILABLE: no manager can be reached.

    This is not a flag of `LeaveCluster`, because an older daemon would ignore the flag and leave.
    """


@wire_message("node.leave", to="node", at=At.NODE, roles=LOCAL_ONLY)
@frozen
class LeaveCluster(Subscribe[LeaveProgress]):
    """Stop this node's tasks, remove it from the cluster and erase its state.

    Without `force`, refused for the last manager, and when no other manager can be reached.
    """

    force: bool = False


@frozen
class TaskLogLine:
    """A line of a task's output. With `joined`, several lines or a piece of one; see `LogLine`."""

    task_id: TaskId
    node_id: NodeId
    stream: Stream
    at: Instant
    data: bytes
    ending: LineEnd = LineEnd.NEWLINE
    gap: str = ""

    @property
    def is_sign(self) -> bool:
        """Whether this item only marks the end of the output that existed when the reader connected."""
        return self.ending is LineEnd.PIECE and not self.data


@wire_message("agent.logs", to="agent", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ReadLogs(Subscribe[TaskLogLine]):
    """The output of these tasks of this node. Unknown tasks are ignored."""

    task_ids: tuple[TaskId, ...]
    options: LogOptions


@wire_message("log_relay.read", to="log_relay", at=At.MANAGER, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RelayLogs(Subscribe[TaskLogLine]):
    """`ReadLogs` to a node that is connected to the receiving manager. NOT_FOUND: it is not connected there."""

    node_id: NodeId
    request: ReadLogs
