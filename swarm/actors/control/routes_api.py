"""Handles the `control` actor's requests about the state of routes. `plan/ingress/status.py` computes that state."""

from __future__ import annotations

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.streams.progress import stream_progress
from swarm.model.ids import ServiceId
from swarm.model.reports.routes import RouteProgress, RouteStatus
from swarm.model.store.view import StoreView
from swarm.plan.ingress.progress import RouteWait
from swarm.plan.ingress.status import RouteAssessor, list_routed_services
from swarm.runtime.actor import handles
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.routes import ListRoutes, WatchRoutes


class RoutesApi(OperatorApiActor):
    """The request handlers behind `swarm route ls` and the commands that wait for routes."""

    @handles(ListRoutes)
    def list_routes(self, request: ListRoutes, turn: Turn[tuple[RouteStatus, ...]]) -> None:
        async def build_reply() -> tuple[RouteStatus, ...]:
            view = await self._read_latest_view()
            return tuple(
                await run_in_slices(self._make_route_assessor(view).assess_services(list_routed_services(view)))
            )

        self.answer_in_job(turn, build_reply)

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
