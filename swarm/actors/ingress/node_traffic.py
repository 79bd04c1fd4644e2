"""Implements the `node-traffic` actor, which gives the leader the counters and the access log of a node's proxy.

A worker may be connected to any manager, so on a manager the actor also relays these requests.
"""

from __future__ import annotations

from functools import partial
from typing import TypeVar

from swarm.actors.context import NodeContext
from swarm.actors.ingress.messages import ReadProxyLog, ReadProxyStatus
from swarm.actors.node_calls import (
    ask_node,
)
from swarm.model.ids import NodeId
from swarm.plan.ingress.access_log import LINES_MAX, select_lines
from swarm.plan.ingress.proxy_state import RouteCounters
from swarm.runtime import Actor, Ref, Request, Turn, handles
from swarm.wire.messages.traffic import NodeLogPage, ReadNodeCounters, ReadNodeLog

R = TypeVar("R")

NODE_TRAFFIC_ACTOR_NAME = "node-traffic"
READ_TIMEOUT_S = 2.0
"""Seconds to wait for the proxy, or for a node to which a request is relayed."""
REPORTED_ROUTES_MAX = 5_000
"""The maximum number of routes whose counters are sent, which keeps the reply within one message."""


class NodeTraffic(Actor):
    """The actor that serves `ReadNodeCounters` and `ReadNodeLog`."""

    def __init__(self, node: NodeContext, proxy: Ref) -> None:
        self._node = node
        self._proxy = proxy

    @handles(ReadNodeCounters)
    def read_counters(self, request: ReadNodeCounters, turn: Turn[tuple[RouteCounters, ...]]) -> None:
        if request.node_id == self._node.node_id:
            self.answer_in_job(turn, self._read_counters)
        else:
            self._relay(request.node_id, request, turn)

    @handles(ReadNodeLog)
    def read_log(self, request: ReadNodeLog, turn: Turn[NodeLogPage]) -> None:
        if request.node_id == self._node.node_id:
            self.answer_in_job(turn, self._read_log, request)
        else:
            self._relay(request.node_id, request, turn)

    def _relay(self, node_id: NodeId, request: Request[R], turn: Turn[R]) -> None:
        ask = partial(ask_node, self._node, node_id, request, timeout_s=READ_TIMEOUT_S, is_last_hop=True)
        self.answer_in_job(turn, ask)

    async def _read_counters(self) -> tuple[RouteCounters, ...]:
        status = await self._proxy.ask(ReadProxyStatus(), timeout_s=READ_TIMEOUT_S)
        return tuple(sorted(status.counters, key=lambda each: (each.host, each.path))[:REPORTED_ROUTES_MAX])

    async def _read_log(self, request: ReadNodeLog) -> NodeLogPage:
        chunk = await self._proxy.ask(ReadProxyLog(request.offset), timeout_s=READ_TIMEOUT_S)
        lines = select_lines(chunk.data, request.host)
        skipped = max(0, len(lines) - min(request.count, LINES_MAX))
        return NodeLogPage(tuple(lines[skipped:]), chunk.end_offset, chunk.is_incomplete or skipped > 0)
