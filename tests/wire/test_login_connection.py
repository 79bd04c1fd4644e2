"""Tests a command's connection to a remote manager, over TLS on loopback."""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
import trio.lowlevel
import trio.testing
from attrs import evolve
from trio.to_thread import run_sync
from wsproto.events import BytesMessage

from swarm.actors.identity.user_login import RefusingHandler
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.commands.docker import api_socket
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.free_ports import free_port
from swarm.ports.network.net import Listener, Transport, TransportClosed
from swarm.ports.storage.user_logins import UserLogin, load_login, save_login
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire import login_connection, login_dial, remote
from swarm.wire.client import LocalClient
from swarm.wire.codec import get_declaration
from swarm.wire.local import LocalTransport
from swarm.wire.login_connection import connect_to_context
from swarm.wire.messages.exec import ReadExecInput
from swarm.wire.messages.node import GetNodeStatus
from swarm.wire.mux import frames as f
from swarm.wire.remote import LIVENESS_CHECK_INTERVAL_S
from swarm.wire.routing import link as link_module
from swarm.wire.routing.link import PING_INTERVAL_S
from swarm.wire.routing.links import open_links
from swarm.wire.websocket.net import open_net
from tests.wire.certs import DAY_S, TestCluster

pytestmark = pytest.mark.integration

HERE, ELSEWHERE = TestCluster(), TestCluster("cluster-b")
MANAGER, ANNA = HERE.credentials("m1"), HERE.credentials("anna", PeerRole.PERSON)
HELLO = f.encode_batch([(f.HELLO, f.VERSION, "session", "single")])
PING, PONG = (f.encode_batch([(f.PING, 0, is_answer)]) for is_answer in (False, True))
MEBIBYTE = os.urandom(1 << 20)


@pytest.fixture(autouse=True)
def isolate_logins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Start without logins, and check that the test's threads end."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(login_dial, "_last_managers", {})
    earlier = set(threading.enumerate())
    yield
    for thread in set(threading.enumerate()) - earlier:
        if thread.name in ("dial", "login connection"):
            thread.join(60)
            assert not thread.is_alive()


@pytest.fixture
def fast_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_connection, "HEARTBEAT_INTERVAL_S", 0.01)


@pytest.fixture
def patient_heartbeat(fast_heartbeat: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_connection, "SILENT_HEARTBEATS_MAX", 6000)


def log_in(*managers: str, credentials: Credentials = ANNA, cluster_id: str = HERE.id) -> None:
    save_login(UserLogin("far", "anna", cluster_id, managers, 0.0, credentials))


def get_connect_error() -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        connect_to_context("far")
    return caught.value


@asynccontextmanager
async def listen(credentials: Credentials = MANAGER) -> AsyncIterator[Listener]:
    async with open_net(credentials) as net, net.listen("127.0.0.1:0") as listener:
        log_in(listener.address)
        yield listener


@asynccontextmanager
async def connect() -> AsyncIterator[tuple[Transport, Transport]]:
    """Yield the command's and the manager's end of a connection, after their Hellos."""
    async with listen() as listener:
        with await run_sync(connect_to_context, "far") as connection, trio.fail_after(60):
            command = LocalTransport(trio.SocketStream(trio.socket.from_stdlib_socket(connection)))
            manager = await listener.accept()
            for sender, receiver in ((command, manager), (manager, command)):
                await sender.send(HELLO)
                assert await receiver.receive() == HELLO
            yield command, manager


def test_connection_error_lists_unreachable_managers() -> None:
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    log_in(*addresses, "no port:x")
    error = get_connect_error()
    assert error.code is ErrorCode.UNAVAILABLE and "swarm user invite" in error.details["hint"]
    assert "cannot connect to any manager of far" in error.text and "no port:x" in error.text
    assert all(f"{address}: connection refused; check" in error.text for address in addresses)


@pytest.mark.parametrize(
    ("server", "user", "text"),
    [
        (HERE.credentials("w1", PeerRole.WORKER), ANNA, "not a manager certificate"),
        (ANNA, ANNA, "not a manager certificate"),
        (ELSEWHERE.credentials("m1"), ANNA, "which invalidates all logins"),
        (evolve(MANAGER, root_pem=ELSEWHERE.root_pem), ANNA, "this login is no longer valid because"),
        (HERE.credentials("m1", age_s=3 * DAY_S), ANNA, "outside its validity period"),
        (MANAGER, HERE.credentials("anna", PeerRole.PERSON, age_s=3 * DAY_S), "this login has expired"),
    ],
    ids=["worker", "user", "other root", "replaced root", "expired manager", "expired login"],
)
async def test_refused_certificate_is_explained(server: Credentials, user: Credentials, text: str) -> None:
    async with listen(server) as listener:
        log_in(listener.address, credentials=user)
        error = await run_sync(get_connect_error)
    assert text in error.text
    if "login" in text:  # The user may be the only admin, and so has nobody to ask.
        assert "`swarm user invite NAME` on a manager" in error.text


async def test_manager_of_another_cluster_with_the_same_root_is_refused() -> None:
    async with listen() as listener:
        log_in(listener.address, cluster_id="cluster-c")
        assert "another cluster" in (await run_sync(get_connect_error)).text


async def test_http_response_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_dial, "WEBSOCKET_PATH", "/other")
    async with listen():
        assert "HTTP status 404" in (await run_sync(get_connect_error)).text


@pytest.mark.parametrize("part", ["key_pem", "certificate_pem", "root_pem"])
def test_corrupt_login_is_explained(part: str) -> None:
    log_in(credentials=evolve(ANNA, **{part: b"garbage"}))
    error = get_connect_error()
    assert error.code is ErrorCode.PRECONDITION and "swarm context rm far" in error.details["hint"]


def test_hung_manager_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_dial, "DIAL_TIMEOUT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as hung:
        log_in(f"127.0.0.1:{hung.getsockname()[1]}")
        assert "did not finish the handshake within 0.2 s" in get_connect_error().text


async def test_hung_manager_is_overtaken_and_not_dialed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_dial, "DIAL_TIMEOUT_S", 3600)
    async with listen() as listener:
        with socket.create_server(("127.0.0.1", 0)) as hung, trio.fail_after(60):
            log_in(f"127.0.0.1:{hung.getsockname()[1]}", listener.address)
            for delay_s in (0.01, 3600):
                monkeypatch.setattr(login_dial, "NEXT_MANAGER_DELAY_S", delay_s)
                (await run_sync(connect_to_context, "far", abandon_on_cancel=True)).close()


async def test_docker_socket_keeps_to_the_first_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: after one slow handshake, all further Docker commands went to the engine of another manager."""
    dial, dialed = login_dial._dial_manager, []

    def dial_slowly(address, *arguments):
        dialed.append(address)
        time.sleep(0.1)
        return dial(address, *arguments)

    monkeypatch.setattr(login_dial, "_dial_manager", dial_slowly)
    monkeypatch.setattr(login_dial, "NEXT_MANAGER_DELAY_S", 0.01)
    monkeypatch.setattr(api_socket, "renew_certificate_if_due", lambda _: None)
    monkeypatch.setattr(api_socket, "relay_replies", AsyncMock(return_value=None))
    async with listen() as first, listen() as second:
        down = f"127.0.0.1:{free_port()}"
        log_in(down, first.address, second.address)
        login_dial._last_managers["far"] = second.address
        await api_socket.forward_connection("context:far", trio.testing.memory_stream_pair()[0])
    assert dialed == [down, first.address]


async def test_slowly_arriving_message_is_not_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a manager dropped a user whose uplink needed more than 30 s for one chunk of an image."""
    monkeypatch.setattr(link_module, "PING_INTERVAL_S", 0.2)
    monkeypatch.setattr(remote, "LIVENESS_CHECK_INTERVAL_S", 0.2)
    async with (
        open_net(MANAGER) as net,
        open_links(net, RefusingHandler(), clock=SystemClock(), entropy=SystemEntropy()) as links,
        net.listen("127.0.0.1:0") as listener,
        trio.open_nursery() as nursery,
    ):
        log_in(listener.address)
        _, tls, websocket = await run_sync(login_dial.dial_any_manager, load_login("far"))
        with tls, trio.fail_after(60):
            tls.sendall(websocket.send(BytesMessage(HELLO)))
            link = await links.accept(await listener.accept())
            unsent = list(websocket.send(BytesMessage(bytes(100)))[:50])

            async def send_slowly() -> None:
                while unsent:
                    tls.sendall(bytes([unsent.pop(0)]))
                    await trio.sleep(0.03)

            nursery.start_soon(send_slowly)
            request = ReadExecInput("session")
            async with link.ref(get_declaration(request).to).stream(request) as inputs:
                with pytest.raises(SwarmError):
                    await inputs.receive()
            assert not unsent
            assert "no response from the peer" in await link.wait_closed()
            while data := await run_sync(tls.recv, login_dial.TLS_RECORD_BYTES):
                websocket.receive_data(data)
    batches = [f.decode_batch(event.data) for event in websocket.events() if isinstance(event, BytesMessage)]
    pings = [frame for batch in batches for frame in batch if frame[f.FRAME_KIND_INDEX] == f.PING]
    assert len(pings) > link_module.SILENT_CHECKS_MAX + 1, "the client must hear from the manager meanwhile"


def test_heartbeat_is_faster_than_every_check_of_a_manager() -> None:
    assert min(LIVENESS_CHECK_INTERVAL_S, PING_INTERVAL_S) > login_connection.HEARTBEAT_INTERVAL_S


@pytest.mark.usefixtures("patient_heartbeat")
async def test_blocked_command_keeps_reading_and_pinging_and_collects_no_pings() -> None:
    """Regression: the manager dropped a command that waited for a pipe or an engine."""
    async with connect() as (command, manager):
        for _ in range(20):  # more than the kernel buffers
            await manager.send(MEBIBYTE)
            assert await manager.receive() == PING
            await manager.send(PONG)
            await manager.send(PING)
        await manager.aclose()
        for _ in range(20):
            assert await command.receive() == MEBIBYTE
        with pytest.raises(TransportClosed):
            await command.receive()


@pytest.mark.parametrize("is_upload", [True, False])
async def test_sender_waits_when_the_backlog_is_full(is_upload: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_connection, "BACKLOG_BYTES_MAX", len(MEBIBYTE))
    monkeypatch.setattr(login_connection, "HEARTBEAT_INTERVAL_S", 3600)

    async def send_all(sender: Transport) -> None:
        for _ in range(60):
            await sender.send(MEBIBYTE)

    async with connect() as ends, trio.open_nursery() as nursery:
        sender, receiver = ends if is_upload else ends[::-1]
        nursery.start_soon(send_all, sender)
        await trio.testing.wait_all_tasks_blocked(0.3)
        assert nursery.child_tasks
        for _ in range(60):
            assert await receiver.receive() == MEBIBYTE


async def test_manager_notices_when_the_command_closes() -> None:
    async with connect() as (command, manager):
        await command.aclose()
        with pytest.raises(TransportClosed):
            while True:
                assert await manager.receive() == PING


@pytest.mark.usefixtures("fast_heartbeat")
async def test_silent_manager_fails_the_call() -> None:
    async with listen() as listener:
        with LocalClient("context:far") as client, pytest.raises(SwarmError) as caught:
            await run_sync(lambda: client.ask(GetNodeStatus(), timeout_s=60))
    assert caught.value.code is ErrorCode.UNAVAILABLE
    assert f"{listener.address} has not responded" in caught.value.text and "may have taken effect" in caught.value.text


@pytest.mark.usefixtures("patient_heartbeat")
async def test_own_suspension_is_not_held_against_the_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    async with connect() as (command, manager):
        monkeypatch.setattr(login_connection, "monotonic_seconds", lambda: time.monotonic() + DAY_S)
        for _ in range(5):
            assert await manager.receive() == PING
        await manager.send(MEBIBYTE)
        assert await command.receive() == MEBIBYTE


async def test_oversized_message_ends_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(login_connection, "MESSAGE_BYTES_MAX", 1000)
    async with connect() as (command, manager):
        await manager.send(bytes(1001))
        ((kind, reason, cause),) = f.decode_batch(await command.receive())
        assert cause == "outcome-unknown"
    assert kind == f.GO_AWAY and "exceeds the limit" in reason
