"""The relay, a process of its own, between clients and tasks on loopback."""

from __future__ import annotations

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
from swarm.plan.published_ports.elements import Map
from swarm.ports.network.free_ports import free_port
from swarm.ports.published_ports.data_plane import MeshPlace
from swarm.ports.published_ports.relay import Relay
from swarm.ports.published_ports.relay_plane import RelayPlane
from swarm.ports.published_ports.relay_process import RelayProcess
from swarm.ports.system import processes

pytestmark = [pytest.mark.integration, pytest.mark.timeout(60)]


class Streams(socketserver.StreamRequestHandler):
    """Puts the server's name before all that it reads."""

    def handle(self) -> None:
        while data := self.request.recv(99):
            self.request.sendall(self.server.name + data)  # type: ignore[attr-defined]  # set by `task`


class Datagrams(socketserver.BaseRequestHandler):
    """The same for datagrams."""

    def handle(self) -> None:
        data, bound = self.request
        bound.sendto(self.server.name + data, self.client_address)  # type: ignore[attr-defined]  # set by `task`


class ManyStreams(socketserver.ThreadingTCPServer):
    block_on_close = False
    daemon_threads = True


@contextmanager
def task(name: str) -> Iterator[str]:
    """A server by TCP and by UDP. Yields its address."""
    with ManyStreams(("127.0.0.1", 0), Streams) as streams, ExitStack() as stack:
        datagrams = stack.enter_context(socketserver.UDPServer(streams.server_address, Datagrams))
        for server in (streams, datagrams):
            server.name = name.encode()  # type: ignore[attr-defined]  # for the handlers
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
        host, port = streams.server_address
        yield f"{host!s}:{port}"


def connected(port: int, host: str = "127.0.0.1") -> socket.socket:
    return socket.create_connection((host, port), timeout=30)


def said(client: socket.socket, text: bytes = b"!") -> str:
    """The answer to something said."""
    client.sendall(text)
    return client.recv(99).decode()


@asynccontextmanager
async def relay_process(*, is_ipv6_only: bool = False) -> AsyncIterator[RelayProcess]:
    relay = RelayProcess(is_ipv6_only=is_ipv6_only)
    try:
        yield relay
    finally:
        await relay.close()


async def in_thread(port: int, host: str = "127.0.0.1") -> str:
    """What a new client hears."""

    def ask() -> str:
        with connected(port, host) as client:
            return said(client)

    return await trio.to_thread.run_sync(ask)


async def test_clients_reach_the_tasks_of_the_moment() -> None:
    port = free_port()
    place = ("tcp", port)
    async with relay_process() as relay:
        with task("a") as a, task("b") as b, ExitStack() as clients:
            gone = f"127.0.0.1:{free_port()}"
            assert not await relay.lead({place: [gone, a]})
            assert await in_thread(port) == "a!", "a task that refuses is passed over"
            standing = clients.enter_context(connected(port))
            assert said(standing) == "a!"
            assert not await relay.lead({place: [b]})
            assert await in_thread(port) == "b!"
            assert said(standing) == "a!", "a connection stays with its task"
            assert await relay.lead({place: [b], ("tcp", int(a.rpartition(":")[2])): [b]}) == {
                ("tcp", int(a.rpartition(":")[2])): "Address already in use"
            }
            assert not await relay.lead({})
            with pytest.raises(ConnectionRefusedError):
                await in_thread(port)
            await relay.close()
            assert said(standing) == "a!", "it outlives the port and the daemon"
        assert not await relay.lead({})


@pytest.mark.parametrize("was_serving", [True, False])
async def test_a_port_is_closed_when_its_command_is_answered(was_serving: bool) -> None:
    place = f"tcp {free_port()}"
    async with trio.open_nursery() as clients:
        relay = Relay(clients)
        assert not relay.lead({place: ["127.0.0.1:9"]})
        if was_serving:
            await trio.testing.wait_all_tasks_blocked()
        assert not relay.lead({place: None})
        with pytest.raises(ConnectionRefusedError):
            connected(int(place.split()[1]))


@pytest.mark.needs("ipv6")
async def test_beside_the_rules_it_serves_ipv6_alone() -> None:
    async with relay_process(is_ipv6_only=True) as relay:
        with task("a") as a:
            port = int(a.rpartition(":")[2])
            assert not await relay.lead({("tcp", port): [a]}), "another program has the port for IPv4"
            assert await in_thread(port, "::1") == "a!"


async def test_datagrams_of_a_sender_go_to_one_task_while_it_is_there() -> None:
    port = free_port()
    async with relay_process() as relay:
        with task("a") as a, task("b") as b, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(30)
            client.connect(("127.0.0.1", port))
            assert not await relay.lead({("udp", port): [a, b]})
            first = said(client)
            assert {said(client) for _ in range(20)} == {first}
            other, name = (b, "b!") if first == "a!" else (a, "a!")
            assert not await relay.lead({("udp", port): [other]})
            assert said(client) == name


async def test_a_relay_that_was_killed_is_started_again(monkeypatch: pytest.MonkeyPatch) -> None:
    mark = secrets.token_hex(8)
    monkeypatch.setenv("SWARM_TEST_RELAY", mark)
    port = free_port()
    async with relay_process() as relay:
        with task("a") as a:
            assert not await relay.lead({("tcp", port): [a]})
            started = [
                one.id for one in processes.all_processes() if mark.encode() in processes.environment(one.id.pid)
            ]
            assert len(started) == 1
            processes.signal_process(started[0], signal.SIGKILL)
            await processes.ended(started[0])
            assert not await relay.is_alive()
            assert not await relay.is_alive()
            assert not await relay.lead({("tcp", port): [a]})
            assert await in_thread(port) == "a!"


async def test_a_port_that_cannot_be_had_keeps_no_other_one_waiting(caplog: pytest.LogCaptureFixture) -> None:
    first, second, plane = free_port(), free_port(), RelayPlane()
    place = MeshPlace(NodeNumber(1), {NodeNumber(1): "192.0.2.1", NodeNumber(2): "192.0.2.2"})
    leads = {(Map.TASKS, f"tcp . {port} . 0x420000"): f"10.127.2.1 . {port}" for port in (first, second)}
    with socket.create_server(("", first)):
        await plane.begin(place, leads)
        connected(second).close()
        assert caplog.messages == [f"this node does not answer at port {first}/tcp: Address already in use"]
    assert await plane.is_whole()
    connected(first).close()
    await plane.end()
    assert len(caplog.messages) == 1
