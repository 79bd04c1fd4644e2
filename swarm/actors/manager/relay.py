"""The `log_relay` actor on every manager: relays other managers' requests to the nodes that are linked to this one."""

from __future__ import annotations

from typing import Any, TypeVar

from swarm.actors.control.logs.broker import LOG_STREAM_WINDOW_LINES
from swarm.actors.control.requests import closing_sink
from swarm.actors.node_calls import NodeLinks, ask_node, stream_node, unwrap_request
from swarm.model.ids import NodeId
from swarm.runtime.actor import Actor, handles
from swarm.runtime.message import Request
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.codec import encode_reply, get_declaration
from swarm.wire.messages import relays as api
from swarm.wire.messages.doctor import ExamineNode
from swarm.wire.messages.node import TaskLogLine
from swarm.wire.messages.volume_moves import MeasureDirectories

R = TypeVar("R")

RELAY_TIMEOUT_S = 600.0
"""The longest wait for a node's reply, in seconds. The sender's own timeout normally cancels the request much sooner."""


class NodeRelay(Actor):
    """The actor that serves the messages in `wire/messages/relays.py`."""

    def __init__(self, links: NodeLinks) -> None:
        self._links = links

    @handles(api.RelayRequest)
    def relay_request(self, message: api.RelayRequest, turn: Turn[bytes]) -> None:
        self.answer_in_job(turn, self._ask_and_encode, message.node_id, unwrap_request(message))

    @handles(api.RelayExamination)
    def relay_examination(self, message: api.RelayExamination, turn: Turn[Any]) -> None:
        self.answer_in_job(turn, self._ask, message.node_id, ExamineNode())

    @handles(api.RelayServiceProbe)
    @handles(api.RelayConnectivityProbe)
    def relay_probe(self, message: api.RelayServiceProbe | api.RelayConnectivityProbe, turn: Turn[Any]) -> None:
        self.answer_in_job(turn, self._ask, message.node_id, message.request)

    @handles(api.RelayMeasurement)
    def relay_measurement(self, message: api.RelayMeasurement, turn: Turn[Any]) -> None:
        self.answer_in_job(turn, self._ask, message.node_id, MeasureDirectories(message.volume, message.wants_sizes))

    @handles(api.RelayLogs)
    def relay_logs(self, message: api.RelayLogs, turn: StreamTurn[TaskLogLine]) -> None:
        turn.sink.on_close(self.job(self._forward_logs, message, turn.sink, name="relay").cancel)

    async def _ask(self, node_id: NodeId, request: Request[R]) -> R:
        return await ask_node(self._links, node_id, request, timeout_s=RELAY_TIMEOUT_S, is_last_hop=True)

    async def _ask_and_encode(self, node_id: NodeId, request: Request[Any]) -> bytes:
        return encode_reply(get_declaration(request), await self._ask(node_id, request))

    async def _forward_logs(self, message: api.RelayLogs, sink: Sink[TaskLogLine]) -> None:
        id, request = message.node_id, message.request
        with closing_sink(sink):
            await stream_node(self._links, id, request, sink.send, window=LOG_STREAM_WINDOW_LINES, is_last_hop=True)
