"""Tests a manager's wire listener on an in-memory network."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from swarm.actors.manager.listener import CloseLinks, GetBoundAddress, ListenerActor
from swarm.ca.identity import Peer, PeerRole
from swarm.ports.network.net import DialError
from swarm.testing.doubles.net import MemoryNetwork
from tests.wire.nodes import open_node


async def test_listener_binds_accepts_and_closes_links(autojump_clock: trio.testing.MockClock) -> None:
    network = MemoryNetwork()
    async with (
        open_node(network, "m1", PeerRole.MANAGER) as manager,
        open_node(network, "w1", PeerRole.WORKER) as worker,
        open_node(network, "m2", PeerRole.MANAGER) as promoted,
    ):
        ref = await manager.scope.start("listener", lambda: ListenerActor(manager.net, "m1:0", manager.links))
        address = await ref.ask(GetBoundAddress(), timeout_s=1)
        assert address.startswith("m1:")
        assert address != "m1:0"
        gone = await worker.links.dial(address, timeout_s=1)
        kept = await promoted.links.dial(address, timeout_s=1)
        ref.offer(CloseLinks(("m2",), "its role has changed", keep_role="manager"))
        ref.offer(CloseLinks(("w1",), "node w1 was removed"))
        assert await gone.wait_closed() == "node w1 was removed"
        assert kept.is_open
        with pytest.raises(DialError, match="already in use"):
            await manager.scope.start("second", lambda: ListenerActor(manager.net, address, manager.links))
        await manager.scope.stop("test")
        with pytest.raises(DialError):
            await worker.links.dial(address, timeout_s=1)


async def test_connection_without_hello_is_dropped(autojump_clock: trio.testing.MockClock) -> None:
    network = MemoryNetwork()
    async with open_node(network, "m1", PeerRole.MANAGER) as manager:
        await manager.scope.start("listener", lambda: ListenerActor(manager.net, "m1:7", manager.links))
        net: Any = network.net(Peer(PeerRole.WORKER, "w1", manager.peer.cluster_id), "w1")
        transport = await net.dial("m1:7", timeout_s=1)
        assert b"no Hello" in await transport.receive()
        assert manager.links.all == []
