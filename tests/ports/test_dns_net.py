"""Tests the DNS port on loopback: queries over UDP and TCP, and the host's resolvers from resolv.conf."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack
from ipaddress import IPv4Network
from pathlib import Path

import pytest
import trio
import trio.testing

from swarm.ports.network import dns_net
from swarm.ports.network.dns_net import TCP_CLIENTS_MAX, DnsListenError, DnsRequest, SystemDnsNet
from swarm.ports.network.free_ports import free_port

pytestmark = pytest.mark.integration

HERE, THERE = "127.0.0.1", "127.0.0.2"
LOOPBACK = IPv4Network("127.0.0.0/31")
"""The allowed client subnet, which does not contain `THERE`."""


async def echo(asked: DnsRequest) -> bytes | None:
    """Return the query doubled, so that long queries test the transport's capacity. Return None for `silence`."""
    assert asked.asker == HERE
    return None if asked.query == b"silence" else asked.query * 2


@pytest.fixture
async def net(nursery: trio.Nursery) -> AsyncIterator[SystemDnsNet]:
    net = SystemDnsNet(free_port())
    nursery.start_soon(net.serve, HERE, LOOPBACK, echo)
    with trio.fail_after(60):
        while await net.ask(HERE, b"up?", by_tcp=True) is None:
            await trio.sleep(0.01)
    yield net


async def test_queries_are_served_over_udp_and_tcp(net: SystemDnsNet) -> None:
    with trio.fail_after(60):
        assert await net.ask(HERE, b"db", by_tcp=False) == b"dbdb"
        assert await net.ask(HERE, b"long" * 8_000, by_tcp=True) == b"long" * 16_000
        assert await net.ask(HERE, b"silence", by_tcp=True) is None, "the connection ends"
    with trio.move_on_after(0.05) as waiting:
        await net.ask(HERE, b"silence", by_tcp=False)
    assert waiting.cancelled_caught


async def test_tcp_connection_serves_multiple_queries_and_closes_on_truncated_one(net: SystemDnsNet) -> None:
    with trio.fail_after(60):
        async with await trio.open_tcp_stream(HERE, net.port) as stream:
            await stream.send_all(b"\0\2db\0\3w")
            await stream.send_all(b"eb\0\4")
            received = b""
            while len(received) < 14:
                received += await stream.receive_some()
            assert received == b"\0\4dbdb\0\6webweb"
            await stream.send_eof()
            assert await stream.receive_some() == b""


async def test_tcp_connection_over_limit_is_closed(net: SystemDnsNet) -> None:
    async with AsyncExitStack() as stack:
        with trio.fail_after(60):
            streams = [await trio.open_tcp_stream(HERE, net.port) for _ in range(TCP_CLIENTS_MAX)]
            clients = [await stack.enter_async_context(stream) for stream in streams]
            for client in clients:
                await client.send_all(b"\0\1x")
                assert await client.receive_some() == b"\0\2xx"
            assert await net.ask(HERE, b"db", by_tcp=True) is None
            assert await net.ask(HERE, b"db", by_tcp=False) == b"dbdb"
            for client in clients:
                await client.aclose()
            while await net.ask(HERE, b"db", by_tcp=True) is None:
                await trio.sleep(0.01)


async def test_clients_outside_subnet_are_ignored_and_use_no_connection_slot(net: SystemDnsNet) -> None:
    with trio.fail_after(60), ExitStack() as stack:
        strangers = []
        for _ in range(TCP_CLIENTS_MAX + 1):
            stranger = stack.enter_context(trio.socket.socket(socket.AF_INET, socket.SOCK_STREAM))
            await stranger.bind((THERE, 0))
            await stranger.connect((HERE, net.port))
            strangers.append(stranger)
        assert await net.ask(HERE, b"db", by_tcp=True) == b"dbdb"
        for stranger in strangers:
            assert await stranger.recv(1) == b""
    with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams, trio.move_on_after(0.05) as waiting:
        await datagrams.bind((THERE, 0))
        await datagrams.sendto(b"db", (HERE, net.port))
        await datagrams.recv(9)
    assert waiting.cancelled_caught


async def test_idle_tcp_connection_times_out(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_net, "TCP_CONNECTION_TIMEOUT_S", 0.05)
    net = SystemDnsNet(free_port())
    nursery.start_soon(net.serve, HERE, LOOPBACK, echo)
    await trio.testing.wait_all_tasks_blocked()
    with trio.fail_after(60):
        async with await trio.open_tcp_stream(HERE, net.port) as idle:
            assert await idle.receive_some() == b""


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
async def test_serve_fails_cleanly_if_udp_or_tcp_port_is_taken(kind: socket.SocketKind) -> None:
    net = SystemDnsNet(free_port())
    with socket.socket(socket.AF_INET, kind) as other:
        if kind is socket.SOCK_STREAM:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind((HERE, net.port))
        if kind is socket.SOCK_STREAM:
            other.listen()
        with pytest.raises(DnsListenError, match=f"{HERE} port {net.port}: another program is already listening"):
            await net.serve(HERE, LOOPBACK, echo)
    with trio.move_on_after(0.05) as serving:
        await net.serve(HERE, LOOPBACK, echo)
    assert serving.cancelled_caught, "nothing of the first try is left"


async def test_serve_fails_on_unassigned_address() -> None:
    with pytest.raises(DnsListenError, match="port 53000: cannot assign requested address"):
        await SystemDnsNet(53_000).serve("192.0.2.1", LOOPBACK, echo)


@pytest.mark.parametrize("by_tcp", [False, True])
async def test_query_to_unreachable_server_returns_none(net: SystemDnsNet, by_tcp: bool) -> None:
    with trio.fail_after(60):
        for server in (THERE, "::1", "no address", ""):
            assert await net.ask(server, b"db", by_tcp=by_tcp) is None


def test_upstream_resolvers_are_read_from_resolv_conf(tmp_path: Path) -> None:
    file, behind_stub = tmp_path / "resolv.conf", tmp_path / "behind"
    net = SystemDnsNet(resolv_conf=file, systemd_resolv_conf=behind_stub)
    assert net.list_upstreams() == []
    behind_stub.write_text("nameserver 192.0.2.1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\n")
    file.write_text(
        "# nameserver 192.0.2.9\nsearch example.org\nnameserver\n nameserver\t192.0.2.53 # inside\nnameserver fe80::1%eth0"
    )
    assert net.list_upstreams() == ["192.0.2.53", "fe80::1%eth0"]
    assert net.list_search_domains() == ["example.org"]
    file.write_text("nameserver 127.0.0.53\noptions edns0\n")
    assert net.list_search_domains() == []
    assert net.list_upstreams() == ["127.0.0.53", "192.0.2.1", "192.0.2.2"], "the stub may be out of reach"
