"""The `log_relay` actor on every manager: forwards logs from the nodes connected to that manager.

It serves the leader's `logs` actor. A node stays connected to whichever manager it found, and only the managers that it
dialed can send it requests.
"""

from __future__ import annotations

from collections.abc import Callable

from swarm.actors.control.logs.broker import LOG_STREAM_WINDOW_LINES
from swarm.actors.control.requests import closing_sink
from swarm.model.ids import NodeId
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.node import ReadLogs, RelayLogs, TaskLogLine


class LogRelay(Actor):
    """The actor that serves `RelayLogs` requests."""

    def __init__(self, get_agent: Callable[[NodeId], Ref | None]) -> None:
        """Create the relay. `get_agent` returns a node's agent if the node is connected to this manager."""
        self._get_agent = get_agent

    @handles(RelayLogs)
    def relay(self, request: RelayLogs, turn: StreamTurn[TaskLogLine]) -> None:
        """Forward the log lines from the node's agent, as fast as the leader consumes them."""
        agent = self._get_agent(request.node_id)
        if agent is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"node {request.node_id} is not connected to this manager")
        scope = self.job(_forward_logs, agent, request.request, turn.sink, name="relay")
        turn.sink.on_close(scope.cancel)


async def _forward_logs(agent: Ref, request: ReadLogs, sink: Sink[TaskLogLine]) -> None:
    with closing_sink(sink):
        async with agent.stream(request, window=LOG_STREAM_WINDOW_LINES) as lines:
            async for line in lines:
                await sink.send(line)
