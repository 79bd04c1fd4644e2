"""Provides a test daemon on a Unix socket, with a fake node actor."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from swarm.actors.node.gateway import LocalSocketGateway
from swarm.ca.identity import PeerRole
from swarm.model.ids import Instant, NodeId
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Later, StreamTurn, Turn
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.messages.node import GetNodeStatus, LeaveCluster, LeaveProgress, NodeStatusView, StopNode
from tests.wire.nodes import Node, open_node


class NodeActor(Actor):
    """A fake of the actor that handles node requests."""

    def __init__(self) -> None:
        self.callers: list[Any] = []
        self.kept: list[Later[NodeStatusView]] = []
        self.gone = trio.Event()
        self.keep = False
        self.pause_s = 0.0

    @handles(GetNodeStatus)
    def status(self, request: GetNodeStatus, turn: Turn[NodeStatusView]) -> NodeStatusView:
        self.callers.append(turn.caller)
        if self.keep:
            later = turn.defer()
            later.on_cancel(self.gone.set)
            self.kept.append(later)
        return NodeStatusView(
            "1", NodeId("n"), "c", "host", "manager", "ready", 1, "/s", "l", "a", ("m",), ("process",), Instant(0), 3
        )

    @handles(StopNode)
    def stop(self, request: StopNode, turn: Turn[None]) -> None:
        raise SwarmError(ErrorCode.PRECONDITION, "not now", {"why": "test"})

    @handles(LeaveCluster)
    def leave(self, request: LeaveCluster, turn: StreamTurn[LeaveProgress]) -> None:
        turn.sink.on_close(self.gone.set)
        self.job(self._leave, turn.sink, 200)

    async def _leave(self, sink: Any, count: int) -> None:
        try:
            await trio.sleep(self.pause_s)
            for number in range(count):
                await sink.send(LeaveProgress(str(number)))
            sink.close()
        except trio.BrokenResourceError:
            pass


@asynccontextmanager
async def daemon(path: str) -> AsyncIterator[tuple[Node, NodeActor]]:
    async with open_node(MemoryNetwork(), "m1", PeerRole.MANAGER) as node:
        actor = NodeActor()
        await node.start("node", actor)
        await node.scope.start("gateway", lambda: LocalSocketGateway(path, node.links))
        yield node, actor
