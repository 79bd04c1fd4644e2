"""Which nodes are there: their heartbeats, leases, lost connections and copies.

`plan/nodes/liveness.py` decides about silence and `plan/nodes/clones.py` about copies. This module ends the sessions of
lost nodes, and gathers the changes of their objects.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.actors.dispatcher.batch import Gathered, NodeWish
from swarm.actors.dispatcher.sessions import Session, Sessions
from swarm.actors.meters import DispatcherMeter
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Task, TaskStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import ClusterSettings
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.clones import Copies
from swarm.plan.nodes.grace_period import given_up
from swarm.plan.nodes.leases import Leases
from swarm.plan.nodes.liveness import BecomesDisconnected, BecomesDown, Liveness, TasksOrphaned
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import COPY_DETAIL

TICK_S = 0.25
"""Seconds between checks of deadlines, refused writes and slow readers."""
STALL_S = 1.0
"""A tick that is later than this means that this process was stalled, which must not be held against any node."""
LEASES_CHECK_S = 1.0
"""Seconds between two checks of the nodes that are away."""


class Presence:
    """All nodes of the cluster. Changes of their states go to `gathered`."""

    def __init__(
        self, sessions: Sessions, gathered: Gathered, clock: Clock, entropy: Entropy, meter: DispatcherMeter
    ) -> None:
        self._sessions = sessions
        self._gathered = gathered
        self._clock = clock
        self._entropy = entropy
        self._meter = meter
        self._liveness = Liveness(ClusterSettings().heartbeat_period_s)
        self._copies = Copies()
        self._leases = Leases(clock.monotonic())
        self._leases_checked_at = 0.0
        self._last_tick = clock.monotonic()
        self._stalled_s = 0.0
        """Seconds for which this process could not receive messages. They are subtracted from the clock that nodes are
        judged by."""

    def set_period(self, period_s: float) -> None:
        """Have nodes send heartbeats this often."""
        self._liveness.set_period(period_s)

    def watch(self, nodes: Iterable[Node]) -> None:
        """Expect heartbeats of nodes that are new, or that the store shows in another state."""
        self._liveness.watch(nodes, self._now(), self._clock.now())

    def forget(self, node_id: NodeId) -> None:
        """The node was removed."""
        self._liveness.forget(node_id)
        self._copies.forget(node_id)
        self._leases.forget(node_id)

    def copy_error(self, node: Node, life: str) -> SwarmError | None:
        """Why a machine may not register as this node: another one with the same state would run each task again.

        While that is uncertain, the open session is probed.
        """
        session = self._sessions.of(node.id)
        is_other = session is not None and bool(life and session.life) and session.life != life
        if self._copies.came(node.id, life) if is_other else self._copies.is_copy(node.id, life):
            where = f"{node.description.hostname} ({node.status.address})"
            text = (
                f"this machine's state is a copy of that of {where}, which is in the cluster already; to make it a "
                "separate node, run swarm leave here, then swarm join"
            )
            return SwarmError(ErrorCode.DENIED, text, {COPY_DETAIL: node.status.address})
        if session is not None and is_other:
            self._sessions.probe(session)
            text = "an earlier session of this node is still open; it is let in once that one has ended"
            return SwarmError(ErrorCode.UNAVAILABLE, text)
        return None

    def may_register(self, node: Node) -> bool:
        """Whether the node has not registered too often in a short time."""
        self.watch([node])
        return self._liveness.may_register(node.id, self._now())

    def registered(self, node_id: NodeId, life: str) -> float:
        """The node opens a session. Returns the seconds until its first heartbeat."""
        self._copies.registered(node_id, life)
        return self._liveness.registered(node_id, self._now(), self._chance())

    def heartbeat(self, session: Session, is_stopping: bool) -> float:
        """Extend the node's deadline. Returns the seconds until its next heartbeat."""
        now = self._now()
        self._copies.beat(session.node_id)
        self._meter.heartbeats += 1
        self._meter.late += session.heard(now)
        period_s = session.period_s = self._liveness.beat(session.node_id, now, self._chance())
        if is_stopping:
            self._liveness.stopping(session.node_id, now)
        return period_s

    def lease_asked(self, node_id: NodeId) -> None:
        """The node wants its lease renewed."""
        self._leases.asked(node_id, self._clock.monotonic())

    def is_sought(self, node_id: NodeId) -> bool:
        """Whether the node has yet to find this leader, and has time to."""
        return self._liveness.is_sought(node_id)

    def link_lost(self, node_id: NodeId) -> None:
        """The connection of the node's session is gone."""
        if self._liveness.link_lost(node_id, self._now()) is not None:
            text = "its connection to the managers was lost"
            self._gathered.add_node(node_id, NodeWish(NodeState.DISCONNECTED, text))

    def tick(self, view: StoreView) -> None:
        """Judge nodes whose deadlines have passed. Called every `TICK_S`."""
        now = self._clock.monotonic()
        late_s = now - self._last_tick - TICK_S
        self._last_tick = now
        if late_s > STALL_S:
            self._stalled_s += late_s
        for transition in self._liveness.due(self._now()):
            if isinstance(transition, BecomesDown):
                self._down(transition)
            elif isinstance(transition, BecomesDisconnected):
                text = "it has not found the new leader yet"
                self._gathered.add_node(transition.node_id, NodeWish(NodeState.DISCONNECTED, text))
            elif isinstance(transition, TasksOrphaned):
                text = f"its node {transition.node_id} was down for a day"
                self._orphan(given_up(view, transition.node_id, self._clock.now()), text)
        if now >= self._leases_checked_at + LEASES_CHECK_S:
            self._leases_checked_at = now
            self._end_leases(view, now)

    def _end_leases(self, view: StoreView, now: float) -> None:
        """Give up tasks whose nodes are silent, and have surely killed them. Their successors start then."""
        for node in view.nodes():
            if node.status.state.is_away and self._sessions.of(node.id) is None:
                text = f"its node {node_name(view, node.id)} is silent, and has killed it by now"
                self._orphan(self._leases.ended(view, node, now, self._clock.now()), text)

    def _down(self, transition: BecomesDown) -> None:
        self._meter.lost += 1
        text = f"not heard from for {transition.silent_s:.0f} s"
        error = SwarmError(ErrorCode.UNAVAILABLE, f"this session has ended: {text}")
        self._sessions.end(transition.node_id, error)
        self._copies.forget(transition.node_id)
        self._gathered.add_node(transition.node_id, NodeWish(NodeState.DOWN, text))

    def _orphan(self, tasks: Iterable[Task], text: str) -> None:
        now = self._clock.now()
        for task in tasks:
            status = TaskStatus(TaskState.ORPHANED, at=now, error=text, applied_at=now)
            self._gathered.add_status(task.id, status, Reason(ReasonCode.NODE_DOWN, text))

    def _now(self) -> float:
        return self._clock.monotonic() - self._stalled_s

    def _chance(self) -> float:
        return self._entropy.uniform(0.0, 1.0)
