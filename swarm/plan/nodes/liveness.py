"""Tracks which nodes are alive, using heartbeat deadlines. Pure; the time and random values are passed in.

The state transitions are:

- Any state, including DOWN, becomes READY when the node registers.
- READY becomes DISCONNECTED when the connection is lost. This is shown immediately, and the daemon has time to return.
- READY becomes DISCONNECTED when the node does not find a new leader in time. Its host may have been lost with the old
  leader.
- UNKNOWN, READY and DISCONNECTED become DOWN when the deadline passes.
- After a node has been DOWN for 24 hours, its tasks become ORPHANED. This is measured from the stored time, across
  leaders.

A leader change by itself changes nothing. READY nodes stay READY and schedulable while they look for the new leader, so
a failover writes nothing for the nodes that find it. A node that does not is shown as DISCONNECTED, as if its
connection had been lost under this leader, and becomes DOWN after twice the usual grace period. The exception is a
former leader whose silence caused the election: Raft has been watching it, so it gets only the usual grace period.

A heartbeat costs one dictionary lookup. Each node has one entry in the deadline queue, which is rescheduled only when
it comes due, not on every heartbeat. `now` is always in seconds on the monotonic clock; `wall` is used only to
interpret stored timestamps.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable

from attrs import define

from swarm.classes import frozen
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.states import NodeState

MISSED_HEARTBEATS_MAX = 3
"""The number of heartbeat periods without a heartbeat after which a node is DOWN."""
UNKNOWN_NODE_MISSED_HEARTBEATS_MAX = 6
"""The number of heartbeat periods after which a node is marked DOWN if it has never registered or has not yet connected
to the current leader.
"""
LEADER_DISCOVERY_PERIODS = 2
"""The number of heartbeat periods that a READY node has to find a new leader."""
DISCOVERY_PERIOD_MIN_S = 5.0
"""The minimum length in seconds of the periods counted by `LEADER_DISCOVERY_PERIODS` and
`UNKNOWN_NODE_MISSED_HEARTBEATS_MAX`.

This gives a node at least 10 s to find a leader, which is more than the longest delay between its retries.
"""
ELECTION_MIN_S = 1.0
"""The shortest silence of a leader, in seconds, that causes an election. If the election came sooner after the former
leader's last message, that leader has resigned.
"""
ELECTION_MAX_S = 6.0
"""The longest time in seconds that an ordinary election takes on busy hosts. A longer election suggests a wider fault,
such as a network outage, after which the former leader may still be reconnecting.
"""
DAEMON_RESTART_GRACE_S = 15.0
"""Seconds that a node has to return after its daemon was stopped for an upgrade or killed. Its tasks keep running
meanwhile.
"""
HEARTBEAT_JITTER_MAX_S = 0.5
HEARTBEAT_JITTER_FRACTION_MAX = 0.1
"""The maximum jitter as a fraction of the heartbeat period. The jitter also never exceeds `HEARTBEAT_JITTER_MAX_S`."""
HEARTBEAT_COST_S = 250e-6
"""The measured time in seconds that the leader's thread spends on one small request and its reply over a TLS WebSocket."""
HEARTBEAT_LOAD_MAX = 0.02
"""The fraction of a CPU core that the leader may spend on heartbeats. In large clusters, the heartbeat period is
lengthened to stay within this limit.
"""
HEARTBEAT_PERIOD_MIN_S = 1.0
"""The minimum heartbeat period, regardless of the setting. With a shorter one, nodes on a busy host would keep losing
their sessions.
"""
ORPHAN_AFTER_S = 24 * 3600.0
"""Seconds after which a DOWN node's tasks are orphaned. The check repeats daily for services that wait longer."""
CONSECUTIVE_REGISTRATIONS_MAX = 3
REGISTRATION_COUNT_RESET_S = 8.0
"""Seconds without a registration after which a node's count of consecutive registrations is reset. A node may register
up to `CONSECUTIVE_REGISTRATIONS_MAX` times in a row.
"""


@frozen
class NodeDisconnectedTransition:
    """The transition of a node to DISCONNECTED after its connection was lost. The node may reconnect at any time."""

    node_id: NodeId


@frozen
class NodeDownTransition:
    """The transition of a node to DOWN, after `silent_s` seconds without a heartbeat."""

    node_id: NodeId
    silent_s: float


@frozen
class TasksOrphanedTransition:
    """The transition of a node that has been down so long that its tasks are orphaned."""

    node_id: NodeId


LivenessTransition = NodeDisconnectedTransition | NodeDownTransition | TasksOrphanedTransition


@define
class _NodeLiveness:
    state: NodeState
    deadline: float
    queued: float
    """The time of the node's earliest entry in the deadline queue.

    This is never later than `deadline`, unless that entry is about to come due.
    """
    heard: float
    """The time at which the node was last heard from, or at which this leader started waiting for it."""
    is_sought: bool = False
    """Whether the node is READY in the store but has not found this leader yet."""
    registrations: int = 0
    registered: float = float("-inf")


class LivenessTracker:
    """The heartbeat deadlines of all nodes under one leader."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._nodes: dict[NodeId, _NodeLiveness] = {}
        self._queue: list[tuple[float, NodeId]] = []

    def set_period(self, period_s: float) -> None:
        """Change the configured heartbeat period. Each node receives it with its next heartbeat."""
        self._period_s = period_s

    @property
    def period_s(self) -> float:
        """The heartbeat period that nodes are currently given, before jitter."""
        return compute_heartbeat_period(self._period_s, len(self._nodes))

    def get_state(self, node_id: NodeId) -> NodeState | None:
        """Return the node's state, or None if the node is not being watched."""
        liveness = self._nodes.get(node_id)
        return None if liveness is None else liveness.state

    def watch(self, nodes: Iterable[Node], now: float, wall_time: Instant) -> None:
        """Start tracking the liveness of these nodes. Called with all stored nodes after a leader change, and later
        with each new node.
        """
        fresh = [node for node in nodes if node.id not in self._nodes]
        for node in fresh:
            is_sought = node.status.state is NodeState.READY
            self._nodes[node.id] = _NodeLiveness(node.status.state, 0.0, float("inf"), heard=now, is_sought=is_sought)
        # Set deadlines only after all nodes are added, because the heartbeat period depends on the number of nodes.
        for node in fresh:
            self._set_deadline(node.id, now + self._compute_initial_grace_s(node, wall_time))

    def forget(self, node_id: NodeId) -> None:
        """Stop watching a removed node."""
        self._nodes.pop(node_id, None)

    def may_register(self, node_id: NodeId, now: float) -> bool:
        """Return True if the node has not exceeded the registration rate limit. An allowed attempt is counted toward
        the limit.
        """
        watched = self._nodes[node_id]
        if now - watched.registered >= REGISTRATION_COUNT_RESET_S:
            watched.registrations = 0
        if watched.registrations >= CONSECUTIVE_REGISTRATIONS_MAX:
            return False
        watched.registrations += 1
        watched.registered = now
        return True

    def record_registration(self, node_id: NodeId, now: float, random_value: float) -> float:
        """Record that the node has registered and is READY.

        Return the seconds until its first heartbeat. `random_value` is a number in [0, 1] that determines the jitter.
        """
        watched = self._nodes[node_id]
        watched.state, watched.is_sought = NodeState.READY, False
        return self.record_heartbeat(node_id, now, random_value)

    def record_heartbeat(self, node_id: NodeId, now: float, random_value: float) -> float:
        """Record a heartbeat. Return the seconds until the node's next heartbeat, which also determine its new deadline."""
        watched = self._nodes[node_id]
        period = self.period_s
        handed = period + (2 * random_value - 1) * min(HEARTBEAT_JITTER_MAX_S, HEARTBEAT_JITTER_FRACTION_MAX * period)
        watched.heard = now
        self._set_deadline(node_id, now + MISSED_HEARTBEATS_MAX * handed)
        return handed

    def record_shutdown(self, node_id: NodeId, now: float) -> None:
        """Extend the deadline of a node whose daemon has announced a graceful shutdown before closing its connection."""
        self._set_deadline(node_id, now + max(DAEMON_RESTART_GRACE_S, MISSED_HEARTBEATS_MAX * self.period_s))

    def record_disconnect(self, node_id: NodeId, now: float) -> NodeDisconnectedTransition | None:
        """Record that the node closed its session. Return the transition, or None if the node was not READY.

        A host that loses power or its network just stops responding, and its connections close much later. A connection
        that closes between two heartbeats therefore means that the host is alive and that its daemon crashed or was
        killed. The daemon is given time to restart and take over its tasks again.
        """
        watched = self._nodes.get(node_id)
        if watched is None or watched.state is not NodeState.READY:
            return None
        watched.state = NodeState.DISCONNECTED
        if now - watched.heard <= (1 + HEARTBEAT_JITTER_FRACTION_MAX) * self.period_s:
            self._set_deadline(node_id, max(watched.deadline, now + DAEMON_RESTART_GRACE_S))
        return NodeDisconnectedTransition(node_id)

    def record_raft_silence(self, node_id: NodeId, silent_s: float, now: float) -> None:
        """Record that a manager has sent no Raft message for `silent_s`, although its link has stayed open.

        If that silence caused the election, the manager gets no extra time to find the new leader. A daemon that is
        stopped or killed closes its links, so it is never reported here and keeps the longer grace period.
        """
        watched = self._nodes.get(node_id)
        if watched is None or watched.state is NodeState.DOWN or watched.registrations:
            return
        elected_at, last_message_at = watched.heard, now - silent_s
        if ELECTION_MIN_S <= elected_at - last_message_at <= ELECTION_MAX_S:
            watched.heard, watched.is_sought = last_message_at, False
            self._set_deadline(node_id, elected_at + MISSED_HEARTBEATS_MAX * self.period_s)

    def is_awaiting_first_connection(self, node_id: NodeId) -> bool:
        """Return True if a READY node has not connected to this leader yet, and its deadline for doing so has not passed."""
        watched = self._nodes.get(node_id)
        return watched is not None and watched.is_sought

    def get_next_deadline(self) -> float | None:
        """Return when to call `pop_due_transitions` next, or None if no node is being watched."""
        return self._queue[0][0] if self._queue else None

    def pop_due_transitions(self, now: float) -> list[LivenessTransition]:
        """Apply and return the transitions whose deadlines have passed, in deadline order."""
        transitions: list[LivenessTransition] = []
        while self._queue and self._queue[0][0] <= now:
            queued, node_id = heapq.heappop(self._queue)
            watched = self._nodes.get(node_id)
            if watched is None or watched.queued != queued:
                continue
            watched.queued = float("inf")
            # Heartbeats extend the deadline without touching the queue, so the entry is rescheduled here.
            if watched.deadline > now:
                self._set_deadline(node_id, watched.deadline)
            elif watched.state is NodeState.DOWN:
                self._set_deadline(node_id, now + ORPHAN_AFTER_S)
                transitions.append(TasksOrphanedTransition(node_id))
            elif watched.is_sought:
                watched.state, watched.is_sought = NodeState.DISCONNECTED, False
                self._set_deadline(
                    node_id, watched.heard + UNKNOWN_NODE_MISSED_HEARTBEATS_MAX * self._leader_discovery_period_s
                )
                transitions.append(NodeDisconnectedTransition(node_id))
            else:
                watched.state = NodeState.DOWN
                self._set_deadline(node_id, now + ORPHAN_AFTER_S)
                transitions.append(NodeDownTransition(node_id, now - watched.heard))
        return transitions

    def _compute_initial_grace_s(self, node: Node, wall_time: Instant) -> float:
        if node.status.state is NodeState.DOWN:
            return max(0.0, ORPHAN_AFTER_S - max(0.0, wall_time - node.status.since))
        periods = (
            LEADER_DISCOVERY_PERIODS if node.status.state is NodeState.READY else UNKNOWN_NODE_MISSED_HEARTBEATS_MAX
        )
        return periods * self._leader_discovery_period_s

    @property
    def _leader_discovery_period_s(self) -> float:
        return max(self.period_s, DISCOVERY_PERIOD_MIN_S)

    def _set_deadline(self, node_id: NodeId, deadline: float) -> None:
        watched = self._nodes[node_id]
        watched.deadline = deadline
        if deadline < watched.queued:
            watched.queued = deadline
            heapq.heappush(self._queue, (deadline, node_id))


def compute_heartbeat_period(setting_s: float, node_count: int) -> float:
    """Return the heartbeat period for a cluster of `node_count` nodes.

    This is the configured period, lengthened if necessary to stay within the load limit and to be at least
    `HEARTBEAT_PERIOD_MIN_S`.
    """
    return max(setting_s, HEARTBEAT_PERIOD_MIN_S, node_count * HEARTBEAT_COST_S / HEARTBEAT_LOAD_MAX)
