"""Tests `WebsocketNet` on loopback: authentication, error messages, and interoperability with trio-websocket."""

from __future__ import annotations

import errno
import math
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio_websocket
from attrs import evolve
from wsproto.frame_protocol import FrameProtocol

from swarm.ca.credentials import Credentials
from swarm.ca.identity import ANONYMOUS, PeerRole
from swarm.ports.network.net import DialError, Listener, Transport, TransportClosed
from swarm.wire.mux.frames import ANONYMOUS_MESSAGE_BYTES_MAX, NODE_MESSAGE_BYTES_MAX
from swarm.wire.websocket import net as websocket
from swarm.wire.websocket import transport as websocket_transport
from swarm.wire.websocket.net import WebsocketListener, WebsocketNet, open_net
from swarm.wire.websocket.streams import TCP_USER_TIMEOUT_MS, TcpStreams
from swarm.wire.websocket.tls import make_client_context, make_server_context
from swarm.wire.websocket.tls_stream import TlsStream
from swarm.wire.websocket.transport import CLOSE_TIMEOUT_S, ControlStream
from tests.wire.certs import DAY_S, TestCluster

pytestmark = pytest.mark.integration

HERE = TestCluster()
ELSEWHERE = TestCluster("cluster-b")
SERVER = HERE.credentials("m1")


@asynccontextmanager
async def serve_on_loopback(credentials: Credentials = SERVER) -> AsyncIterator[tuple[WebsocketNet, Listener]]:
    async with open_net(credentials) as net, net.listen("127.0.0.1:0") as listener:
        yield net, listener


async def get_dial_error(listener: Listener, credentials: Credentials | None, anonymous: bool = False) -> str:
    """Dial the listener, expect a `DialError`, and return its message."""
    async with open_net(credentials) as net:
        with pytest.raises(DialError) as caught:
            await net.dial(listener.address, anonymous=anonymous, timeout_s=60)
    assert listener.address in str(caught.value)
    return str(caught.value)


async def connect_pair(net: WebsocketNet, listener: Listener, anonymous: bool = False) -> tuple[Transport, Transport]:
    near = await net.dial(listener.address, anonymous=anonymous, timeout_s=60)
    return near, await listener.accept()


async def test_exception_inside_listen_propagates() -> None:
    with pytest.raises(ExceptionGroup) as caught:
        async with serve_on_loopback():
            raise LookupError("within")
    assert caught.group_contains(LookupError, match="within")


async def test_accepted_connection_delivers_nothing_after_its_root_is_dropped() -> None:
    """This covers a peer that finishes its handshake in time, and sends its Hello after the open links were closed."""
    async with serve_on_loopback() as (server, listener), open_net(HERE.credentials("w1", PeerRole.WORKER)) as net:
        near, far = await connect_pair(net, listener)
        server.set_credentials(evolve(SERVER, root_pem=HERE.root_pem + ELSEWHERE.root_pem))
        await near.send(b"both roots")
        assert await far.receive() == b"both roots"
        server.set_credentials(ELSEWHERE.credentials("m1"))
        await near.send(b"new root")
        with pytest.raises(TransportClosed, match="root certificate was replaced"):
            await far.receive()


@pytest.mark.parametrize(
    ("server", "age_s", "text"),
    [
        (evolve(SERVER, root_pem=ELSEWHERE.root_pem), 0.0, "this login is no longer valid because"),
        (ELSEWHERE.credentials("m1"), 0.0, "which invalidates all logins"),
        (SERVER, 3 * DAY_S, "this login has expired"),
    ],
    ids=["cross-signed manager", "manager of the new root alone", "expired"],
)
async def test_ended_login_is_explained_to_a_user(server: Credentials, age_s: float, text: str) -> None:
    async with serve_on_loopback(server) as (_, listener):
        message = await get_dial_error(listener, HERE.credentials("anna", PeerRole.PERSON, age_s=age_s))
    assert text in message and "node" not in message and "join" not in message


async def test_peers_are_identified_and_messages_arrive_intact() -> None:
    async with serve_on_loopback() as (_, listener), open_net(HERE.credentials("w1", PeerRole.WORKER)) as net:
        near, far = await connect_pair(net, listener)
        assert (near.peer.role, near.peer.node_id, near.peer.cluster_id) == (PeerRole.MANAGER, "m1", "cluster-a")
        assert (far.peer.role, far.peer.node_id, far.peer.cluster_id) == (PeerRole.WORKER, "w1", "cluster-a")
        assert far.peer.expires_at > 0
        assert near.remote_address == listener.address
        assert far.remote_address.startswith("127.0.0.1:")
        for size in (0, 1, 70_000, 3_000_000):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(near.send, bytes(size))
                assert await far.receive() == bytes(size)
        await far.send(b"back")
        assert await near.receive() == b"back"
        await near.aclose()
        with pytest.raises(TransportClosed):
            await far.receive()
        with pytest.raises(TransportClosed):
            await far.send(b"late")
        await far.aclose()


async def test_anonymous_client_connects_and_identifies_only_a_verified_server() -> None:
    async with serve_on_loopback() as (_, listener):
        async with open_net(None) as net:
            near, far = await connect_pair(net, listener, anonymous=True)
            assert near.peer == ANONYMOUS
            assert far.peer == ANONYMOUS
        async with open_net(HERE.root_only()) as net:
            near, far = await connect_pair(net, listener, anonymous=True)
            assert near.peer.node_id == "m1"
            assert far.peer == ANONYMOUS
            with pytest.raises(DialError, match="join a cluster first"):
                await net.dial(listener.address, timeout_s=60)


@pytest.mark.parametrize(
    ("credentials", "limit"),
    [
        (HERE.root_only(), ANONYMOUS_MESSAGE_BYTES_MAX),
        (HERE.credentials("w1", PeerRole.WORKER), NODE_MESSAGE_BYTES_MAX),
    ],
    ids=["anonymous", "worker"],
)
async def test_message_size_is_limited_for_non_managers(credentials: Credentials, limit: int) -> None:
    async with serve_on_loopback() as (_, listener), open_net(credentials) as net:
        near, far = await connect_pair(net, listener, anonymous=limit == ANONYMOUS_MESSAGE_BYTES_MAX)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(near.send, bytes(limit + 1))
            with pytest.raises(TransportClosed, match="maximum message size"):
                await far.receive()
        await far.aclose()
        with pytest.raises(TransportClosed, match="maximum message size"):
            await near.receive()
        await near.aclose()


async def test_client_rejects_a_foreign_server() -> None:
    async with serve_on_loopback(ELSEWHERE.credentials("x")) as (_, listener):
        text = await get_dial_error(listener, HERE.credentials("w1", PeerRole.WORKER))
        assert "another cluster" in text
        assert "another cluster" in await get_dial_error(listener, HERE.root_only(), anonymous=True)


async def test_worker_cannot_impersonate_manager() -> None:
    async with serve_on_loopback(HERE.credentials("w2", PeerRole.WORKER)) as (_, listener):
        assert "not a manager certificate" in await get_dial_error(listener, HERE.credentials("w1", PeerRole.WORKER))


async def test_foreign_client_is_rejected_with_a_reason() -> None:
    foreign = ELSEWHERE.credentials("x")
    trusting = Credentials(foreign.certificate_pem, foreign.key_pem, HERE.root_pem)
    async with serve_on_loopback() as (_, listener):
        assert "another cluster" in await get_dial_error(listener, trusting)
        assert isinstance(listener, WebsocketListener)
        with trio.fail_after(60):
            while listener.failed_handshakes != 1:  # there is no event to wait for
                await trio.sleep(0.01)


async def test_client_gets_a_clear_error_without_a_tls_alert(monkeypatch: pytest.MonkeyPatch) -> None:
    async def close_only(stream: TlsStream) -> None:
        await trio.aclose_forcefully(stream)

    monkeypatch.setattr(websocket, "_send_tls_alert", close_only)
    foreign = ELSEWHERE.credentials("x")
    trusting = Credentials(foreign.certificate_pem, foreign.key_pem, HERE.root_pem)
    async with serve_on_loopback() as (_, listener):
        assert "rejected this node's certificate" in await get_dial_error(listener, trusting)


async def test_expired_client_is_rejected_with_a_reason() -> None:
    async with serve_on_loopback() as (_, listener):
        assert "has expired" in await get_dial_error(listener, HERE.credentials("w1", PeerRole.WORKER, age_s=2 * DAY_S))


async def test_expired_server_is_rejected() -> None:
    async with serve_on_loopback(HERE.credentials("m1", age_s=2 * DAY_S)) as (_, listener):
        assert "outside its validity period" in await get_dial_error(listener, HERE.credentials("w1", PeerRole.WORKER))


async def test_dial_errors_name_their_cause() -> None:
    async with open_net(SERVER) as net:
        async with serve_on_loopback() as (_, listener):
            address = listener.address
        with pytest.raises(DialError, match="check that swarm is running on that host"):
            await net.dial(address, timeout_s=60)
        with pytest.raises(DialError, match="HOST:PORT"):
            await net.dial("nonsense", timeout_s=60)
        async with trio.open_nursery() as nursery:
            [plain] = await trio.open_tcp_listeners(0, host="127.0.0.1")

            async def answer(stream: trio.SocketStream) -> None:
                await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")

            nursery.start_soon(trio.serve_listeners, answer, [plain])
            with pytest.raises(DialError, match="does not speak TLS"):
                await net.dial(get_address(plain), timeout_s=60)
            nursery.cancel_scope.cancel()
        [silent] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        with pytest.raises(DialError, match="did not finish the handshake within 1 s"):
            await net.dial(get_address(silent), timeout_s=1)
        await silent.aclose()


def get_address(listener: trio.SocketListener) -> str:
    return TcpStreams().local_address(listener)


async def test_both_ends_set_tcp_user_timeout() -> None:
    """Without it, managers reconnect after an outage only at TCP's next retransmission."""
    streams = TcpStreams()
    (listener,) = await streams.listen("127.0.0.1", 0)
    host, _, port = streams.local_address(listener).rpartition(":")
    async with listener, await streams.connect(host, int(port)) as near, await listener.accept() as far:
        for end in (near, far):
            assert isinstance(end, trio.SocketStream)
            assert end.getsockopt(trio.socket.IPPROTO_TCP, trio.socket.TCP_USER_TIMEOUT) == TCP_USER_TIMEOUT_MS


async def test_port_in_use_is_reported() -> None:
    async with serve_on_loopback() as (net, listener):
        with pytest.raises(DialError, match="another program is using the port"):
            async with net.listen(listener.address):
                pass


async def test_new_credentials_apply_to_new_connections() -> None:
    async with serve_on_loopback() as (server, listener), open_net(HERE.credentials("w1", PeerRole.WORKER)) as net:
        _, before = await connect_pair(net, listener)
        net.set_credentials(HERE.credentials("w1", PeerRole.MANAGER))
        server.set_credentials(HERE.credentials("m2"))
        near, far = await connect_pair(net, listener)
        assert (before.peer.role, far.peer.role) == (PeerRole.WORKER, PeerRole.MANAGER)
        assert near.peer.node_id == "m2"


async def test_close_times_out_if_the_peer_does_not_read() -> None:
    async with serve_on_loopback() as (_, listener), open_net(HERE.credentials("w1", PeerRole.WORKER)) as net:
        near, _ = await connect_pair(net, listener)
        with trio.move_on_after(0.5):
            while True:
                await near.send(bytes(1 << 20))
        with trio.fail_after(CLOSE_TIMEOUT_S + 30):
            await near.aclose()


async def test_library_client_can_ping_fragment_and_close() -> None:
    async with serve_on_loopback() as (_, listener):
        host, port = listener.address.rsplit(":", 1)
        stream = TlsStream(
            await trio.open_tcp_stream(host, int(port)), make_client_context(HERE.root_only(), anonymous=True)
        )
        await stream.do_handshake()
        async with trio.open_nursery() as nursery:
            client = await trio_websocket.wrap_client_stream(nursery, stream, listener.address, "/swarm/1")  # type: ignore[arg-type]
            far = await listener.accept()
            await client.send_message(b"one")
            assert await far.receive() == b"one"
            async with trio.open_nursery() as reading:
                got: list[bytes] = []

                async def read_two() -> None:
                    got.extend([await far.receive(), await far.receive()])

                reading.start_soon(read_two)
                with trio.fail_after(60):
                    await client.ping(b"are you there")
                frames = FrameProtocol(True, [])
                await stream.send_all(bytes(frames.send_data(b"in ", fin=False)) + bytes(frames.send_data(b"parts")))
                await client.send_message(b"two")
            assert got == [b"in parts", b"two"]
            await far.send(b"three")
            assert await client.get_message() == b"three"
            nursery.start_soon(client.aclose, 1001, "going home")
            with pytest.raises(TransportClosed, match="going home"):
                await far.receive()
            with pytest.raises(TransportClosed, match="going home"):
                await far.send(b"late")
            await far.aclose()
        await trio.aclose_forcefully(stream)


@asynccontextmanager
async def dial_library_server() -> AsyncIterator[tuple[Transport, trio_websocket.WebSocketConnection, RecordingStream]]:
    """Connect our client to a server made only of trio-websocket and `trio.SSLStream`."""
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    accepted, servers = trio.open_memory_channel[tuple[trio_websocket.WebSocketConnection, RecordingStream]](1)
    async with listener, open_net(HERE.credentials("w1", PeerRole.WORKER)) as net, trio.open_nursery() as nursery:

        async def accept() -> None:
            context = make_server_context(SERVER)
            tls = trio.SSLStream(await listener.accept(), context, server_side=True, https_compatible=True)
            async with RecordingStream(tls) as stream:
                request = await trio_websocket.wrap_server_stream(nursery, stream)
                await accepted.send((await request.accept(), stream))
                await trio.sleep_forever()

        nursery.start_soon(accept)
        with trio.fail_after(60):
            client = await net.dial(get_address(listener), timeout_s=60)
            yield client, *await servers.receive()
        nursery.cancel_scope.cancel()


class RecordingStream(trio.abc.Stream):
    """Records the bytes that are received from a stream."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self.received = bytearray()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = bytes(await self._stream.receive_some(max_bytes))
        self.received += data
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


async def test_library_server_can_echo_ping_fragment_and_close() -> None:
    async with dial_library_server() as (client, server, stream), trio.open_nursery() as nursery:
        for size in (0, 125, 126, 1025, 65_535, 65_536, 500_001):
            message = os.urandom(size)
            # A message can arrive before its send has returned. Wait for the senders, because the raw frames below
            # bypass the library's send lock.
            async with trio.open_nursery() as senders:
                senders.start_soon(client.send, message)
                assert await server.get_message() == message
                senders.start_soon(server.send_message, message)
                assert await client.receive() == message

        async def ping_between_fragments_then_close() -> None:
            frames = FrameProtocol(False, [])
            await stream.send_all(frames.send_data(b"in ", fin=False))
            await server.ping(b"are you there")  # returns when the matching pong has arrived
            await stream.send_all(frames.send_data(b"parts"))
            await server.aclose(1001, "going away")

        nursery.start_soon(ping_between_fragments_then_close)
        assert await client.receive() == b"in parts"
        with pytest.raises(TransportClosed, match="going away"):
            await client.receive()
        await client.aclose()


async def test_library_server_sees_a_normal_close() -> None:
    async with dial_library_server() as (client, server, _):
        await client.aclose()
        with pytest.raises(trio_websocket.ConnectionClosed) as caught:
            await server.get_message()
        assert caught.value.reason is not None and caught.value.reason.code == 1000


async def test_client_masks_each_frame_with_a_new_key() -> None:
    async with dial_library_server() as (client, server, stream):
        keys = set()
        for _ in range(20):
            stream.received.clear()
            await client.send(b"same")
            assert await server.get_message() == b"same"
            keys.add(bytes(stream.received[2:6]))
        assert len(keys) == 20


async def connect_tls(listener: Listener) -> TlsStream:
    """Open a plain TLS connection to the listener, without a websocket handshake."""
    host, port = listener.address.rsplit(":", 1)
    stream = TlsStream(
        await trio.open_tcp_stream(host, int(port)), make_client_context(HERE.root_only(), anonymous=True)
    )
    await stream.do_handshake()
    return stream


REQUEST = (
    b"GET /swarm/1 HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


async def test_message_sent_with_the_upgrade_request_is_delivered() -> None:
    async with serve_on_loopback() as (_, listener):
        stream = await connect_tls(listener)
        await stream.send(REQUEST + bytes(FrameProtocol(True, []).send_data(b"early")))
        with trio.fail_after(60):
            far = await listener.accept()
            assert await far.receive() == b"early"
        await trio.aclose_forcefully(stream)


async def test_unknown_path_gets_a_404_with_an_explanation() -> None:
    async with serve_on_loopback() as (_, listener):
        stream = await connect_tls(listener)
        await stream.send(REQUEST.replace(b"/swarm/1", b"/index.html"))
        answer = b""
        with trio.fail_after(60):
            while data := await stream.receive_some():
                answer += data
        assert answer.startswith(b"HTTP/1.1 404 ") and answer.endswith(b"this is the port of a swarm manager\n")
        await trio.aclose_forcefully(stream)


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n", r"is a web server, .* \(HTTP status 403\)"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", "the handshake failed"),
    ],
)
async def test_non_swarm_tls_server_is_reported(answer: bytes, expected: str) -> None:
    async def serve(raw: trio.SocketStream) -> None:
        stream = TlsStream(raw, make_server_context(SERVER), server_side=True)
        await stream.do_handshake()
        await stream.receive_some()
        await stream.send(answer)

    async with trio.open_nursery() as nursery, open_net(HERE.credentials("w1", PeerRole.WORKER)) as net:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, serve, [listener])
        with pytest.raises(DialError, match=expected):
            await net.dial(get_address(listener), timeout_s=60)
        nursery.cancel_scope.cancel()


async def test_idle_connection_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket, "HANDSHAKE_TIMEOUT_S", 0.05)
    async with serve_on_loopback() as (_, listener):
        host, port = listener.address.rsplit(":", 1)
        silent = await trio.open_tcp_stream(host, int(port))
        with trio.fail_after(60):
            assert await silent.receive_some() == b""
        await silent.aclose()


async def test_closing_the_listener_closes_unaccepted_connections() -> None:
    async with open_net(SERVER) as server, open_net(HERE.credentials("w1", PeerRole.WORKER)) as net:
        async with server.listen("127.0.0.1:0") as listener:
            near = await net.dial(listener.address, timeout_s=60)
        with trio.fail_after(60), pytest.raises(TransportClosed):
            await near.receive()
        await near.aclose()


async def test_node_without_a_certificate_rejects_connections() -> None:
    async with open_net(HERE.root_only()) as server, server.listen("127.0.0.1:0") as listener:
        assert "was lost" in await get_dial_error(listener, HERE.credentials("w1", PeerRole.WORKER))


async def test_listener_recovers_from_running_out_of_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    accept, refused = trio.SocketListener.accept, iter([OSError(errno.EMFILE, "Too many open files")])

    async def fail_once(listener: trio.SocketListener) -> trio.SocketStream:
        for error in refused:
            raise error
        return await accept(listener)

    monkeypatch.setattr(trio.SocketListener, "accept", fail_once)
    async with serve_on_loopback() as (_, listener), open_net(HERE.credentials("w1", PeerRole.WORKER)) as net:
        near, _ = await connect_pair(net, listener)
        assert near.peer.node_id == "m1"


async def test_text_message_closes_the_connection_with_code_1003() -> None:
    async with serve_on_loopback() as (_, listener):
        host, port = listener.address.rsplit(":", 1)
        stream = TlsStream(
            await trio.open_tcp_stream(host, int(port)), make_client_context(HERE.root_only(), anonymous=True)
        )
        await stream.do_handshake()
        async with trio.open_nursery() as nursery:
            client = await trio_websocket.wrap_client_stream(nursery, stream, listener.address, "/swarm/1")  # type: ignore[arg-type]
            far = await listener.accept()
            await client.send_message("text")
            with pytest.raises(TransportClosed, match="a text message"):
                await far.receive()
            nursery.start_soon(far.aclose)
            with pytest.raises(trio_websocket.ConnectionClosed) as caught:
                await client.get_message()
            assert caught.value.reason is not None
            assert caught.value.reason.code == 1003
            await client.aclose()
        await trio.aclose_forcefully(stream)


async def test_close_after_a_violation_ends_at_the_peers_close_frame(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(websocket_transport, "CLOSE_TIMEOUT_S", math.inf)
    async with serve_on_loopback() as (_, listener):
        host, port = listener.address.rsplit(":", 1)
        stream = TlsStream(
            await trio.open_tcp_stream(host, int(port)), make_client_context(HERE.root_only(), anonymous=True)
        )
        await stream.do_handshake()
        async with trio.open_nursery() as nursery:
            client = await trio_websocket.wrap_client_stream(nursery, stream, listener.address, "/swarm/1")  # type: ignore[arg-type]
            far = await listener.accept()
            nursery.start_soon(client.send_message, bytes(3 << 20))
            with pytest.raises(TransportClosed, match="maximum message size"):
                await far.receive()
            with trio.fail_after(60):  # like most clients, this one waits for the server to close the connection
                await far.aclose()
            with pytest.raises(trio_websocket.ConnectionClosed) as caught:
                await client.get_message()
            assert caught.value.reason is not None and caught.value.reason.code == 1009
            nursery.cancel_scope.cancel()
        await trio.aclose_forcefully(stream)


async def test_ping_flood_closes_the_connection() -> None:
    async with serve_on_loopback() as (_, listener):
        host, port = listener.address.rsplit(":", 1)
        stream = TlsStream(
            await trio.open_tcp_stream(host, int(port)), make_client_context(HERE.root_only(), anonymous=True)
        )
        await stream.do_handshake()
        async with trio.open_nursery() as nursery:
            await trio_websocket.wrap_client_stream(nursery, stream, listener.address, "/swarm/1")  # type: ignore[arg-type]
            far = await listener.accept()
            nursery.start_soon(stream.send, bytes(FrameProtocol(True, []).ping(bytes(125))) * 20_000)
            with trio.fail_after(60), pytest.raises(TransportClosed, match="pings"):
                await far.receive()
            nursery.cancel_scope.cancel()
        await far.aclose()
        await trio.aclose_forcefully(stream)


async def test_data_after_the_http_head_is_kept() -> None:
    for is_client in (True, False):
        status = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n"
        head = status if is_client else b"GET /swarm/1 HTTP/1.1\r\nUpgrade: websocket\r\n\r\n"
        whole = head + b"frames"
        for cut, unread in ((1, b"frames"), (len(head) - 2, b"frames"), (len(head), b""), (len(head) + 3, b"fra")):
            control = ControlStream(ChunkedStream([whole[:cut], whole[cut:]]), is_client=is_client)  # type: ignore[arg-type]
            given = b""
            while len(given) < len(head):
                given += await control.receive_some()
            assert given == head
            assert control.trailing_data == unread
            assert not control.is_read_by_library
    refused = ControlStream(ChunkedStream([b"HTTP/1.1 404 Not Found\r\n\r\nbo", b"dy"]), is_client=True)  # type: ignore[arg-type]
    assert await refused.receive_some() == b"HTTP/1.1 404 Not Found\r\n\r\nbo"
    assert await refused.receive_some() == b"dy"


class ChunkedStream:
    """A read-only stream that returns the given chunks."""

    def __init__(self, pieces: list[bytes]) -> None:
        self._pieces = pieces

    async def receive_some(self) -> bytes:
        await trio.lowlevel.checkpoint()
        return self._pieces.pop(0)
