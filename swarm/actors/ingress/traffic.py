"""Implements the leader's `traffic` actor, which collects the proxies' counters and access logs for `swarm ui` and
`swarm route logs`.

The actor queries the nodes only when a client asks, so it costs nothing while there are no clients. All clients share
the same samples of the counters.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.ingress.node_traffic import NODE_TRAFFIC_ACTOR_NAME, READ_TIMEOUT_S
from swarm.model.ids import NodeId
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.plan.ingress.access_log import LINE_LENGTH_MAX, LINES_MAX, AccessLogLine, merge_lines
from swarm.plan.ingress.nodes import list_ingress_nodes
from swarm.plan.ingress.proxy_state import RouteCounters
from swarm.plan.ingress.traffic import TrafficWindow
from swarm.runtime import Actor, Request, SwarmError, Turn, handles
from swarm.runtime.errors import ErrorCode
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
CONCURRENT_NODES_MAX = 50
"""The maximum number of concurrent requests to nodes, across all clients."""
COLLECT_TIMEOUT_S = 4.0
"""Seconds after which the nodes that have not responded are left out."""


class TrafficCollector(Actor):
    """The actor that serves `GetTraffic` and `GetAccessLog`."""

    def __init__(self, manager: ManagerContext) -> None:
        self._manager = manager
        self._window = TrafficWindow()
        self._report = TrafficReport()
        self._sampling = trio.Lock()
        self._limiter = trio.CapacityLimiter(CONCURRENT_NODES_MAX)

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
        silent = await self._ask_nodes(ReadNodeCounters, counters.__setitem__)
        self._window.add_sample(started_at, counters)
        self._report = TrafficReport(self._window.compute_traffic(), silent)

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

        silent = await self._ask_nodes(build_request, add_page)
        has_all_requests = view.cluster is not None and view.cluster.settings.ingress.has_access_log
        return AccessLogPage(lines, offsets, is_incomplete, silent, has_all_requests)

    async def _ask_nodes(
        self, build_request: Callable[[NodeId], Request[R]], add_reply: Callable[[NodeId, R], None]
    ) -> tuple[str, ...]:
        """Send a request to every ingress node that is READY, and pass each reply to `add_reply`. Return the sorted
        names of the ingress nodes that did not reply, including the nodes that were not asked.
        """
        view = self._manager.view()
        nodes = list_ingress_nodes(view)
        silent = {node.id: format_node_name(view, node.id) for node in nodes}

        async def ask(id: NodeId) -> None:
            with suppress(SwarmError):
                async with self._limiter:
                    add_reply(id, await self._ask_node(id, build_request(id)))
                del silent[id]

        with trio.move_on_after(COLLECT_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    if node.status.state is NodeState.READY:
                        nursery.start_soon(ask, node.id)
        return tuple(sorted(silent.values()))

    async def _ask_node(self, id: NodeId, request: Request[R]) -> R:
        """Send a request to a node, directly or through the manager that the node is connected to."""
        direct = self._manager.node.find_actor(id, NODE_TRAFFIC_ACTOR_NAME)
        if direct is not None:
            return await direct.ask(request, timeout_s=READ_TIMEOUT_S)
        for relay in self._manager.list_manager_actors(NODE_TRAFFIC_ACTOR_NAME):
            with suppress(SwarmError):
                return await relay.ask(request, timeout_s=READ_TIMEOUT_S)
        raise SwarmError(ErrorCode.UNAVAILABLE, "no manager is connected to the node")
