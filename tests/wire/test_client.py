"""Tests the Unix socket: the gateway, the blocking client, and the errors shown when no daemon is running."""

from __future__ import annotations

import errno
import os
import socket
import stat
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from swarm.actors.node.gateway import PENDING_CONNECTIONS_MAX, LocalSocketGateway
from swarm.ca.identity import PeerRole
from swarm.ports.clock import monotonic_seconds
from swarm.ports.network.net import DialError
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire import client as client_module
from swarm.wire import local
from swarm.wire.client import LocalClient, NoDaemon, make_connect_error, reuse_connections
from swarm.wire.local import listen_local
from swarm.wire.messages.control import ListServices
from swarm.wire.messages.node import GetNodeStatus, LeaveCluster, StopNode
from swarm.wire.messages.raft import LeaveRaft
from swarm.wire.mux import frames as f
from swarm.wire.routing import links
from swarm.wire.websocket import handshake_limiter
from tests.wire.daemons import NodeActor, daemon
from tests.wire.nodes import open_node

pytestmark = pytest.mark.integration


async def run_in_thread(function: Any, *arguments: Any, **options: Any) -> Any:
    return await trio.to_thread.run_sync(partial(function, *arguments, **options), abandon_on_cancel=True)


async def force_ask_timeout(client: LocalClient, actor: NodeActor) -> None:
    """Send a request and make it time out as soon as the daemon has received it, however long that takes."""
    receive = LocalClient._receive_messages

    def receive_briefly(this: LocalClient, deadline: float) -> None:
        try:
            receive(this, monotonic_seconds() + 0.01)
        except TimeoutError:
            if actor.kept:
                raise

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LocalClient, "_receive_messages", receive_briefly)
        with pytest.raises(AskTimeout, match=r"within 30 s"):
            await run_in_thread(client.ask, GetNodeStatus(), timeout_s=30)


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "swarm.sock")


async def test_operator_can_ask_and_stream(path: str) -> None:
    async with daemon(path) as (node, actor):
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
        with LocalClient(path) as client:
            status = await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)
            assert status.tasks_running == 3
            assert actor.callers[0].role == "local"
            items = await run_in_thread(lambda: [item.text for item in client.stream(LeaveCluster(), window=5)])
            assert items == [str(number) for number in range(200)]
            with pytest.raises(SwarmError) as caught:
                await run_in_thread(client.ask, StopNode(), timeout_s=60)
            assert (caught.value.code, caught.value.details) == (ErrorCode.PRECONDITION, {"why": "test"})
            with pytest.raises(SwarmError) as caught:
                await run_in_thread(client.ask, LeaveRaft(1), timeout_s=60)  # type: ignore[arg-type]
            assert caught.value.code is ErrorCode.DENIED
            with pytest.raises(SwarmError) as caught:
                await run_in_thread(client.ask, ListServices(), timeout_s=60)
            assert caught.value.code is ErrorCode.NOT_LEADER
        assert len(node.links.all) <= 1
    assert not os.path.exists(path)  # noqa: ASYNC240


async def test_several_clients_are_served_concurrently(path: str) -> None:
    """Regression: all clients used the same session name, so the second was rejected as a duplicate connection."""
    async with daemon(path) as (_, actor):
        actor.keep = True
        with LocalClient(path) as first, LocalClient(path) as second:
            async with trio.open_nursery() as nursery:
                for client in (first, second):
                    nursery.start_soon(partial(run_in_thread, client.ask, GetNodeStatus(), timeout_s=60))
                while len(actor.kept) < 2:
                    await trio.sleep(0.01)
                for later in actor.kept:
                    later.fail(SwarmError(ErrorCode.PRECONDITION, "enough"))
                nursery.cancel_scope.cancel()


async def test_late_reply_times_out_and_next_call_succeeds(path: str) -> None:
    async with daemon(path) as (_, actor):
        actor.keep = True
        with LocalClient(path) as client:
            await force_ask_timeout(client, actor)
            with trio.fail_after(60):
                await actor.gone.wait()
            actor.keep = False
            actor.kept[0].answer("late")  # type: ignore[arg-type]
            assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).hostname == "host"


async def test_zero_timeout_fails_at_once(path: str) -> None:
    async with daemon(path):
        with LocalClient(path) as client:
            with pytest.raises(AskTimeout, match="within 0 s"):
                await run_in_thread(client.ask, GetNodeStatus(), timeout_s=0)
            assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).hostname == "host"


async def test_client_reports_daemon_pid_while_connected(path: str) -> None:
    async with daemon(path):
        with LocalClient(path) as client:
            assert client.get_daemon_pid() is None
            await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)
            assert client.get_daemon_pid() == os.getpid()
        assert client.get_daemon_pid() is None


def test_other_users_socket_is_reported_as_denied_not_as_missing_daemon(path: str) -> None:
    error = make_connect_error(path, PermissionError(errno.EACCES, "Permission denied"))
    assert error.code is ErrorCode.DENIED and not isinstance(error, NoDaemon)
    assert f"{path} belongs to another user" in error.text


async def test_socket_is_accessible_to_configured_group(path: str) -> None:
    async with listen_local(path, str(os.getgid())):
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o660
    with pytest.raises(DialError, match="this host has no group no-such-group"):
        async with listen_local(path, "no-such-group"):
            pass
    assert not os.path.exists(path)  # noqa: ASYNC240


async def test_deleted_socket_is_recreated(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a cleanup program deleted the socket. The node kept running, but no command could reach it."""
    monkeypatch.setattr(local, "SOCKET_CHECK_INTERVAL_S", 0.01)
    async with daemon(path):
        os.unlink(path)
        while not os.path.exists(path):  # noqa: ASYNC240  # there is no event to wait for
            await trio.sleep(0.01)
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
        with LocalClient(path) as client:
            assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).hostname == "host"
    assert not os.path.exists(path)  # noqa: ASYNC240


async def test_go_away_after_last_reply_does_not_affect_next_call(path: str) -> None:
    """Regression: the daemon stopped between two calls of a client, and the second call raised a multiplexer error."""
    async with daemon(path) as (_, actor):
        with LocalClient(path) as client:
            await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)
            client._mux.receive([(f.GO_AWAY, "the daemon is stopping")])
            assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).hostname == "host"
            assert len(actor.callers) == 2


@pytest.mark.parametrize("end", ["nothing", "closed", "silent"])
async def test_login_reuses_its_connection_while_the_manager_answers(
    path: str, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect, connections = client_module._connect_socket, list[socket.socket]()
    monkeypatch.setattr(
        client_module, "_connect_socket", lambda _: connections.append(connect(path)) or connections[-1]
    )

    def ask() -> None:
        with LocalClient("context:far") as client:
            assert client.ask(GetNodeStatus(), timeout_s=60).hostname == "host"

    near, far = socket.socketpair()
    async with daemon(path):
        with near, far, reuse_connections():
            for _ in range(3):
                await run_in_thread(ask)
            if end == "closed":
                connections[0].shutdown(socket.SHUT_RDWR)
            elif end == "silent":
                os.dup2(near.fileno(), connections[0].fileno())
                monkeypatch.setattr(client_module, "TRUSTED_SILENCE_S", 0.0)
                monkeypatch.setattr(client_module, "CONNECTION_TEST_TIMEOUT_S", 0.01)
            await run_in_thread(ask)
    assert [connection.fileno() for connection in connections] == [-1] * (1 if end == "nothing" else 2)


async def test_closing_the_iterator_ends_the_stream(path: str) -> None:
    async with daemon(path) as (_, actor):
        with LocalClient(path) as client:

            def first() -> str:
                stream = client.stream(LeaveCluster(), window=5)
                text = next(stream).text
                stream.close()  # type: ignore[attr-defined]
                return text

            assert await run_in_thread(first) == "0"
            with trio.fail_after(60):
                await actor.gone.wait()
            assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).hostname == "host"


async def test_idle_callback_runs_while_stream_is_quiet(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_module, "IDLE_INTERVAL_S", 0.01)
    idle: list[str] = []

    def read(client: LocalClient) -> list[str]:
        stream = client.stream(LeaveCluster(), idle=lambda: idle.append(""))
        return [item.text for item in stream]

    async with daemon(path) as (_node, actor):
        actor.pause_s = 0.2
        with LocalClient(path) as client:
            assert await run_in_thread(read, client) == [str(number) for number in range(200)]
    assert idle


async def test_daemon_detects_client_disconnect(path: str) -> None:
    async with daemon(path) as (_, actor):
        actor.keep = True
        with LocalClient(path) as client:
            await force_ask_timeout(client, actor)
        with trio.fail_after(60):
            await actor.gone.wait()


async def test_stopping_daemon_sends_close_reason(path: str) -> None:
    with LocalClient(path) as client:
        async with daemon(path) as (node, _):
            await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)
            node.links.close_where(lambda link: True, "this node is stopping")
            await trio.testing.wait_all_tasks_blocked()
            with pytest.raises(SwarmError, match="ended the connection: this node is stopping"):
                await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)
        with pytest.raises(NoDaemon):
            await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)


def test_missing_daemon_error_says_what_to_do(path: str) -> None:
    with pytest.raises(NoDaemon, match=r"no such socket.*swarm up"):
        LocalClient(path).ask(GetNodeStatus(), timeout_s=60)
    left = socket.socket(socket.AF_UNIX)
    left.bind(path)
    left.close()
    with pytest.raises(NoDaemon, match="no longer running"):
        LocalClient(path).ask(GetNodeStatus(), timeout_s=60)
    with pytest.raises(NoDaemon):
        LocalClient("/" + "x" * 200).ask(GetNodeStatus(), timeout_s=60)


def test_start_hint_includes_non_default_state_directory(tmp_path: Path) -> None:
    """A plain `swarm up` would create a new cluster in the default directory."""
    (tmp_path / "node.json").touch()
    with pytest.raises(NoDaemon, match=f"start it with `swarm up --state-dir {tmp_path} --detach`"):
        LocalClient(str(tmp_path / "swarm.sock")).ask(GetNodeStatus(), timeout_s=1)


def test_other_server_on_socket_is_reported_as_not_a_daemon(path: str) -> None:
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(path)
        other.listen()
        client = LocalClient(path)
        client._connect()
        peer, _ = other.accept()
        with peer:
            peer.sendall(b"HTTP/1.1 400 Bad Request\r\n")
            with pytest.raises(SwarmError, match="not a swarm daemon"):
                client.ask(GetNodeStatus(), timeout_s=60)


def encode_socket_message(*frames: f.Frame) -> bytes:
    batch = f.encode_batch(frames)
    return len(batch).to_bytes(4, "big") + batch


HELLO = encode_socket_message(f.Hello(f.HELLO, f.VERSION, "s", "single"))


@contextmanager
def run_fake_daemon(path: str, *pieces: bytes, reads: bool = True) -> Iterator[None]:
    """Run a fake daemon that accepts one connection, waits for data, sends `pieces`, and disconnects when more data
    arrives.
    """

    def serve() -> None:
        peer, _ = listener.accept()
        how = 0 if reads else socket.MSG_PEEK
        with peer:
            peer.recv(65536, how)
            for piece in pieces:
                peer.sendall(piece)
                time.sleep(0.01)
            peer.recv(65536, how)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        yield
        thread.join()


@pytest.mark.parametrize(
    ("pieces", "reads", "code", "text"),
    [
        ((HELLO,), True, ErrorCode.UNAVAILABLE, r"closed the connection; the request may have taken effect"),
        ((), False, ErrorCode.UNAVAILABLE, "closed the connection: Connection reset by peer"),
        ((b"\0\0\0\x05hello",), True, ErrorCode.INTERNAL, "speaks an incompatible protocol"),
        ((HELLO, encode_socket_message((f.END, 9))), True, ErrorCode.INTERNAL, "speaks an incompatible protocol"),
        (
            (HELLO, encode_socket_message((f.FAIL, 1, "too-hot", "it burns"))),
            True,
            ErrorCode.INTERNAL,
            "too-hot: it burns",
        ),
        (
            (HELLO[:2], HELLO[2:9], HELLO[9:] + encode_socket_message((f.FAIL, 1, "denied", "no"))),
            True,
            ErrorCode.DENIED,
            "no",
        ),
    ],
    ids=["hangs up", "resets", "no frames", "no such call", "newer", "in pieces"],
)
def test_invalid_or_unusual_daemon_response_gives_specific_error(
    path: str, pieces: tuple[bytes, ...], reads: bool, code: ErrorCode, text: str
) -> None:
    with run_fake_daemon(path, *pieces, reads=reads), LocalClient(path) as client:
        with pytest.raises(SwarmError, match=text) as caught:
            client.ask(GetNodeStatus(), timeout_s=60)
        assert caught.value.code is code


async def test_stream_times_out_and_next_call_succeeds(path: str) -> None:
    async with daemon(path) as (_, actor):
        actor.pause_s = 3600
        with LocalClient(path) as client:
            with pytest.raises(AskTimeout, match=r"did not finish within 0\.3 s"):
                await run_in_thread(lambda: list(client.stream(LeaveCluster(), timeout_s=0.3)))
            assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).hostname == "host"


def test_daemon_that_does_not_accept_connections_is_reported(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_module, "CONNECT_TIMEOUT_S", 0.1)
    with socket.socket(socket.AF_UNIX) as stopped, socket.socket(socket.AF_UNIX) as before:
        stopped.bind(path)
        stopped.listen(0)
        before.connect(path)
        with pytest.raises(NoDaemon, match="not accepting connections"):
            LocalClient(path).ask(GetNodeStatus(), timeout_s=60)


async def test_silent_connections_do_not_block_other_clients_for_long(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: 64 silent connections blocked every command on the host until they timed out."""
    monkeypatch.setattr(handshake_limiter, "HANDSHAKE_GRACE_PERIOD_S", 0.3)
    monkeypatch.setattr(links, "HELLO_TIMEOUT_S", 3600)
    async with daemon(path):
        silent = [socket.socket(socket.AF_UNIX) for _ in range(PENDING_CONNECTIONS_MAX)]
        try:
            for each in silent:
                each.connect(path)
            with LocalClient(path) as client:
                assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).tasks_running == 3
        finally:
            for each in silent:
                each.close()


async def test_socket_open_failure_includes_reason(path: str) -> None:
    async with open_node(MemoryNetwork(), "m1", PeerRole.MANAGER) as node:
        with pytest.raises(DialError, match="No such file or directory"):
            await node.scope.start("gateway", lambda: LocalSocketGateway(f"{path}.d/sock", node.links))
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
            other.bind(path)
            with pytest.raises(DialError, match="wrong type"):
                await node.scope.start("gateway", lambda: LocalSocketGateway(path, node.links))


async def test_stale_socket_is_replaced_but_live_socket_is_not(path: str) -> None:
    left = socket.socket(socket.AF_UNIX)
    left.bind(path)
    left.close()
    async with daemon(path) as (node, _):
        with pytest.raises(DialError, match="another swarm daemon is already listening"):
            await node.scope.start("second", lambda: LocalSocketGateway(path, node.links))
    Path(path).write_text("precious")  # noqa: ASYNC240
    async with open_node(MemoryNetwork(), "m1", PeerRole.MANAGER) as node:
        with pytest.raises(DialError, match="is not a socket"):
            await node.scope.start("gateway", lambda: LocalSocketGateway(path, node.links))
        with pytest.raises(DialError, match="longer than"):
            await node.scope.start("gateway", lambda: LocalSocketGateway(path + "x" * 100, node.links))
    assert Path(path).read_text() == "precious"  # noqa: ASYNC240


async def test_truncated_or_oversized_message_closes_only_its_connection(path: str) -> None:
    async with daemon(path) as (_, _):
        for junk in (b"\xff\xff\xff\xff", b"\x00\x00\x00\x05hello", b"\x00"):
            stream = await trio.open_unix_socket(path)
            await stream.send_all(junk)
            await stream.send_eof()
            with trio.fail_after(60):
                while await stream.receive_some():
                    pass
            await stream.aclose()
        hello = f.encode_batch([f.Hello(f.HELLO, 1, "s", "calls")])
        stream = await trio.open_unix_socket(path)
        await stream.send_all(len(hello).to_bytes(4, "big") + hello)
        assert b"lane 'calls' is not available to the local socket" in await stream.receive_some()
        await stream.aclose()
        with LocalClient(path) as client:
            assert (await run_in_thread(client.ask, GetNodeStatus(), timeout_s=60)).hostname == "host"


def test_the_client_loads_neither_trio_nor_cryptography() -> None:
    code = (
        "import sys, swarm.wire.client, swarm.wire.messages.control as c;"
        "from swarm.wire.codec import get_declaration, encode_message;"
        "m = c.ListServices(); encode_message(get_declaration(m), m);"
        "print([n for n in ('trio', 'cryptography', 'ssl', 'docker', 'sqlite3') if n in sys.modules])"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert ran.stdout.strip() == "[]"
