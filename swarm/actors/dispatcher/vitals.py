"""What nodes tell the leader besides the states of their tasks: what these use, and that they hold its leases."""

from __future__ import annotations

from swarm.actors.dispatcher.batch import Gathered
from swarm.actors.dispatcher.sessions import Sessions
from swarm.actors.store.messages import ReadBarrier
from swarm.model.objects import TaskStatus
from swarm.model.reasons import Reason, ReasonCode
from swarm.model.states import TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.leases import AWAY, LEASE_S, Leases
from swarm.plan.usage import Usages
from swarm.ports.clock import Clock
from swarm.runtime.actor import Actor, on
from swarm.runtime.local import LocalRef
from swarm.runtime.turn import Turn
from swarm.wire.messages.usage import RenewLease, ReportUsage

LOOK_S = 1.0
"""Seconds between two looks at the nodes that are away."""


class Vitals(Actor):
    """The dispatcher's part that takes them."""

    _sessions: Sessions
    _clock: Clock
    _usages: Usages
    _view: StoreView
    _store: LocalRef
    _gathered: Gathered
    _leases: Leases
    _looked_at_leases = 0.0

    @on(RenewLease)
    def renew_lease(self, request: RenewLease, turn: Turn[None]) -> None:
        """Answer once this manager surely led after the question, so that no other leader has given the tasks up."""
        session = self._sessions.named(turn.caller, request.session_id)
        self._leases.asked(session.node_id, self._clock.monotonic())
        self.answer_in_job(turn, self._confirm_lead)

    async def _confirm_lead(self) -> None:
        await self._store.ask(ReadBarrier(), timeout_s=LEASE_S)

    def _end_leases(self) -> None:
        """Give up tasks whose nodes are silent, and have surely killed them. Their successors start then."""
        now = self._clock.monotonic()
        if now < self._looked_at_leases + LOOK_S:
            return
        self._looked_at_leases, wall = now, self._clock.now()
        for node in self._view.nodes():
            if node.status.state in AWAY and self._sessions.of(node.id) is None:
                for task in self._leases.ended(self._view, node, now, wall):
                    text = f"its node {node_name(self._view, node.id)} is silent, and has killed it by now"
                    status = TaskStatus(TaskState.ORPHANED, at=wall, error=text, applied_at=wall)
                    self._gathered.add_status(task.id, status, Reason(ReasonCode.NODE_DOWN, text))

    @on(ReportUsage)
    def report_usage(self, request: ReportUsage, turn: Turn[None]) -> None:
        """Take what the node's own tasks use."""
        session = self._sessions.named(turn.caller, request.session_id)
        named = [(usage, self._view.task(usage.task_id)) for usage in request.usages]
        own = [usage for usage, task in named if task is not None and task.node_id == session.node_id]
        self._usages.take(own, self._clock.monotonic())
