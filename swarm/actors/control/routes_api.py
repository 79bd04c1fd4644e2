"""Handles the `control` actor's requests about the state of routes, and about maintenance pages."""

from __future__ import annotations

import trio

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.streams.progress import stream_progress
from swarm.actors.ingress.waiting import wait_for_proxies
from swarm.model.changes import Transaction
from swarm.model.ids import ServiceId
from swarm.model.reports.routes import MaintenanceResult, RouteProgress, RouteStatus
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.ingress.progress import RouteWait
from swarm.plan.ingress.status import RouteAssessor, list_routed_services
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.route_maintenance import end_maintenance, start_maintenance
from swarm.runtime.actor import handles
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.routes import ListRoutes, SetMaintenance, WatchRoutes

MAINTENANCE_WAIT_S = 8.0
"""Seconds for which a change of maintenance waits for the ingress nodes. It is shorter than a client's timeout."""


class RoutesApi(OperatorApiActor):
    """The request handlers behind `swarm route` and the commands that wait for routes."""

    @handles(ListRoutes)
    def list_routes(self, request: ListRoutes, turn: Turn[tuple[RouteStatus, ...]]) -> None:
        async def build_reply() -> tuple[RouteStatus, ...]:
            view = await self._read_latest_view()
            return tuple(
                await run_in_slices(self._make_route_assessor(view).assess_services(list_routed_services(view)))
            )

        self.answer_in_job(turn, build_reply)

    @handles(SetMaintenance)
    def set_maintenance(self, request: SetMaintenance, turn: Turn[MaintenanceResult]) -> None:
        author = self._get_author(turn)

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            user = find_author(view, author)
            if request.is_on:
                return start_maintenance(view, request.hosts, request.page, user, self._clock.now()), None
            return end_maintenance(view, request.hosts, user), None

        async def apply() -> MaintenanceResult:
            await self._commit_with_retry(decide, author)
            deadline, pending = trio.current_time() + MAINTENANCE_WAIT_S, set[str]()
            for host in request.hosts:
                nodes = await wait_for_proxies(self._manager, host, deadline - trio.current_time())
                pending |= {format_node_name(self._local_view(), node.id) for node in nodes}
            return MaintenanceResult(request.hosts, request.is_on, tuple(sorted(pending)))

        self.answer_in_job(turn, apply)

    @handles(WatchRoutes)
    def watch_routes(self, request: WatchRoutes, turn: StreamTurn[RouteProgress]) -> None:
        self._stream_in_job(turn, self._follow_routes, request, turn.sink)

    async def _follow_routes(self, request: WatchRoutes, sink: Sink[RouteProgress]) -> None:
        wait, ids = RouteWait(request.patience_s), dict.fromkeys(request.service_ids)

        async def describe(view: StoreView) -> RouteProgress:
            services = [service for id in ids if (service := view.service(ServiceId(id))) is not None]
            assessor = self._make_route_assessor(view)
            routes = await run_in_slices(assessor.assess_services(services))
            removals = assessor.find_pending_removals(services)
            return wait.evaluate(view, services, routes, removals, self._clock.now(), self._clock.monotonic())

        # The ingress nodes confirm route changes outside the store, so no store event announces them. Ignore all
        # events, and rely on the periodic polling in `stream_progress`.
        await stream_progress(
            self._store, self._clock, sink, lambda event: False, describe, lambda progress: not progress.waits_for
        )

    def _make_route_assessor(self, view: StoreView) -> RouteAssessor:
        return RouteAssessor(view, self._clock.now(), self._manager.ingress.list_pending_nodes)
