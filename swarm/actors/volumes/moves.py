"""The actor `volume-moves`, on the leader: sends nodes their volume orders, stores their reports, and admits tasks.

`plan/volumes` decides, and its planners take the steps that need no node.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.dispatcher.permissions import bounded_text
from swarm.actors.store.messages import Committed, WatchStore
from swarm.actors.volumes.followed import SIGN_S, WATCH_WINDOW, FollowedActor
from swarm.actors.volumes.node_requests import build_promotion_order, tasks_by_node
from swarm.actors.volumes.reports import check_directories, record_order_failure
from swarm.model.changes import Group, Kind
from swarm.model.ids import NodeId, Version
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.model.versions import VOLUME_GENERATIONS
from swarm.plan.volumes.admission import admit_task
from swarm.plan.volumes.directories import managers_support, store_volume
from swarm.plan.volumes.failover import apply_failover_report, set_aside
from swarm.plan.volumes.migration import apply_pass_report
from swarm.plan.volumes.reconcile import apply_report
from swarm.plan.volumes.replication import apply_round_report, give_up_round
from swarm.runtime.actor import on
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import volume_moves as api


class VolumeMoves(FollowedActor[api.VolumeTasks]):
    """Serves `swarm/wire/messages/volume_moves.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._has_orders = True
        self._orders: dict[NodeId, api.VolumeTasks] = {}
        self._orders_version: Version | None = None
        """The version of the store from which `_orders` were derived."""
        self._wants_reports = False
        """Whether all managers can store generations. An older one cannot join once they do."""

    async def started(self) -> None:
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.VOLUME, Kind.NODE})), window=WATCH_WINDOW)
        self.after(SIGN_S, self._repeat_orders)

    @on(Committed)
    def committed(self, message: Committed, turn: Turn[None]) -> None:
        """Send each node its orders if they have changed."""
        is_waiting = self._has_orders or not self._wants_reports
        has_upgraded = any(event.kind is Kind.NODE and event.alters(Node, _get_version) for event in message.events)
        is_relevant = any(event.kind is Kind.VOLUME for event in message.events) or (is_waiting and has_upgraded)
        if message.opens or self._has_orders or is_relevant:
            self._send_orders(message.view)

    @on(api.FollowVolumeTasks)
    def follow(self, request: api.FollowVolumeTasks, turn: StreamTurn[api.VolumeTasks]) -> None:
        """Send the node its orders from now on."""
        node, view = self._caller(turn), self._local()
        self._add_follower(node, turn.sink)
        if view.version == self._orders_version:  # all nodes follow a new leader at once
            self._send_orders_to([node])
        else:
            self._send_orders(view)

    def _repeat_orders(self) -> None:
        self._sent.clear()
        self._send_orders(self._local())
        self.after(SIGN_S, self._repeat_orders)

    def _send_orders(self, view: StoreView) -> None:
        self._orders, self._orders_version = tasks_by_node(view), view.version
        self._has_orders = bool(self._orders)
        self._wants_reports = self._wants_reports or managers_support(view, VOLUME_GENERATIONS)
        self._send_orders_to(list(self._followers))

    def _send_orders_to(self, nodes: list[NodeId]) -> None:
        orders, nothing = self._orders, api.VolumeTasks(wants_report=self._wants_reports)
        for node in nodes:
            self._send(node, evolve(orders[node], wants_report=self._wants_reports) if node in orders else nothing)

    @on(api.ReportDirectories)
    def store_directories(self, request: api.ReportDirectories, turn: Turn[None]) -> None:
        """Store a node's directories, and what follows from them."""
        node_id, directories = self._caller(turn), check_directories(request.directories)

        def decide(view: StoreView) -> Group:
            node = view.node(node_id)
            if node is None or not managers_support(view, VOLUME_GENERATIONS):
                return ()
            return apply_report(view, node, directories, self._clock.now(), self._manager.entropy)

        self._record(turn, decide)

    @on(api.AdmitTask)
    def admit(self, request: api.AdmitTask, turn: Turn[api.Admission]) -> None:
        """Decide whether a task may start on what its node has."""
        node_id, directories = self._caller(turn), check_directories(request.directories)

        def decide(view: StoreView) -> tuple[Group, api.Admission]:
            node, task = view.node(node_id), view.task(request.task_id)
            if node is None or task is None or task.node_id != node_id:
                return (), api.Admission("the managers do not know this task")
            if not managers_support(view, VOLUME_GENERATIONS):
                return (), api.Admission()
            now, ids = self._clock.now(), self._manager.entropy
            decision = admit_task(view, node, task, directories, now, ids, is_starting=request.is_starting)
            promotions = tuple([build_promotion_order(name, home) for name, home in decision.promotions])
            return decision.changes, api.Admission(decision.wait_reason, promotions)

        self._record_and_reply(turn, decide)

    @on(api.ReportOrderFailed)
    def store_failure(self, request: api.ReportOrderFailed, turn: Turn[None]) -> None:
        """Store why a node could not supersede, promote or delete a directory."""
        node, report = self._caller(turn), evolve(request, error=bounded_text(request.error))
        self._record(turn, lambda view: record_order_failure(view, node, report, self._clock.now()))

    @on(api.ReportVolumeCopied)
    def store_pass(self, request: api.ReportVolumeCopied, turn: Turn[None]) -> None:
        """Store that the target of a move has finished a step, or why not."""
        node, error = self._caller(turn), bounded_text(request.error)

        def decide(view: StoreView) -> Group:
            volume = view.volumes.named(request.volume)
            if volume is None or volume.move is None or volume.move.target != node:
                return ()
            return store_volume(
                volume, apply_pass_report(volume, request.ticket, request.step, self._clock.now(), error)
            )

        self._record(turn, decide)

    @on(api.ReportCopyKept)
    def store_round(self, request: api.ReportCopyKept, turn: Turn[None]) -> None:
        """Store that a node has a new replica, or why not."""
        node, error = self._caller(turn), bounded_text(request.error)

        def decide(view: StoreView) -> Group:
            ticket, now = request.ticket, self._clock.now()
            if request.is_given_up:
                return give_up_round(view, ticket, node, error, now)
            return apply_round_report(
                view, ticket, node, now, age_s=request.age_s, paused_s=request.paused_s, error=error
            )

        self._record(turn, decide)

    @on(api.ReportCopyUsed)
    def store_failover(self, request: api.ReportCopyUsed, turn: Turn[None]) -> None:
        """Store that a replica is in place of a lost volume, or why not."""
        node, error, is_gone = self._caller(turn), bounded_text(request.error), request.is_gone
        self._record(
            turn,
            lambda view: apply_failover_report(view, request.moment, node, self._clock.now(), error, is_gone=is_gone),
        )

    @on(api.ReportSetAside)
    def store_set_aside(self, request: api.ReportSetAside, turn: Turn[None]) -> None:
        """Store under which name a node keeps its former primary, or why it could not."""
        node, error = self._caller(turn), bounded_text(request.error)
        self._record(turn, lambda view: set_aside(view, request.volume, node, request.name, error))


def _get_version(node: Node) -> int:
    return node.description.version
