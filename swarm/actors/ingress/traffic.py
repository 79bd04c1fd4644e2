"""Implements the leader's `traffic` actor, which collects the proxies' counters and access logs for `swarm ui`,
`swarm route logs` and the last line of a deploy.

The actor queries the nodes only when a client asks, so it costs nothing while there are no clients. All clients share
the same samples of the counters.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.ingress.node_traffic import READ_TIMEOUT_S
from swarm.actors.node_calls import (
    CONCURRENT_NODES_MAX,
    ask_nodes,
)
from swarm.model.ids import NodeId
from swarm.model.reports.routes import OutcomeSample, RouteOutcomes
from swarm.model.store.node_names import format_node_name
from swarm.plan.ingress.access_log import LINE_LENGTH_MAX, LINES_MAX, AccessLogLine, merge_lines
from swarm.plan.ingress.nodes import list_ingress_nodes
from swarm.plan.ingress.proxy_state import RouteCounters
from swarm.plan.ingress.traffic import TrafficWindow
from swarm.runtime import Actor, Request, SwarmError, Turn, handles
from swarm.runtime.errors import ErrorCode
from swarm.wire.messages.routes import CountRequestOutcomes
from swarm.wire.messages.traffic import (
    AccessLogPage,
    GetAccessLog,
    GetTraffic,
    NodeLogPage,
    ReadNodeCounters,
    ReadNodeLog,
    TrafficReport,
)

R = TypeVar("R")

SAMPLE_INTERVAL_S = 1.0
"""The minimum number of seconds between two samples of the counters."""
COLLECT_TIMEOUT_S = 4.0
"""Seconds after which the nodes that have not responded are left out."""
OUTCOMES_TIMEOUT_S = 1.0
"""Seconds to wait for the nodes in `CountRequestOutcomes`. This limit is shorter because it delays a deploy."""


class TrafficCollector(Actor):
    """The actor that serves `GetTraffic`, `CountRequestOutcomes` and `GetAccessLog`."""

    def __init__(self, manager: ManagerContext) -> None:
        self._manager = manager
        self._window = TrafficWindow()
        self._report = TrafficReport()
        self._sampling = trio.Lock()
        self._limiter = trio.CapacityLimiter(CONCURRENT_NODES_MAX)
        """The limit on concurrent requests to nodes, which all clients share."""

    @handles(GetTraffic)
    def get_traffic(self, request: GetTraffic, turn: Turn[TrafficReport]) -> None:
        self.answer_in_job(turn, self._get_traffic)

    async def _get_traffic(self) -> TrafficReport:
        if not self._manager.view().routes.has_routes:
            return TrafficReport()
        async with self._sampling:
            sampled_at = self._window.sampled_at
            if sampled_at is None or trio.current_time() - sampled_at >= SAMPLE_INTERVAL_S:
                await self._sample_counters()
            if not self._window.has_rates:
                await trio.sleep(SAMPLE_INTERVAL_S)
                await self._sample_counters()
            return self._report

    async def _sample_counters(self) -> None:
        counters: dict[NodeId, tuple[RouteCounters, ...]] = {}
        started_at = trio.current_time()
        silent = await self._ask_ingress_nodes(ReadNodeCounters, counters.__setitem__)
        self._window.add_sample(started_at, counters)
        self._report = TrafficReport(self._window.compute_traffic(), silent)

    @handles(CountRequestOutcomes)
    def count_outcomes(self, request: CountRequestOutcomes, turn: Turn[OutcomeSample]) -> None:
        self.answer_in_job(turn, self._count_outcomes, request.stack)

    async def _count_outcomes(self, stack: str) -> OutcomeSample:
        view = self._manager.view()
        keys = {
            (route.host, route.path) for service in view.stacks.list_services(stack) for route in service.spec.routes
        }
        if not keys:
            return OutcomeSample()
        routes: list[RouteOutcomes] = []

        def add_counters(id: NodeId, counters: tuple[RouteCounters, ...]) -> None:
            name = format_node_name(view, id)
            routes.extend(
                RouteOutcomes(name, it.host, it.path, it.requests, it.server_errors, it.held, it.unanswered)
                for it in counters
                if (it.host, it.path) in keys
            )

        silent = await self._ask_ingress_nodes(ReadNodeCounters, add_counters, OUTCOMES_TIMEOUT_S)
        return OutcomeSample(True, tuple(routes), silent)

    @handles(GetAccessLog)
    def get_access_log(self, request: GetAccessLog, turn: Turn[AccessLogPage]) -> None:
        if not 0 <= request.count <= LINES_MAX:
            raise SwarmError(ErrorCode.INVALID, f"the number of lines must be between 0 and {LINES_MAX:,}")
        self.answer_in_job(turn, self._get_access_log, request)

    async def _get_access_log(self, request: GetAccessLog) -> AccessLogPage:
        view = self._manager.view()
        lines: tuple[AccessLogLine, ...] = ()
        # A node that does not respond keeps its offset, so that its lines are not repeated when it responds again.
        offsets = {id: offset for id, offset in request.offsets.items() if view.node(id) is not None}
        is_incomplete = False

        def build_request(id: NodeId) -> ReadNodeLog:
            return ReadNodeLog(id, request.count, request.host, max(0, offsets.get(id, 0)))

        def add_page(id: NodeId, page: NodeLogPage) -> None:
            # Merge each page as it arrives, so that memory does not grow with the number of nodes.
            nonlocal lines, is_incomplete
            name = format_node_name(view, id)
            both = [*lines, *(AccessLogLine(name, text[:LINE_LENGTH_MAX]) for text in page.lines)]
            lines, offsets[id] = merge_lines(both, request.count), page.offset
            is_incomplete |= page.is_incomplete or len(both) > request.count

        silent = await self._ask_ingress_nodes(build_request, add_page)
        has_all_requests = view.cluster is not None and view.cluster.settings.ingress.has_access_log
        return AccessLogPage(lines, offsets, is_incomplete, silent, has_all_requests)

    async def _ask_ingress_nodes(
        self,
        build_request: Callable[[NodeId], Request[R]],
        add_reply: Callable[[NodeId, R], None],
        timeout_s: float = COLLECT_TIMEOUT_S,
    ) -> tuple[str, ...]:
        """Send a request to every ingress node that is READY, and pass each reply to `add_reply`. Return the sorted
        names of the ingress nodes that did not reply, including the nodes that were not asked.
        """
        view = self._manager.view()
        nodes = list_ingress_nodes(view)
        names = {node.id: format_node_name(view, node.id) for node in nodes}
        silent = await ask_nodes(
            self._manager,
            {node.id: build_request(node.id) for node in nodes},
            add_reply,
            timeout_s=READ_TIMEOUT_S,
            total_timeout_s=timeout_s,
            limiter=self._limiter,
        )
        return tuple(sorted(names[id] for id in silent))
