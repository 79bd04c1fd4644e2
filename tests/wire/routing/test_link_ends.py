"""Tests every way in which a link can close, and how it is reestablished."""

from __future__ import annotations

import gc
import weakref
from itertools import pairwise
from typing import Any

import pytest
import trio
import trio.testing

from swarm.ca.identity import LOCAL, Peer, PeerRole
from swarm.ports.network.net import DialError
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.messages.ca import GetRootCertificate
from swarm.wire.messages.dispatcher import NodeHeartbeat
from swarm.wire.mux import frames as f
from swarm.wire.mux.mux import Mux
from swarm.wire.routing import link as link_module
from swarm.wire.routing.link import Link
from tests.wire.linked import Clock, get_heartbeat_error, pair, settle
from tests.wire.nodes import EPOCH, open_node


async def test_closing_link_fails_calls_on_both_sides_with_reason(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        errors: list[SwarmError] = []

        async def ask() -> None:
            errors.append(await get_heartbeat_error(link, "keep"))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await settle()
            [accepted] = manager.links.all
            accepted.close("node w1 was removed from the cluster")
        assert errors[0].code is ErrorCode.UNAVAILABLE
        assert "was removed" in errors[0].text
        assert "was removed" in await link.wait_closed()
        assert "was removed" in await accepted.wait_closed()
        assert manager.actors["dispatcher"].gave_up == 1
        assert manager.links.all == []
        assert (await get_heartbeat_error(link, "s")).code is ErrorCode.UNAVAILABLE


async def test_lost_connection_closes_entire_link(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        await link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        manager.net.network.connections[0][0].cut()
        assert "ended" in await link.wait_closed()
        assert not link.is_open
        await settle()
        assert manager.links.all == []


async def test_stopping_node_sends_close_reason(autojump_clock: Clock) -> None:
    network = MemoryNetwork()
    async with open_node(network, "w1", PeerRole.WORKER) as worker:
        async with open_node(network, "m1", PeerRole.MANAGER) as manager:
            link = await worker.link_to(manager)
        assert await link.wait_closed() == "this node is stopping"


async def test_link_to_unresponsive_peer_is_closed(autojump_clock: Clock) -> None:
    async with pair() as (manager, worker, _):
        transport = await worker.net.dial(manager.address, timeout_s=5)
        await transport.send(f.encode_batch([f.Hello(f.HELLO, 1, "quiet", "control")]))
        await settle()
        link = next(link for link in manager.links.all if link.session == "quiet")
        before = trio.current_time()
        assert "no response from the peer" in await link.wait_closed()
        assert trio.current_time() - before <= (link_module.SILENT_CHECKS_MAX + 2) * link_module.WORKER_PING_INTERVAL_S


async def test_idle_local_client_is_not_disconnected(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, _):
        net = manager.net.network.net(LOCAL, "here")
        manager.net.network.listeners[manager.address].peer = Peer(PeerRole.MANAGER, "m1", "")
        transport = await net.dial(manager.address, timeout_s=5)
        await transport.send(f.encode_batch([f.Hello(f.HELLO, 1, "cli", "single")]))
        await trio.sleep(3600)
        assert [link.is_open for link in manager.links.all if link.peer.role is PeerRole.LOCAL] == [True]


async def test_idle_link_stays_open(autojump_clock: Clock) -> None:
    async with pair() as (_, _, link):
        await trio.sleep(3600)
        assert link.is_open
        await link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)


async def test_idle_worker_link_is_pinged_within_firewall_idle_timeout(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cloud gateways drop connections that are idle for four minutes."""
    pinged: list[float] = []
    ping = Mux.ping

    def noted(mux: Mux, number: int) -> None:
        pinged.append(trio.current_time())
        ping(mux, number)

    monkeypatch.setattr(Mux, "ping", noted)
    async with pair():
        began = trio.current_time()
        await trio.sleep(3600)
    times = [began, *pinged, began + 3600]
    assert max(after - before for before, after in pairwise(times)) < 180


async def test_link_closes_when_peer_certificate_expires_by_injected_clock(autojump_clock: Clock) -> None:
    network = MemoryNetwork()
    expires_at = EPOCH + trio.current_time() + 600
    async with (
        open_node(network, "m1", PeerRole.MANAGER) as manager,
        open_node(network, "w1", PeerRole.WORKER, expires_at=expires_at) as worker,
    ):
        link = await worker.link_to(manager)
        await trio.sleep(590)
        assert link.is_open
        assert "expired" in await link.wait_closed()
        with pytest.raises(DialError, match="has expired"):
            await worker.link_to(manager)


async def test_link_closes_when_clock_jumps_past_certificate_expiry(autojump_clock: Clock) -> None:
    network = MemoryNetwork()
    expires_at = EPOCH + trio.current_time() + 600
    async with (
        open_node(network, "m1", PeerRole.MANAGER) as manager,
        open_node(network, "w1", PeerRole.WORKER, expires_at=expires_at) as worker,
    ):
        link = await worker.link_to(manager)
        manager.clock.offset_s = 1000
        with trio.fail_after(link_module.WORKER_PING_INTERVAL_S + 1):
            assert "expired" in await link.wait_closed()


async def test_protocol_violation_is_reported_to_peer(autojump_clock: Clock) -> None:
    async with pair() as (manager, worker, _):
        transport = await worker.net.dial(manager.address, timeout_s=5)
        await transport.send(f.encode_batch([f.Hello(f.HELLO, 1, "bad", "control")]))
        await transport.receive()
        await transport.send(b"\xc1 no batch")
        assert "protocol error" in str(f.decode_batch(await transport.receive()))


async def test_silent_or_missing_listener_raises_dial_error(autojump_clock: Clock) -> None:
    network = MemoryNetwork()
    async with open_node(network, "w1", PeerRole.WORKER) as worker, open_node(network, "m1", PeerRole.MANAGER) as mute:
        async with mute.net.listen("m9:1"):
            with pytest.raises(DialError, match="did not send a Hello message within 5 s"):
                await worker.links.dial("m9:1", timeout_s=5)
        with pytest.raises(DialError, match="is swarm running there"):
            await worker.links.dial("m8:1", timeout_s=5)


async def test_process_frozen_past_dial_deadline_raises_dial_error(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: a simulated manager was stopped (SIGSTOP) while dialing. The remaining timeout became negative, and
    Raft crashed.
    """
    async with pair() as (manager, worker, _):
        dial = worker.net.dial

        async def late(address: str, **options: Any) -> Any:
            transport = await dial(address, **options)
            await trio.sleep(6)
            return transport

        monkeypatch.setattr(worker.net, "dial", late)
        with pytest.raises(DialError, match="did not send a Hello message within 5 s"):
            await worker.links.dial(manager.address, timeout_s=5)


async def test_shared_link_is_dialed_once_and_redialed_after_closing(autojump_clock: Clock) -> None:
    async with pair() as (manager, worker, _):
        got: list[Link] = []

        async def share() -> None:
            got.append(await worker.links.get_or_dial(manager.address, timeout_s=5))

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(share)
        assert len(set(map(id, got))) == 1
        got[0].close("test")
        await got[0].wait_closed()
        assert await worker.links.get_or_dial(manager.address, timeout_s=5) is not got[0]


async def test_caller_waiting_on_shared_dial_keeps_its_own_timeout(autojump_clock: Clock) -> None:
    async with (
        pair() as (manager, worker, _),
        trio.open_nursery() as nursery,
        manager.net.listen("m9:1"),
    ):  # never responds

        async def patient() -> None:
            with pytest.raises(DialError, match="did not send a Hello message within 20 s"):
                await worker.links.get_or_dial("m9:1", timeout_s=20)

        nursery.start_soon(patient)
        await trio.sleep(1)
        with trio.fail_after(3), pytest.raises(DialError, match="still in progress after 2 s"):
            await worker.links.get_or_dial("m9:1", timeout_s=2)
        await trio.sleep(20)


async def test_peer_that_stops_reading_is_disconnected_at_buffer_limit(autojump_clock: Clock) -> None:
    async with pair() as (manager, worker, _):
        transport = await worker.net.dial(manager.address, timeout_s=5)
        await transport.send(f.encode_batch([f.Hello(f.HELLO, 1, "lazy", "control")]))
        await settle()
        link = next(link for link in manager.links.all if link.session == "lazy")
        for _ in range(200):  # the peer never reads these
            link.connection(link_module.Lane.CONTROL).mux._enqueue_frame(1 << 20, (f.PING, 1, True))
        link.connection(link_module.Lane.CONTROL).kick()
        with trio.fail_after(5):
            assert "is not reading" in await link.wait_closed()


async def test_closed_link_leaves_no_reference_cycles(autojump_clock: Clock) -> None:
    """Regression: a link and its connections referenced each other, which kept up to 128 MiB of unread data alive for
    hours.
    """
    async with pair() as (manager, worker, _):
        gc.disable()
        try:
            link = await worker.link_to(manager)
            await link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
            far = next(accepted for accepted in manager.links.all if accepted.session == link.session)
            left = [weakref.ref(it) for it in (link, far, *link.connections.values(), *far.connections.values())]
            link.close("done")
            await trio.sleep(5)
            del link, far
            assert [found() for found in left] == [None] * 6
        finally:
            gc.enable()


async def test_stale_clone_of_manager_cannot_impersonate_it(autojump_clock: Clock) -> None:
    """The clone must be rejected both as a client and, at the manager's address, as a server."""
    network = MemoryNetwork()
    async with (
        open_node(network, "m1", PeerRole.MANAGER, valid_from=100.0) as copy,
        open_node(network, "m2", PeerRole.MANAGER, valid_from=50.0) as manager,
    ):
        manager.links.certificates_since = {"m1": 100.0}
        (await manager.link_to(copy)).close("its present certificate counts")
        manager.links.certificates_since = {"m1": 101.0}
        with pytest.raises(DialError, match="m1 presented a certificate that was replaced"):
            await manager.link_to(copy)
        with pytest.raises(DialError, match="this certificate was replaced"):
            await copy.link_to(manager)
