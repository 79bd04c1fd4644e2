"""Requests that a manager makes for a person: admitted, veiled and signed as if they had sent them, whoever leads."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, TypeAlias

import pytest
import trio.testing

from swarm.ca.identity import Peer, PeerRole
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import StreamTurn, Turn
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.messages.control import ListServices, ServiceView
from swarm.wire.messages.events import EventsSeen, FollowEvents
from swarm.wire.messages.node import StopNode
from swarm.wire.routing.impersonation import OnBehalf
from swarm.wire.routing.link import Link
from tests.wire.nodes import CLUSTER, Node, open_node

Clock: TypeAlias = trio.testing.MockClock
ANNA = Peer(PeerRole.PERSON, "anna", CLUSTER, valid_from=7.0)


class Control(Actor):
    """Remembers who asks."""

    def __init__(self) -> None:
        self.seen: list[tuple[str, str, str]] = []

    @on(ListServices)
    def services(self, request: ListServices, turn: Turn[Any]) -> tuple[ServiceView, ...]:
        self.seen.append((turn.caller.node_id, turn.caller.role, turn.caller.address))
        return ()

    @on(FollowEvents)
    def events(self, request: FollowEvents, turn: StreamTurn[EventsSeen]) -> None:
        self.seen.append((turn.caller.node_id, turn.caller.role, turn.caller.address))
        for _ in range(2):
            turn.sink.offer(EventsSeen(()))
        turn.sink.close()


class Gate:
    """Marks what was veiled, and refuses who was logged out."""

    def __init__(self) -> None:
        self.is_out = False
        self.veiled = 0
        self.peers: list[Peer] = []

    def admit(self, peer: Peer, message: Any) -> Callable[[Any], Any]:
        self.peers.append(peer)
        if self.is_out:
            raise SwarmError(ErrorCode.DENIED, "out")
        return self._veil

    def _veil(self, answer: Any) -> Any:
        self.veiled += 1
        return answer


@asynccontextmanager
async def managers(leads: str) -> AsyncIterator[tuple[OnBehalf, Control, Gate]]:
    """A person's way through m1, while `leads` leads; the leader's actor and gate."""
    network = MemoryNetwork()
    async with open_node(network, "m1", PeerRole.MANAGER) as m1, open_node(network, "m2", PeerRole.MANAGER) as m2:

        def manage(node: Node, other: Node) -> None:
            async def link() -> Link:
                return await node.links.to(other.address, timeout_s=5)

            node.router.manage(lambda: node.peer.node_id == leads, link)

        manage(m1, m2)
        manage(m2, m1)
        m1.router.people = Gate()
        leader, control, gate = m1 if leads == "m1" else m2, Control(), Gate()
        leader.router.people = gate
        await leader.start("control", control)
        yield OnBehalf(m1.router, ANNA, "laptop:1"), control, gate


@pytest.mark.parametrize("leads", ["m1", "m2"])
async def test_answers_are_for_the_person_whoever_leads(leads: str, autojump_clock: Clock) -> None:
    async with managers(leads) as (anna, control, gate):
        assert await anna.ask(ListServices(), timeout_s=5) == ()
        async with anna.stream(FollowEvents()) as items:
            assert [item async for item in items] == [EventsSeen(())] * 2
        assert control.seen == [("anna", "person", "laptop:1")] * 2
        assert gate.veiled == 3 and {peer.valid_from for peer in gate.peers} == {7.0}


@pytest.mark.parametrize("leads", ["m1", "m2"])
async def test_what_they_may_not_ask_for_reaches_no_actor(leads: str, autojump_clock: Clock) -> None:
    async with managers(leads) as (anna, control, gate):
        gate.is_out = True
        with pytest.raises(SwarmError, match="out"):
            await anna.ask(ListServices(), timeout_s=5)
        with pytest.raises(SwarmError, match="works only on that machine"):
            await anna.ask(StopNode(), timeout_s=5)
        assert control.seen == []
