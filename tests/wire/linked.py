"""Two nodes with a link between them, and actors that do what a message says."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, TypeAlias

import pytest
import trio
import trio.testing

from swarm.ca.identity import PeerRole
from swarm.executors.base import Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Later, StreamTurn, Turn
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.messages.ca import GetRootCertificate, RootCertificate
from swarm.wire.messages.dispatcher import NodeHeartbeat, NodeHeartbeatReply, OpenSession, SessionItem, SessionOpened
from swarm.wire.messages.node import ReadLogs, TaskLogLine
from swarm.wire.messages.raft import RaftBulk, RaftMessages
from swarm.wire.mux.mux import Mux
from swarm.wire.routing.link import Link
from tests.wire.nodes import CLUSTER, Node, open_node

Clock: TypeAlias = trio.testing.MockClock


class Dispatcher(Actor):
    """Does what a heartbeat's session id says."""

    mailbox_capacity = 4

    def __init__(self) -> None:
        self.seen: list[Any] = []
        self.kept: list[Later[NodeHeartbeatReply]] = []
        self.gave_up = 0
        self.sinks: list[Any] = []

    @on(NodeHeartbeat)
    def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> NodeHeartbeatReply:
        self.seen.append(turn.caller)
        if request.session_id == "refuse":
            raise SwarmError(ErrorCode.NOT_FOUND, "no such session", {"session": "refuse"})
        if request.session_id == "crash":
            raise RuntimeError("the secret of the house")
        if request.session_id == "wrong":
            return "nonsense"  # type: ignore[return-value]
        if request.session_id == "keep":
            later = turn.defer()
            later.on_cancel(self._gone)
            self.kept.append(later)
        return NodeHeartbeatReply(turn.deadline - trio.current_time())

    def _gone(self) -> None:
        self.gave_up += 1

    @on(OpenSession)
    def session(self, request: OpenSession, turn: StreamTurn[SessionItem]) -> None:
        self.sinks.append(turn.sink)
        turn.sink.on_close(self._gone)
        self.job(self._feed, turn.sink, int(request.description.hostname or 0))

    async def _feed(self, sink: Any, count: int) -> None:
        for number in range(count):
            try:
                await sink.send(SessionOpened(str(number), 1.0))
            except trio.BrokenResourceError:
                return
        if count:
            sink.close()


class Raft(Actor):
    """Keeps what it gets, slowly when told so."""

    mailbox_capacity = 2

    def __init__(self) -> None:
        self.seen: list[int] = []
        self.delay_s = 0.0

    @on(RaftMessages)
    @on(RaftBulk)
    async def messages(self, message: RaftMessages | RaftBulk, turn: Turn[None]) -> None:
        if self.delay_s:
            await trio.sleep(self.delay_s)
        self.seen.append(message.to_member)


class Agent(Actor):
    """Has lines of a log."""

    @on(ReadLogs)
    def logs(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        self.job(self._send, turn.sink, len(request.task_ids))

    async def _send(self, sink: Any, count: int) -> None:
        for number in range(count):
            await sink.send(TaskLogLine(TaskId("t"), NodeId("n"), Stream.STDOUT, Instant(number), b"x" * 1000))
        sink.close()


class Root(Actor):
    """The one call that is open to all."""

    @on(GetRootCertificate)
    def root(self, request: GetRootCertificate, turn: Turn[RootCertificate]) -> RootCertificate:
        return RootCertificate(turn.caller.role.encode(), CLUSTER)


@asynccontextmanager
async def pair() -> AsyncIterator[tuple[Node, Node, Link]]:
    """(manager that leads, worker, the worker's link to it)."""
    network = MemoryNetwork()
    async with open_node(network, "m1", PeerRole.MANAGER) as manager:
        manager.router.manage(lambda: True, no_leader)
        await manager.start("dispatcher", Dispatcher())
        await manager.start("raft", Raft())
        await manager.start("ca", Root())
        async with open_node(network, "w1", PeerRole.WORKER) as worker:
            await worker.start("agent", Agent())
            yield manager, worker, await worker.link_to(manager)


async def no_leader() -> Link:
    raise SwarmError(ErrorCode.NOT_LEADER, "there is no leader")


async def settle() -> None:
    """Let everything that is under way arrive."""
    await trio.testing.wait_all_tasks_blocked()


def calls_of(mux: Mux) -> int:
    """Number of open calls of both sides."""
    return len(mux._ours) + len(mux._theirs)


def open_calls(link: Link) -> int:
    return sum(calls_of(connection.mux) for connection in link.connections.values())


async def refusal(link: Link, session: str) -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        await link.ref("dispatcher").ask(NodeHeartbeat(session), timeout_s=5)
    return caught.value
