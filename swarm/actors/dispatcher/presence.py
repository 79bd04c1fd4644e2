"""Tracks which nodes are alive: their heartbeats, leases, lost connections and clones.

`plan/nodes/liveness.py` decides when a silent node is down, and `plan/nodes/clones.py` detects clones. This module ends
the sessions of lost nodes and queues the updates to their node objects.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarm.actors.dispatcher.batch import PendingNodeUpdate, PendingWrites
from swarm.actors.dispatcher.sessions import AgentSession, AgentSessions
from swarm.actors.meters import DispatcherMeter
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import ClusterSettings
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.clones import CloneDetector
from swarm.plan.nodes.grace_period import list_tasks_to_orphan
from swarm.plan.nodes.leases import LeaseTracker
from swarm.plan.nodes.liveness import (
    MISSED_HEARTBEATS_MAX,
    LivenessTracker,
    NodeDisconnectedTransition,
    NodeDownTransition,
    TasksOrphanedTransition,
)
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import CLONE_DETAIL_KEY

TICK_INTERVAL_S = 0.25
"""Seconds between checks for expired deadlines, failed writes and slow readers."""
STALL_THRESHOLD_S = 1.0
"""The number of seconds that a tick must be late for this process to be considered stalled. Time spent stalled does not
count toward any node's deadline.
"""
LEASE_CHECK_INTERVAL_S = 1.0
"""Seconds between checks for expired leases on unreachable nodes."""


class NodePresence:
    """The liveness tracker for all nodes in the cluster. It queues node state changes in `pending_writes`."""

    def __init__(
        self,
        sessions: AgentSessions,
        pending_writes: PendingWrites,
        clock: Clock,
        entropy: Entropy,
        meter: DispatcherMeter,
    ) -> None:
        self._sessions = sessions
        self._pending_writes = pending_writes
        self._clock = clock
        self._entropy = entropy
        self._meter = meter
        self._liveness = LivenessTracker(ClusterSettings().heartbeat_period_s)
        self._clones = CloneDetector()
        self._leases = LeaseTracker(clock.monotonic())
        self._leases_checked_at = 0.0
        self._last_tick = clock.monotonic()
        self._stalled_s = 0.0
        """The total time for which this process was stalled and could not receive messages. It is subtracted from the
        clock used for node deadlines.
        """

    def set_period(self, period_s: float) -> None:
        """Set the interval at which nodes must send heartbeats."""
        self._liveness.set_period(period_s)

    @property
    def heartbeat_timeout_s(self) -> float:
        """The seconds of silence after which a registered node is DOWN."""
        return MISSED_HEARTBEATS_MAX * self._liveness.period_s

    def watch(self, nodes: Iterable[Node]) -> None:
        """Start expecting heartbeats from nodes that are new or whose state in the store has changed."""
        self._liveness.watch(nodes, self._now(), self._clock.now())

    def forget(self, node_id: NodeId) -> None:
        """Stop tracking a node that was removed."""
        self._liveness.forget(node_id)
        self._clones.forget(node_id)
        self._leases.forget(node_id)

    def check_for_clone(self, node: Node, incarnation_id: str) -> SwarmError | None:
        """Return an error if the caller may be a clone of this node, or None if it may register.

        A second host with the same state directory would run every task again. While it is uncertain whether the caller
        is a clone, the existing session is probed.
        """
        session = self._sessions.get_by_node(node.id)
        # A different incarnation is either a restarted daemon or a clone. It is a clone if the old session proves to be
        # alive.
        is_other = session is not None and bool(incarnation_id and session.life) and session.life != incarnation_id
        if (
            self._clones.record_contender(node.id, incarnation_id)
            if is_other
            else self._clones.is_clone(node.id, incarnation_id)
        ):
            original_node = f"{node.description.hostname} ({node.status.address})"
            text = (
                f"this host's state directory was copied from node {original_node}, which is already in the cluster; to "
                "make this host a separate node, run `swarm leave` here, then `swarm join`"
            )
            return SwarmError(ErrorCode.DENIED, text, {CLONE_DETAIL_KEY: node.status.address})
        if session is not None and is_other:
            self._sessions.probe(session)
            text = "an earlier session of this node is still open; the node can register once that session has ended"
            return SwarmError(ErrorCode.UNAVAILABLE, text)
        return None

    def may_register(self, node: Node) -> bool:
        """Return True unless the node has registered too often in a short time."""
        self.watch([node])
        return self._liveness.may_register(node.id, self._now())

    def record_registration(self, node_id: NodeId, incarnation_id: str) -> float:
        """Record that the node has opened a session, and return the number of seconds until its first heartbeat."""
        self._clones.record_registration(node_id, incarnation_id)
        return self._liveness.record_registration(node_id, self._now(), self._generate_jitter())

    def record_heartbeat(self, session: AgentSession, is_stopping: bool) -> float:
        """Extend the node's deadline, and return the number of seconds until its next heartbeat."""
        now = self._now()
        self._clones.record_heartbeat(session.node_id)
        self._meter.heartbeats += 1
        self._meter.late += session.record_heartbeat(now)
        period_s = session.period_s = self._liveness.record_heartbeat(session.node_id, now, self._generate_jitter())
        if is_stopping:
            self._liveness.record_shutdown(session.node_id, now)
        return period_s

    def record_lease_request(self, node_id: NodeId) -> None:
        """Record that the node has requested a lease renewal."""
        self._leases.record_renewal(node_id, self._clock.monotonic())

    def is_awaiting_reconnect(self, node_id: NodeId) -> bool:
        """Return True if the node has not found this leader yet and is still within its grace period."""
        return self._liveness.is_awaiting_first_connection(node_id)

    def record_link_lost(self, node_id: NodeId) -> None:
        """Record that the connection carrying the node's session has closed."""
        if self._liveness.record_disconnect(node_id, self._now()) is not None:
            text = "the node lost its connection to the managers"
            self._pending_writes.add_node(node_id, PendingNodeUpdate(NodeState.DISCONNECTED, text))

    def record_raft_silences(self, silences_s: Mapping[NodeId, float]) -> None:
        """Record for how long each of the other managers has sent nothing over an open Raft link."""
        for node_id, silent_s in silences_s.items():
            self._liveness.record_raft_silence(node_id, silent_s, self._now())

    def tick(self, view: StoreView) -> None:
        """Update the state of nodes whose deadlines have passed. Called every `TICK_INTERVAL_S` seconds."""
        now = self._clock.monotonic()
        self._stalled_s += self._measure_stall_s(now)
        self._last_tick = now
        for transition in self._liveness.pop_due_transitions(self._now()):
            if isinstance(transition, NodeDownTransition):
                self._mark_down(transition)
            elif isinstance(transition, NodeDisconnectedTransition):
                text = "the node has not connected to the new leader yet"
                self._pending_writes.add_node(transition.node_id, PendingNodeUpdate(NodeState.DISCONNECTED, text))
            elif isinstance(transition, TasksOrphanedTransition):
                text = f"node {transition.node_id} has been down for a day"
                self._mark_tasks_orphaned(list_tasks_to_orphan(view, transition.node_id, self._clock.now()), text)
        if now >= self._leases_checked_at + LEASE_CHECK_INTERVAL_S:
            self._leases_checked_at = now
            self._expire_leases(view, now)

    def _expire_leases(self, view: StoreView, now: float) -> None:
        """Mark tasks on unreachable nodes as orphaned once their leases have expired. By then, each node is guaranteed
        to have killed those tasks.
        """
        for node in view.nodes():
            if node.status.state.is_unreachable and self._sessions.get_by_node(node.id) is None:
                text = (
                    f"node {format_node_name(view, node.id)} is unreachable and the task's lease has expired; "
                    "a node kills a task when its lease expires"
                )
                self._mark_tasks_orphaned(self._leases.find_expired_tasks(view, node, now, self._clock.now()), text)

    def _mark_down(self, transition: NodeDownTransition) -> None:
        self._meter.lost += 1
        text = f"no heartbeat for {transition.silent_s:.0f} s"
        error = SwarmError(ErrorCode.UNAVAILABLE, f"this session has ended: {text}")
        self._sessions.end(transition.node_id, error)
        self._clones.forget(transition.node_id)
        self._pending_writes.add_node(transition.node_id, PendingNodeUpdate(NodeState.DOWN, text))

    def _mark_tasks_orphaned(self, tasks: Iterable[Task], reason: str) -> None:
        now = self._clock.now()
        for task in tasks:
            status = TaskStatus(TaskState.ORPHANED, at=now, error=reason, applied_at=now)
            self._pending_writes.add_status(task.id, status, TaskReason(ReasonCode.NODE_DOWN, reason))

    def _now(self) -> float:
        # Also subtract a stall that `tick` has not recorded yet, because messages may be handled before the next tick.
        now = self._clock.monotonic()
        return now - self._stalled_s - self._measure_stall_s(now)

    def _measure_stall_s(self, now: float) -> float:
        """Return the seconds for which this process has been stalled since the last tick."""
        late_s = now - self._last_tick - TICK_INTERVAL_S
        return late_s if late_s > STALL_THRESHOLD_S else 0.0

    def _generate_jitter(self) -> float:
        return self._entropy.uniform(0.0, 1.0)
