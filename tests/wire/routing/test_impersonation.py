"""Tests requests that a manager makes on behalf of a user.

They are authorized, redacted, and attributed as if the user had sent them, whichever manager is the leader.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, TypeAlias

import pytest
import trio.testing

from swarm.ca.identity import Peer, PeerRole
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import StreamTurn, Turn
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.messages.control import ListServices, ServiceView
from swarm.wire.messages.events import EventBatch, FollowEvents
from swarm.wire.messages.node import StopNode
from swarm.wire.routing.impersonation import ImpersonatingClient
from swarm.wire.routing.link import Link
from tests.wire.nodes import CLUSTER, Node, open_node

Clock: TypeAlias = trio.testing.MockClock
ANNA = Peer(PeerRole.PERSON, "anna", CLUSTER, valid_from=7.0)


class Control(Actor):
    """A fake control actor that records its callers."""

    def __init__(self) -> None:
        self.seen: list[tuple[str, str, str]] = []

    @handles(ListServices)
    def services(self, request: ListServices, turn: Turn[Any]) -> tuple[ServiceView, ...]:
        self.seen.append((turn.caller.node_id, turn.caller.role, turn.caller.address))
        return ()

    @handles(FollowEvents)
    def events(self, request: FollowEvents, turn: StreamTurn[EventBatch]) -> None:
        self.seen.append((turn.caller.node_id, turn.caller.role, turn.caller.address))
        for _ in range(2):
            turn.sink.offer(EventBatch(()))
        turn.sink.close()


class Gate:
    """A fake authorizer that counts redacted replies and rejects a user who was logged out."""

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
async def open_managers(leads: str) -> AsyncIterator[tuple[ImpersonatingClient, Control, Gate]]:
    """Yield a user's proxy on m1, and the control actor and authorizer of the leader, which is the node `leads`."""
    network = MemoryNetwork()
    async with open_node(network, "m1", PeerRole.MANAGER) as m1, open_node(network, "m2", PeerRole.MANAGER) as m2:

        def manage(node: Node, other: Node) -> None:
            async def link() -> Link:
                return await node.links.get_or_dial(other.address, timeout_s=5)

            node.router.enter_manager_role(lambda: node.peer.node_id == leads, link)

        manage(m1, m2)
        manage(m2, m1)
        m1.router.people = Gate()
        leader, control, gate = m1 if leads == "m1" else m2, Control(), Gate()
        leader.router.people = gate
        await leader.start("control", control)
        yield ImpersonatingClient(m1.router, ANNA, "laptop:1"), control, gate


@pytest.mark.parametrize("leads", ["m1", "m2"])
async def test_requests_run_as_the_user_whichever_manager_is_leader(leads: str, autojump_clock: Clock) -> None:
    async with open_managers(leads) as (anna, control, gate):
        assert await anna.ask(ListServices(), timeout_s=5) == ()
        async with anna.stream(FollowEvents()) as items:
            assert [item async for item in items] == [EventBatch(())] * 2
        assert control.seen == [("anna", "person", "laptop:1")] * 2
        assert gate.veiled == 3 and {peer.valid_from for peer in gate.peers} == {7.0}


@pytest.mark.parametrize("leads", ["m1", "m2"])
async def test_unauthorized_requests_reach_no_actor(leads: str, autojump_clock: Clock) -> None:
    async with open_managers(leads) as (anna, control, gate):
        gate.is_out = True
        with pytest.raises(SwarmError, match="out"):
            await anna.ask(ListServices(), timeout_s=5)
        with pytest.raises(SwarmError, match="must be run on that node"):
            await anna.ask(StopNode(), timeout_s=5)
        assert control.seen == []
