"""Implements `ports.network.net.Net` with binary websocket messages over mutual TLS.

A connection is returned only after its TLS and websocket handshakes have succeeded and its peer is identified. Each
connection runs in its own task, so a failure inside the websocket library affects only that connection. Byte streams
come from a `Streams` factory, which lets the simulator run this code without sockets.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TypeAlias

import trio
import trio_websocket

from swarm.ca.certificates import CertificateError, parse_peer
from swarm.ca.credentials import Credentials
from swarm.ca.identity import Peer, PeerRole
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.net import DialError, Listener, Transport, TransportClosed
from swarm.runtime.passes import PassGate, PassQueue
from swarm.wire.addresses import WEBSOCKET_PATH, split_address
from swarm.wire.mux.frames import ANONYMOUS_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX, NODE_MESSAGE_BYTES_MAX
from swarm.wire.websocket.error_messages import (
    TLS_HANDSHAKE_LOST_MESSAGE,
    explain_dial_timeout,
    explain_os_error,
    explain_rejected_upgrade,
    explain_upgrade_error,
)
from swarm.wire.websocket.frames import MaskingKeys
from swarm.wire.websocket.handshake_limiter import HandshakeLimiter
from swarm.wire.websocket.peer_certificates import has_dropped_root_ca, identify_peer
from swarm.wire.websocket.streams import DEFAULT_RECEIVE_BYTES, ByteStream, Streams, TcpStreams
from swarm.wire.websocket.tls import (
    check_server_is_manager,
    explain_tls_error,
    make_client_context,
    make_server_context,
)
from swarm.wire.websocket.tls_stream import TlsStream
from swarm.wire.websocket.transport import ControlStream, WebsocketTransport

HANDSHAKE_TIMEOUT_S = 10.0
"""Time allowed for a client's TLS and websocket handshakes, which take three round trips."""
HANDSHAKES_MAX = 256
"""Limit on concurrent handshakes per port. Further connections wait in the kernel's backlog."""
FAILED_HANDSHAKE_LINGER_S = 1.0
"""Seconds to keep reading after a failed handshake, so that the peer receives the TLS alert instead of a connection reset."""
ACCEPT_RETRY_DELAY_S = 0.1
"""Seconds to wait after a failed accept."""
_MESSAGE_BYTES_MAX_BY_ROLE = {
    PeerRole.ANONYMOUS: ANONYMOUS_MESSAGE_BYTES_MAX,
    PeerRole.WORKER: NODE_MESSAGE_BYTES_MAX,
    PeerRole.PERSON: NODE_MESSAGE_BYTES_MAX,
}
"""Maximum size of a message from a client, for the roles whose limit is lower than a manager's."""


_WebsocketUpgrade: TypeAlias = Callable[[trio.Nursery, ControlStream], Awaitable[trio_websocket.WebSocketConnection]]


class WebsocketNet:
    """`ports.network.net.Net` over TCP, TLS 1.3 and websockets. Created by `open_net`."""

    def __init__(self, nursery: trio.Nursery, streams: Streams) -> None:
        self._nursery = nursery
        self._streams = streams
        # Like OpenSSL's nonces, masking keys come from the system even in a simulation: they affect neither the size nor
        # the timing of any message, so seeds stay reproducible.
        self._masking_keys = MaskingKeys(SystemEntropy())
        self._credentials: Credentials | None = None
        self._server: ssl.SSLContext | None = None
        self._client: ssl.SSLContext | None = None
        self._anonymous = make_client_context(None, anonymous=True)
        self._handshake_queue = PassQueue()
        """The queue that runs incoming handshakes in arrival order. When thousands of nodes connect at once, the first
        handshakes can then finish early.
        """
        self._worker_gate = PassGate()
        """Delays reads from workers while the event loop is busy. Messages from managers are never delayed."""
        self._root_dropped = trio.Event()
        """An event that is set, and then replaced with a new event, whenever a root CA stops being trusted. Each
        accepted connection keeps the event that was current at its handshake.
        """

    @property
    def credentials(self) -> Credentials | None:
        """The credentials used for new connections."""
        return self._credentials

    def set_credentials(self, credentials: Credentials | None) -> None:
        """Use these credentials, and trust their roots, for new connections.

        Existing connections are unaffected unless a root is dropped, in which case every accepted connection stops
        delivering messages.

        Credentials with a root but no certificate (those of a machine about to join) allow only anonymous dialing.
        """
        has_certificate = credentials is not None and bool(credentials.certificate_pem)
        server = make_server_context(credentials) if credentials is not None and has_certificate else None
        client = make_client_context(credentials, anonymous=False) if has_certificate else None
        self._anonymous = make_client_context(credentials, anonymous=True)
        before = self._credentials
        if (
            before is not None
            and credentials is not None
            and has_certificate
            and has_dropped_root_ca(before.root_pem, credentials.root_pem)
        ):
            self._root_dropped.set()
            self._root_dropped = trio.Event()
        self._server, self._client, self._credentials = server, client, credentials

    @property
    def _is_user(self) -> bool:
        """Whether the credentials belong to a user rather than a node. Connection errors give different advice to users."""
        certificate = b"" if self._credentials is None else self._credentials.certificate_pem
        return bool(certificate) and parse_peer(certificate).role is PeerRole.PERSON

    # --- accepting --------------------------------------------------------------------------------------------------
    def listen(self, address: str) -> AbstractAsyncContextManager[Listener]:
        """Listen on host:port while the context is open. Accepted connections outlive it."""
        return self._listen(address)

    @asynccontextmanager
    async def _listen(self, address: str) -> AsyncIterator[Listener]:
        host, port = _parse_address(address)
        try:
            listeners = await self._streams.listen(host, port)
        except OSError as error:
            raise DialError(f"cannot listen on {address}: {explain_os_error(error)}") from error
        try:
            async with trio.open_nursery() as nursery:
                listener = WebsocketListener(self, self._streams.local_address(listeners[0]))
                for raw_listener in listeners:
                    nursery.start_soon(listener.run, raw_listener, nursery)
                try:
                    yield listener
                finally:
                    nursery.cancel_scope.cancel()
        finally:
            # Close outside the nursery: awaiting in a canceled one raises `Cancelled`, which hides the real exception.
            for raw_listener in listeners:
                await trio.aclose_forcefully(raw_listener)

    async def accept(self, raw_stream: ByteStream) -> WebsocketTransport:
        """Perform the TLS and websocket handshakes as the server. Raise `TransportClosed` with the reason on
        failure."""
        if self._server is None:
            raise TransportClosed("this node has no certificate yet")
        address = self._streams.remote_address(raw_stream)
        stream, root_dropped = TlsStream(raw_stream, self._server, server_side=True), self._root_dropped
        try:
            await stream.do_handshake(self._handshake_queue)
        except trio.BrokenResourceError as error:
            await _send_tls_alert(stream)
            raise TransportClosed(f"{address}: TLS handshake failed: {error.__cause__ or 'connection lost'}") from error
        peer = _identify_peer(stream)
        limit = _MESSAGE_BYTES_MAX_BY_ROLE.get(peer.role, MESSAGE_BYTES_MAX)
        if peer.role is PeerRole.WORKER:
            stream.gate = self._worker_gate

        async def upgrade(nursery: trio.Nursery, control: ControlStream) -> trio_websocket.WebSocketConnection:
            request = await trio_websocket.wrap_server_stream(
                nursery, control, max_message_size=limit, receive_buffer_size=DEFAULT_RECEIVE_BYTES
            )
            if request.path != WEBSOCKET_PATH:
                await request.reject(404, body=b"this is the port of a swarm manager\n")
                raise TransportClosed(f"{address}: requested the unknown path {request.path!r}")
            return await request.accept()

        return await self._start_connection(stream, False, peer, address, limit, upgrade, root_dropped)

    # --- dialing ----------------------------------------------------------------------------------------------------
    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        """Connect to `address` and verify that the server is a manager of this cluster.

        Raise `DialError` with the cause and advice on failure.
        """
        host, port = _parse_address(address)
        context = self._anonymous if anonymous else self._client
        if context is None:
            raise DialError(f"cannot connect to {address}: this node has no certificate yet; join a cluster first")
        raw: ByteStream | None = None
        transport: WebsocketTransport | None = None
        try:
            with trio.fail_after(timeout_s):
                raw = await self._streams.connect(host, port)
                transport = await self._run_client_handshakes(raw, context, address)
            return transport
        except trio.TooSlowError:
            problem = explain_dial_timeout(timeout_s, is_connected=raw is not None)
            raise DialError(f"cannot connect to {address}: {problem}") from None
        except OSError as error:
            raise DialError(f"cannot connect to {address}: {explain_os_error(error)}") from error
        except TransportClosed as error:
            raise DialError(f"cannot connect to {address}: {error}") from error
        finally:
            if raw is not None and transport is None:
                await trio.aclose_forcefully(raw)

    async def _run_client_handshakes(
        self, raw_stream: ByteStream, context: ssl.SSLContext, address: str
    ) -> WebsocketTransport:
        stream = TlsStream(raw_stream, context)
        try:
            await stream.do_handshake()
        except trio.BrokenResourceError as error:
            await trio.aclose_forcefully(stream)
            raise TransportClosed(
                explain_tls_error(error.__cause__, is_user=self._is_user) or TLS_HANDSHAKE_LOST_MESSAGE
            ) from error
        peer = _identify_peer(stream)
        if context.verify_mode is not ssl.CERT_NONE:
            check_server_is_manager(stream.session)

        async def upgrade(nursery: trio.Nursery, control: ControlStream) -> trio_websocket.WebSocketConnection:
            return await trio_websocket.wrap_client_stream(
                nursery,
                control,  # type: ignore[arg-type]  # the library accepts any stream; its annotation names two
                address,
                WEBSOCKET_PATH,
                max_message_size=MESSAGE_BYTES_MAX,
                receive_buffer_size=DEFAULT_RECEIVE_BYTES,
            )

        return await self._start_connection(stream, True, peer, address, MESSAGE_BYTES_MAX, upgrade)

    # --- shared by both directions ----------------------------------------------------------------------------------
    async def _start_connection(
        self,
        stream: TlsStream,
        is_client: bool,
        peer: Peer,
        address: str,
        limit: int,
        upgrade: _WebsocketUpgrade,
        root_dropped: trio.Event | None = None,
    ) -> WebsocketTransport:
        args = (stream, is_client, peer, address, limit, upgrade, root_dropped)
        transport: WebsocketTransport = await self._nursery.start(self._run_connection, *args)
        return transport

    async def _run_connection(
        self,
        stream: TlsStream,
        is_client: bool,
        peer: Peer,
        address: str,
        limit: int,
        upgrade: _WebsocketUpgrade,
        root_dropped: trio.Event | None,
        *,
        task_status: trio.TaskStatus[WebsocketTransport],
    ) -> None:
        """Perform the websocket handshake, then run trio-websocket's reader task until the transport is released."""
        transport: WebsocketTransport | None = None
        failure: BaseException | None = None
        control = ControlStream(stream, is_client=is_client)
        try:
            async with trio.open_nursery() as nursery:
                # The library would wait forever for its handshake if the stream ended now, so cancel it in that case.
                control.on_end = nursery.cancel_scope.cancel
                connection = await upgrade(nursery, control)
                control.on_end = lambda: None
                transport = WebsocketTransport(
                    connection, stream, control, peer, address, limit, self._masking_keys, root_dropped
                )
                task_status.started(transport)
                await transport.released.wait()
                nursery.cancel_scope.cancel()
        # A failure inside the websocket library ends only this connection; its user sees it closed.
        except* Exception as group:
            failure = group.exceptions[0]
        finally:
            await trio.aclose_forcefully(stream)
        if transport is None:
            if isinstance(failure, TransportClosed):
                raise failure
            if isinstance(failure, trio_websocket.ConnectionRejected):
                raise TransportClosed(explain_rejected_upgrade(failure.status_code)) from failure
            is_user = self._is_user
            reason = explain_tls_error(control.error, is_user=is_user) or explain_upgrade_error(
                failure, is_user=is_user
            )
            raise TransportClosed(reason) from failure


class WebsocketListener:
    """A bound port and the handshakes in progress on it."""

    def __init__(self, net: WebsocketNet, address: str) -> None:
        self.address = address
        self.failed_handshakes = 0
        """The number of connections whose handshake failed, for example because of a port scan, a foreign certificate
        or a plain HTTP request.
        """
        self._net = net
        self._limiter = HandshakeLimiter(HANDSHAKES_MAX)
        self._ready, self._accepted = trio.open_memory_channel[WebsocketTransport](0)

    async def accept(self) -> Transport:
        """Return the next connection whose handshakes have succeeded."""
        return await self._accepted.receive()

    async def run(self, listener: trio.abc.Listener[trio.abc.Stream], nursery: trio.Nursery) -> None:
        """Accept connections until cancelled."""
        while True:
            await self._limiter.acquire()
            try:
                stream = await listener.accept()
            except OSError:
                # Out of file descriptors or memory: other connections must end first.
                self._limiter.release()
                await trio.sleep(ACCEPT_RETRY_DELAY_S)
                continue
            nursery.start_soon(self._run_handshake, stream)

    async def _run_handshake(self, stream: ByteStream) -> None:
        with self._limiter.track_handshake():
            await self._handshake_and_deliver(stream)

    async def _handshake_and_deliver(self, stream: ByteStream) -> None:
        transport: WebsocketTransport | None = None
        delivered = False
        try:
            with trio.move_on_after(HANDSHAKE_TIMEOUT_S):
                transport = await self._net.accept(stream)
            if transport is not None:
                await self._ready.send(transport)
                delivered = True
        except TransportClosed:
            pass
        finally:
            if not delivered:
                self.failed_handshakes += 1
                if transport is not None:
                    transport.released.set()
                await trio.aclose_forcefully(stream)


@asynccontextmanager
async def open_net(
    credentials: Credentials | None = None, streams: Streams | None = None
) -> AsyncIterator[WebsocketNet]:
    """Yield a `WebsocketNet`, and close all of its connections on exit."""
    async with trio.open_nursery() as nursery:
        net = WebsocketNet(nursery, streams or TcpStreams())
        if credentials is not None:
            net.set_credentials(credentials)
        try:
            yield net
        finally:
            nursery.cancel_scope.cancel()


async def _send_tls_alert(stream: TlsStream) -> None:
    """Send the TLS alert of a failed handshake, so that the peer can report the reason.

    Remaining input is drained, because closing with unread data sends a reset that could overtake the alert.
    """
    with trio.move_on_after(FAILED_HANDSHAKE_LINGER_S):
        try:
            await stream.send_alert()
            if isinstance(stream.raw, trio.abc.HalfCloseableStream):
                await stream.raw.send_eof()
            while await stream.raw.receive_some(DEFAULT_RECEIVE_BYTES):
                pass
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
    await trio.aclose_forcefully(stream)


def _identify_peer(stream: TlsStream) -> Peer:
    try:
        return identify_peer(stream.session)
    except CertificateError as error:
        raise TransportClosed(str(error)) from error


def _parse_address(address: str) -> tuple[str, int]:
    try:
        return split_address(address)
    except ValueError as error:
        raise DialError(str(error)) from None
