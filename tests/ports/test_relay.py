"""Tests the relay process that forwards traffic between clients and tasks, on loopback."""

from __future__ import annotations

import resource
import secrets
import signal
import socket
import socketserver
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager

import pytest
import trio
import trio.testing

from swarm.model.ids import NodeNumber
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.elements import NftMap
from swarm.plan.published_ports.relay_targets import UNREACHABLE_REASON
from swarm.ports.network.free_ports import free_port
from swarm.ports.published_ports.data_plane import MeshTopology
from swarm.ports.published_ports.relay import PortRelay
from swarm.ports.published_ports.relay_plane import RelayPlane
from swarm.ports.published_ports.relay_process import RelayProcess
from swarm.ports.system import processes
from tests.lab.network import new_space
from tests.ports.mesh_hosts import HIDDEN, HOST, OLD_TASK, RELAY, build_content, create_mesh_hosts, run_ip

pytestmark = [pytest.mark.integration, pytest.mark.timeout(60)]


class TcpEchoHandler(socketserver.StreamRequestHandler):
    """A TCP handler that echoes what it reads, prefixed with the server's name."""

    def handle(self) -> None:
        while data := self.request.recv(99):
            self.request.sendall(self.server.name + data)  # type: ignore[attr-defined]  # set by `task`


class UdpEchoHandler(socketserver.BaseRequestHandler):
    """A UDP handler that echoes each datagram, prefixed with the server's name."""

    def handle(self) -> None:
        data, bound = self.request
        bound.sendto(self.server.name + data, self.client_address)  # type: ignore[attr-defined]  # set by `task`


class ConcurrentTcpServer(socketserver.ThreadingTCPServer):
    block_on_close = False
    daemon_threads = True


@contextmanager
def task(name: str) -> Iterator[str]:
    """Run an echo server on TCP and UDP, and yield its address."""
    with ConcurrentTcpServer(("127.0.0.1", 0), TcpEchoHandler) as streams, ExitStack() as stack:
        datagrams = stack.enter_context(socketserver.UDPServer(streams.server_address, UdpEchoHandler))
        for server in (streams, datagrams):
            server.name = name.encode()  # type: ignore[attr-defined]  # for the handlers
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
        host, port = streams.server_address
        yield f"{host!s}:{port}"


def connect_client(port: int, host: str = "127.0.0.1") -> socket.socket:
    return socket.create_connection((host, port), timeout=30)


def exchange(client: socket.socket, text: bytes = b"!") -> str:
    """Send `text` and return the reply."""
    client.sendall(text)
    return client.recv(99).decode()


@asynccontextmanager
async def relay_process(*, is_ipv6_only: bool = False) -> AsyncIterator[RelayProcess]:
    relay = RelayProcess(is_ipv6_only=is_ipv6_only)
    try:
        yield relay
    finally:
        await relay.close()


def fetch_reply(port: int, host: str = "127.0.0.1") -> str:
    """Connect a new client and return the reply that it gets. Blocking is safe, because the relay is another process."""
    with connect_client(port, host) as client:
        return exchange(client)


async def test_new_connections_go_to_current_tasks() -> None:
    port = free_port()
    place = ("tcp", port)
    async with relay_process() as relay:
        with task("a") as a, task("b") as b, ExitStack() as clients:
            gone = f"127.0.0.1:{free_port()}"
            assert not await relay.set_destinations({place: [gone, a]})
            assert fetch_reply(port) == "a!", "a task that refuses is passed over"
            standing = clients.enter_context(connect_client(port))
            assert exchange(standing) == "a!"
            assert not await relay.set_destinations({place: [b]})
            assert fetch_reply(port) == "b!"
            assert exchange(standing) == "a!", "a connection stays with its task"
            assert await relay.set_destinations({place: [b], ("tcp", int(a.rpartition(":")[2])): [b]}) == {
                ("tcp", int(a.rpartition(":")[2])): "Address already in use"
            }
            assert not await relay.set_destinations({})
            with pytest.raises(ConnectionRefusedError):
                fetch_reply(port)
            await relay.close()
            assert exchange(standing) == "a!", "it outlives the port and the daemon"
        assert not await relay.set_destinations({})


@pytest.mark.parametrize("was_serving", [True, False])
async def test_port_is_closed_before_removal_is_acknowledged(was_serving: bool) -> None:
    place = f"tcp {free_port()}"
    async with trio.open_nursery() as clients:
        relay = PortRelay(clients)
        assert not relay.update_ports({place: ["127.0.0.1:9"]})
        if was_serving:
            await trio.testing.wait_all_tasks_blocked()
        assert not relay.update_ports({place: None})
        with pytest.raises(ConnectionRefusedError):
            connect_client(int(place.split()[1]))


@pytest.mark.parametrize("protocol", ["tcp", "udp", "hidden"])
async def test_relay_without_file_descriptors_reports_a_new_port_instead_of_crashing(protocol: str) -> None:
    place, limits = f"{protocol} {free_port()}", resource.getrlimit(resource.RLIMIT_NOFILE)
    async with trio.open_nursery() as clients:
        relay = PortRelay(clients)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            problems = relay.update_ports({place: []})
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert problems == {place: "Too many open files"}
        assert not relay.update_ports({place: []})
        await trio.testing.wait_all_tasks_blocked()
        relay.close()


@pytest.mark.needs("netns")
async def test_hidden_port_is_relayed_only_for_loopback_clients() -> None:
    with new_space() as space, space.entered():
        space.run("ip", "addr", "add", "198.18.0.1/32", "dev", "lo")
        async with trio.open_nursery() as clients:
            relay = PortRelay(clients)
            with task("a") as a:
                assert not relay.update_ports({"hidden 61000": [a]})
                for host, expected in (("127.0.0.1", b"a!"), ("127.130.1.255", b"a!"), ("198.18.0.1", b"")):
                    async with await trio.open_tcp_stream(host, 61000) as client:
                        if expected:
                            await client.send_all(b"!")
                        assert await client.receive_some() == expected
                with pytest.raises(OSError, match=r"refused|assign|family"):
                    connect_client(61000, "::1")
                relay.close()


@pytest.mark.needs("netns", "iptables", "sysctl")
async def test_relay_reports_a_hidden_port_that_a_router_keeps_it_from_reaching() -> None:
    async def check_ports(host: str) -> dict[tuple[PortProtocol, int], str]:
        plane = RelayPlane()
        try:
            await plane.set_up(MeshTopology(NodeNumber(3), {NodeNumber(2): host}), build_content(3, 2, OLD_TASK))
            assert await plane.is_intact()
            return dict(plane.get_unavailable_ports())
        finally:
            await plane.tear_down()

    unreachable = {(PortProtocol.TCP, HIDDEN): UNREACHABLE_REASON}
    with create_mesh_hosts() as hosts, hosts.lan.entered():
        assert not await check_ports(HOST), "a node on the same link is not blamed for a task that does not listen"
        assert await check_ports("2001:db8::2") == unreachable
        hosts.listen(hosts.containers[OLD_TASK])
        run_ip(hosts.second, "addr add 198.19.0.2/32 dev eth0")
        run_ip(hosts.lan, f"route add 198.19.0.2 via {HOST} src {RELAY}")
        assert not await check_ports("198.19.0.2"), "a cloud's gateway does not lower the TTL"
        lower_ttl = "table ip router { chain out { type filter hook output priority 0; ip ttl set 254; }; }"
        hosts.lan.run("nft", "-f", "-", stdin=lower_ttl)
        assert await check_ports("198.19.0.2") == unreachable


@pytest.mark.needs("ipv6")
async def test_ipv6_only_relay_shares_port_with_ipv4_server() -> None:
    async with relay_process(is_ipv6_only=True) as relay:
        with task("a") as a:
            port = int(a.rpartition(":")[2])
            assert not await relay.set_destinations({("tcp", port): [a]}), "another program has the port for IPv4"
            assert fetch_reply(port, "::1") == "a!"


async def test_udp_client_sticks_to_one_task_until_it_is_removed() -> None:
    port = free_port()
    async with relay_process() as relay:
        with task("a") as a, task("b") as b, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(30)
            client.connect(("127.0.0.1", port))
            assert not await relay.set_destinations({("udp", port): [a, b]})
            first = exchange(client)
            assert {exchange(client) for _ in range(20)} == {first}
            other, name = (b, "b!") if first == "a!" else (a, "a!")
            assert not await relay.set_destinations({("udp", port): [other]})
            assert exchange(client) == name


async def test_killed_relay_is_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    mark = secrets.token_hex(8)
    monkeypatch.setenv("SWARM_TEST_RELAY", mark)
    port = free_port()
    async with relay_process() as relay:
        with task("a") as a:
            assert not await relay.set_destinations({("tcp", port): [a]})
            started = [
                one.id for one in processes.iter_processes() if mark.encode() in processes.read_environment(one.id.pid)
            ]
            assert len(started) == 1
            processes.signal_process(started[0], signal.SIGKILL)
            await processes.wait_for_exit(started[0])
            assert not await relay.is_alive()
            assert not await relay.is_alive()
            assert not await relay.set_destinations({("tcp", port): [a]})
            assert fetch_reply(port) == "a!"


async def test_unavailable_port_does_not_block_other_ports(caplog: pytest.LogCaptureFixture) -> None:
    first, second, plane = free_port(), free_port(), RelayPlane()

    def assert_listening(port: int) -> None:
        """Send no connection, which the relay would pass on to the other node's address."""
        with pytest.raises(OSError, match="Address already in use"):
            socket.create_server(("127.0.0.1", port)).close()

    place = MeshTopology(NodeNumber(1), {NodeNumber(1): "127.0.0.1", NodeNumber(2): "127.0.0.2"})
    leads = {(NftMap.TASKS, f"tcp . {port} . 0x420000"): f"10.127.2.1 . {port}" for port in (first, second)}
    with socket.create_server(("", first)):
        await plane.set_up(place, leads)
        assert_listening(second)
        assert caplog.messages == [f"this node cannot serve port {first}/tcp: Address already in use"]
    assert await plane.is_intact()
    assert_listening(first)
    await plane.tear_down()
    assert len(caplog.messages) == 1
