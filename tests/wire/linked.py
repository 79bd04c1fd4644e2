"""Provides two linked test nodes, and fake actors whose behavior is selected by the request."""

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
from swarm.runtime.actor import Actor, handles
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
    """A fake dispatcher. The session ID of a heartbeat selects how it responds."""

    mailbox_capacity = 4

    def __init__(self) -> None:
        self.seen: list[Any] = []
        self.kept: list[Later[NodeHeartbeatReply]] = []
        self.gave_up = 0
        self.sinks: list[Any] = []

    @handles(NodeHeartbeat)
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

    @handles(OpenSession)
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
    """A fake Raft actor that records the messages it receives, after an optional delay."""

    mailbox_capacity = 2

    def __init__(self) -> None:
        self.seen: list[int] = []
        self.delay_s = 0.0

    @handles(RaftMessages)
    @handles(RaftBulk)
    async def messages(self, message: RaftMessages | RaftBulk, turn: Turn[None]) -> None:
        if self.delay_s:
            await trio.sleep(self.delay_s)
        self.seen.append(message.to_member)


class Agent(Actor):
    """A fake agent that streams log lines."""

    @handles(ReadLogs)
    def logs(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        self.job(self._send, turn.sink, len(request.task_ids))

    async def _send(self, sink: Any, count: int) -> None:
        for number in range(count):
            await sink.send(TaskLogLine(TaskId("t"), NodeId("n"), Stream.STDOUT, Instant(number), b"x" * 1000))
        sink.close()


class Root(Actor):
    """A fake CA that serves the root certificate, the only request that needs no authentication."""

    @handles(GetRootCertificate)
    def root(self, request: GetRootCertificate, turn: Turn[RootCertificate]) -> RootCertificate:
        return RootCertificate(turn.caller.role.encode(), CLUSTER)


@asynccontextmanager
async def pair() -> AsyncIterator[tuple[Node, Node, Link]]:
    """Yield the leader, a worker, and the worker's link to the leader."""
    network = MemoryNetwork()
    async with open_node(network, "m1", PeerRole.MANAGER) as manager:
        manager.router.enter_manager_role(lambda: True, no_leader)
        await manager.start("dispatcher", Dispatcher())
        await manager.start("raft", Raft())
        await manager.start("ca", Root())
        async with open_node(network, "w1", PeerRole.WORKER) as worker:
            await worker.start("agent", Agent())
            yield manager, worker, await worker.link_to(manager)


async def no_leader() -> Link:
    raise SwarmError(ErrorCode.NOT_LEADER, "there is no leader")


async def settle() -> None:
    """Wait until all in-flight messages have been delivered."""
    await trio.testing.wait_all_tasks_blocked()


def count_mux_calls(mux: Mux) -> int:
    """Return the number of open calls in both directions."""
    return len(mux._outgoing) + len(mux._incoming)


def count_open_calls(link: Link) -> int:
    return sum(count_mux_calls(connection.mux) for connection in link.connections.values())


async def get_heartbeat_error(link: Link, session: str) -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        await link.ref("dispatcher").ask(NodeHeartbeat(session), timeout_s=5)
    return caught.value
