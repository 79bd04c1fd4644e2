"""Tests the connections of a link: lanes that open on demand, and the limits on peers without a certificate."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.ca.identity import Peer, PeerRole
from swarm.executors.base import LogOptions
from swarm.model.ids import TaskId
from swarm.ports.network.net import DialError, TransportClosed
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.net import MemoryListener, MemoryNetwork, MemoryTransport
from swarm.wire.messages.ca import GetRootCertificate
from swarm.wire.messages.node import ReadLogs
from swarm.wire.mux import frames as f
from swarm.wire.registry import Lane
from swarm.wire.routing import accepted
from swarm.wire.routing import link as link_module
from tests.wire.linked import Clock, get_heartbeat_error, pair
from tests.wire.nodes import CLUSTER, EPOCH, open_node


# --- lanes -----------------------------------------------------------------------------------------------------------
async def test_lanes_open_on_demand_and_share_the_session(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        assert list(link.connections) == ["control"]
        await link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        assert list(link.connections) == ["control", "calls"]
        [accepted] = manager.links.all
        assert list(accepted.connections) == ["control", "calls"]


async def test_accepting_side_requests_lane_when_needed(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        [accepted] = manager.links.all
        request = ReadLogs((TaskId("t"),) * 5, LogOptions())
        async with accepted.ref("agent").stream(request) as inlet:
            assert len([item async for item in inlet]) == 5
        assert list(link.connections) == ["control", "bulk"]


async def test_request_for_rejected_lane_closes_link_without_crashing_node(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: an exception in the connection's reader terminated the worker's daemon."""
    close = MemoryTransport.aclose

    async def close_slowly(transport: MemoryTransport) -> None:
        await trio.sleep(1.0)  # a websocket's closing handshake
        await close(transport)

    monkeypatch.setattr(MemoryTransport, "aclose", close_slowly)
    network = MemoryNetwork()
    async with (
        open_node(network, "m1", PeerRole.MANAGER) as manager,
        open_node(network, "w1", PeerRole.WORKER, expires_at=EPOCH + 1.0) as worker,
    ):
        link = await worker.link_to(manager)
        await trio.sleep(1.0)
        link.connection(Lane.CALLS)
        await trio.sleep(0.1)
        [accepted] = manager.links.all
        accepted.connection(Lane.CALLS)
        assert "the certificate of worker w1 has expired" in await link.wait_closed()


async def test_one_node_cannot_exhaust_the_link_limit(autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accepted, "INBOUND_LINKS_MAX", 20)
    async with pair() as (manager, worker, first):
        links = [await worker.link_to(manager) for _ in range(40)]
        await trio.sleep(1.0)
        assert "has too many links open" in first.reason
        open_ones = [link for link in links if link.is_open]
        assert open_ones == links[-accepted.LINKS_PER_NODE_MAX :]
        async with open_node(manager.net.network, "w2", PeerRole.WORKER) as other:
            assert (await other.link_to(manager)).is_open


async def test_existing_link_can_open_lanes_at_link_limit(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accepted, "INBOUND_LINKS_MAX", 1)
    async with pair() as (manager, worker, link):
        await link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        with pytest.raises(DialError, match="too many inbound connections"):
            await worker.link_to(manager)


async def test_a_session_belongs_to_one_node(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link), open_node(manager.net.network, "w2", PeerRole.WORKER) as thief:
        transport = await thief.net.dial(manager.address, timeout_s=5)
        await transport.send(f.encode_batch([f.Hello(f.HELLO, 1, link.session, "bulk")]))
        await transport.receive()
        sessions = {accepted.peer.node_id: list(accepted.connections) for accepted in manager.links.all}
        assert sessions == {"w1": ["control"], "w2": ["bulk"]}
        twice = await thief.net.dial(manager.address, timeout_s=5)
        await twice.send(f.encode_batch([f.Hello(f.HELLO, 1, link.session, "bulk")]))
        assert "already has a bulk connection" in str(f.decode_batch(await twice.receive()))


async def test_link_closes_if_another_node_accepts_its_lane(autojump_clock: Clock) -> None:
    """The address was reassigned to another host, so each node would otherwise receive half of the messages."""
    async with pair() as (manager, _, link):
        manager.net.network.listeners[manager.address].peer = Peer(PeerRole.MANAGER, "m7", CLUSTER)
        with pytest.raises(SwarmError, match="a different node is now listening at m1:1") as caught:
            await link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        assert caught.value.code is ErrorCode.UNAVAILABLE
        assert "a different node is now listening" in await link.wait_closed()


async def test_link_closes_if_lane_cannot_be_dialed(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        del manager.net.network.listeners[manager.address]
        with pytest.raises(SwarmError, match="connection refused"):
            await link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        manager.net.network.listeners[manager.address] = MemoryListener(manager.address, manager.peer)


async def test_lane_request_is_ignored_if_lane_is_unknown_or_sent_by_dialer(
    autojump_clock: Clock,
) -> None:
    async with pair() as (manager, _, link):
        [accepted] = manager.links.all
        accepted.connection(Lane.CONTROL).mux.request_lane("private")
        accepted.connection(Lane.CONTROL).kick()
        link.connection(Lane.CONTROL).mux.request_lane("bulk")
        link.connection(Lane.CONTROL).kick()
        await trio.sleep(1)
        assert (list(link.connections), list(accepted.connections)) == (["control"], ["control"])
        assert link.is_open


# --- peers without a certificate -------------------------------------------------------------------------------------
async def test_anonymous_peer_has_one_connection_and_limited_calls_and_lifetime(autojump_clock: Clock) -> None:
    async with pair() as (manager, worker, _):
        link = await worker.link_to(manager, anonymous=True)
        root = await link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        assert root.pem == b"anonymous"
        assert list(link.connections) == ["single"]
        error = await get_heartbeat_error(link, "s")
        assert error.code is ErrorCode.DENIED
        with trio.fail_after(link_module.ANONYMOUS_LINK_LIFETIME_S + link_module.PING_INTERVAL_S + 1):
            assert "without a certificate" in await link.wait_closed()


async def test_anonymous_peers_have_separate_link_limit(autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accepted, "ANONYMOUS_LINKS_MAX", 3)
    async with pair() as (manager, worker, _):
        links = [await worker.link_to(manager, anonymous=True) for _ in range(3)]
        with pytest.raises(DialError, match="too many peers without a certificate"):
            await worker.link_to(manager, anonymous=True)
        assert (await worker.link_to(manager)).is_open
        links[0].close("done")
        await trio.sleep(1)
        assert (await worker.link_to(manager, anonymous=True)).is_open


async def test_connection_that_does_not_start_with_hello_is_rejected(autojump_clock: Clock) -> None:
    async with pair() as (manager, worker, _):
        transport = await worker.net.dial(manager.address, timeout_s=5)
        await transport.send(f.encode_batch([(f.PING, 1, False)]))
        assert "the first frame is not a Hello" in str(f.decode_batch(await transport.receive()))


async def test_anonymous_peer_cannot_open_lane(autojump_clock: Clock) -> None:
    async with pair() as (manager, worker, _):
        transport = await worker.net.dial(manager.address, anonymous=True, timeout_s=5)
        await transport.send(f.encode_batch([f.Hello(f.HELLO, 1, "s", "control")]))
        assert "is not available to" in str(f.decode_batch(await transport.receive()))
        with pytest.raises(TransportClosed):
            await transport.receive()
