"""The actor `log_relay`, on every manager: passes on the output of nodes that are linked to it.

It serves the leader's actor `logs`. A node keeps a link to whichever manager it found, and only managers that it
dialled can ask it for anything.
"""

from __future__ import annotations

from collections.abc import Callable

from swarm.actors.control.logs.broker import LINES_WINDOW
from swarm.actors.control.requests import ending
from swarm.model.ids import NodeId
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.node import ReadLogs, RelayLogs, TaskLogLine


class LogRelay(Actor):
    """Serves `RelayLogs`."""

    def __init__(self, agent_of: Callable[[NodeId], Ref | None]) -> None:
        """`agent_of` gives a node's agent while the node is linked to this manager."""
        self._agent_of = agent_of

    @on(RelayLogs)
    def relay(self, request: RelayLogs, turn: StreamTurn[TaskLogLine]) -> None:
        """Pass on what the node's agent sends, as fast as the leader takes it."""
        agent = self._agent_of(request.node_id)
        if agent is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"node {request.node_id} is not connected to this manager")
        scope = self.job(_pass_on, agent, request.request, turn.sink, name="relay")
        turn.sink.on_close(scope.cancel)


async def _pass_on(agent: Ref, request: ReadLogs, sink: Sink[TaskLogLine]) -> None:
    with ending(sink):
        async with agent.stream(request, window=LINES_WINDOW) as lines:
            async for line in lines:
                await sink.send(line)
