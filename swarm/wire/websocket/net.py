"""The real network: binary websocket messages over mutual TLS, as a `ports.network.net.Net`.

A connection is handed out only after its TLS and websocket handshakes, with the peer that its certificate names. Each
connection has its own task in the net's nursery, so that a failure inside the websocket library affects only the user
of that connection. Byte streams come from `Streams`, so that a simulation can run this code on its own streams.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TypeAlias

import trio
import trio_websocket

from swarm.ca.certificates import CertificateError, peer_of
from swarm.ca.credentials import Credentials
from swarm.ca.identity import Peer, PeerRole
from swarm.ports.network.net import DialError, Listener, Transport, TransportClosed
from swarm.runtime.passes import PassGate, PassQueue
from swarm.wire.addresses import split_address
from swarm.wire.mux.frames import ANONYMOUS_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX, NODE_MESSAGE_BYTES_MAX
from swarm.wire.websocket.error_messages import handshake_reason, os_reason
from swarm.wire.websocket.handshake_limiter import Doorway
from swarm.wire.websocket.streams import RECEIVE_BYTES, ByteStream, Streams, TcpStreams
from swarm.wire.websocket.tls import client_context, drops_root, explain, peer_of_stream, server_context
from swarm.wire.websocket.tls_stream import TlsStream
from swarm.wire.websocket.transport import LibrarySide, WebsocketTransport

HANDSHAKE_S = 10.0
"""Seconds that a peer has for the TLS and websocket handshakes, which take 3 round trips."""
HANDSHAKES_MAX = 256
"""Most simultaneous handshakes on one port. Further connections wait in the kernel's backlog."""
LINGER_S = 1.0
"""Seconds to keep reading after a failed handshake, so that the peer gets the alert instead of a reset."""
ACCEPT_RETRY_S = 0.1
"""Seconds to wait after a failed accept."""
RESOURCE = "/swarm/1"
_READ_BYTES_MAX = {
    PeerRole.ANONYMOUS: ANONYMOUS_MESSAGE_BYTES_MAX,
    PeerRole.WORKER: NODE_MESSAGE_BYTES_MAX,
    PeerRole.PERSON: NODE_MESSAGE_BYTES_MAX,
}
"""Largest message that is accepted from a dialling peer, where it is lower than for a manager."""


_Upgrade: TypeAlias = Callable[[trio.Nursery, LibrarySide], Awaitable[trio_websocket.WebSocketConnection]]


class WebsocketNet:
    """`ports.network.net.Net` over TCP, TLS 1.3 and websockets. Created by `open_net`."""

    def __init__(self, nursery: trio.Nursery, streams: Streams) -> None:
        self._nursery = nursery
        self._streams = streams
        self._credentials: Credentials | None = None
        self._server: ssl.SSLContext | None = None
        self._client: ssl.SSLContext | None = None
        self._anonymous = client_context(None, anonymous=True)
        self._line = PassQueue()
        """For the handshakes of accepted connections. When thousands of nodes connect at once, the first are soon done."""
        self._gate = PassGate()
        """For what workers send. Managers' messages do not wait."""
        self._distrusted = trio.Event()
        """Set, and then replaced, when a root is no longer trusted. Each accepted connection has the one of its handshake."""

    @property
    def credentials(self) -> Credentials | None:
        """The credentials of new connections."""
        return self._credentials

    def set_credentials(self, credentials: Credentials | None) -> None:
        """Use these credentials, and trust their roots, for new connections.

        Existing connections are not affected, unless a root is dropped: then no accepted one delivers another message.

        With credentials that lack a certificate (of a machine that knows the root and is about to join), only anonymous
        dialling works.
        """
        proven = credentials is not None and bool(credentials.certificate_pem)
        server = server_context(credentials) if credentials is not None and proven else None
        client = client_context(credentials, anonymous=False) if proven else None
        self._anonymous = client_context(credentials, anonymous=True)
        before = self._credentials
        if (
            before is not None
            and credentials is not None
            and proven
            and drops_root(before.root_pem, credentials.root_pem)
        ):
            self._distrusted.set()
            self._distrusted = trio.Event()
        self._server, self._client, self._credentials = server, client, credentials

    @property
    def _is_user(self) -> bool:
        """Whether the credentials are a user's login, whose failures need other advice than those of a node."""
        certificate = b"" if self._credentials is None else self._credentials.certificate_pem
        return bool(certificate) and peer_of(certificate).role is PeerRole.PERSON

    # --- accepting --------------------------------------------------------------------------------------------------
    def listen(self, address: str) -> AbstractAsyncContextManager[Listener]:
        """Listen on host:port while the context is open. Accepted connections outlive it."""
        return self._listen(address)

    @asynccontextmanager
    async def _listen(self, address: str) -> AsyncIterator[Listener]:
        host, port = _parse(address)
        try:
            listeners = await self._streams.listen(host, port)
        except OSError as error:
            raise DialError(f"cannot listen on {address}: {os_reason(error)}") from error
        try:
            async with trio.open_nursery() as nursery:
                listener = WebsocketListener(self, self._streams.local_address(listeners[0]))
                for each in listeners:
                    nursery.start_soon(listener.run, each, nursery)
                try:
                    yield listener
                finally:
                    nursery.cancel_scope.cancel()
        finally:
            # Outside the nursery: waiting in a cancelled one raises `Cancelled`, which would hide the real exception.
            for each in listeners:
                await trio.aclose_forcefully(each)

    async def accept(self, raw: ByteStream) -> WebsocketTransport:
        """Make both handshakes on an accepted stream. Raises `TransportClosed`, which says why they failed."""
        if self._server is None:
            raise TransportClosed("this node has no certificate yet")
        address = self._streams.remote_address(raw)
        stream, distrusted = TlsStream(raw, self._server, server_side=True), self._distrusted
        try:
            await stream.do_handshake(self._line)
        except trio.BrokenResourceError as error:
            await _send_alert(stream)
            raise TransportClosed(f"{address}: TLS handshake failed: {error.__cause__ or 'connection lost'}") from error
        peer = _peer_of(stream)
        limit = _READ_BYTES_MAX.get(peer.role, MESSAGE_BYTES_MAX)
        if peer.role is PeerRole.WORKER:
            stream.gate = self._gate

        async def upgrade(nursery: trio.Nursery, side: LibrarySide) -> trio_websocket.WebSocketConnection:
            request = await trio_websocket.wrap_server_stream(
                nursery, side, max_message_size=limit, receive_buffer_size=RECEIVE_BYTES
            )
            if request.path != RESOURCE:
                await request.reject(404, body=b"this is the port of a swarm manager\n")
                raise TransportClosed(f"{address}: asked for {request.path!r}")
            return await request.accept()

        return await self._carried(stream, False, peer, address, limit, upgrade, distrusted)

    # --- dialling ---------------------------------------------------------------------------------------------------
    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        """Connect, and check that a manager of this cluster answers.

        Raises `DialError`, which says what failed and what to do.
        """
        host, port = _parse(address)
        context = self._anonymous if anonymous else self._client
        if context is None:
            raise DialError(f"cannot connect to {address}: this node has no certificate yet; join a cluster first")
        raw: ByteStream | None = None
        transport: WebsocketTransport | None = None
        try:
            with trio.fail_after(timeout_s):
                raw = await self._streams.connect(host, port)
                transport = await self._dial(raw, context, address)
            return transport
        except trio.TooSlowError:
            where = "nothing answered" if raw is None else "it accepted the connection but did not finish the handshake"
            raise DialError(f"cannot connect to {address}: {where} within {timeout_s:g} s") from None
        except OSError as error:
            raise DialError(f"cannot connect to {address}: {os_reason(error)}") from error
        except TransportClosed as error:
            raise DialError(f"cannot connect to {address}: {error}") from error
        finally:
            if raw is not None and transport is None:
                await trio.aclose_forcefully(raw)

    async def _dial(self, raw: ByteStream, context: ssl.SSLContext, address: str) -> WebsocketTransport:
        stream = TlsStream(raw, context)
        try:
            await stream.do_handshake()
        except trio.BrokenResourceError as error:
            await trio.aclose_forcefully(stream)
            raise TransportClosed(
                explain(error.__cause__, is_user=self._is_user) or "the connection broke off; is this swarm's port?"
            ) from error
        peer = _peer_of(stream)
        if context.verify_mode is not ssl.CERT_NONE and peer.role is not PeerRole.MANAGER:
            raise TransportClosed("its certificate is not a manager's; nodes connect to managers only")

        async def upgrade(nursery: trio.Nursery, side: LibrarySide) -> trio_websocket.WebSocketConnection:
            return await trio_websocket.wrap_client_stream(
                nursery,
                side,  # type: ignore[arg-type]  # the library accepts any stream; its annotation names two
                address,
                RESOURCE,
                max_message_size=MESSAGE_BYTES_MAX,
                receive_buffer_size=RECEIVE_BYTES,
            )

        return await self._carried(stream, True, peer, address, MESSAGE_BYTES_MAX, upgrade)

    # --- both -------------------------------------------------------------------------------------------------------
    async def _carried(
        self,
        stream: TlsStream,
        is_client: bool,
        peer: Peer,
        address: str,
        limit: int,
        upgrade: _Upgrade,
        distrusted: trio.Event | None = None,
    ) -> WebsocketTransport:
        args = (stream, is_client, peer, address, limit, upgrade, distrusted)
        transport: WebsocketTransport = await self._nursery.start(self._carry, *args)
        return transport

    async def _carry(
        self,
        stream: TlsStream,
        is_client: bool,
        peer: Peer,
        address: str,
        limit: int,
        upgrade: _Upgrade,
        distrusted: trio.Event | None,
        *,
        task_status: trio.TaskStatus[WebsocketTransport],
    ) -> None:
        transport: WebsocketTransport | None = None
        refused: BaseException | None = None
        side = LibrarySide(stream, is_client=is_client)
        try:
            async with trio.open_nursery() as nursery:
                side.on_end = nursery.cancel_scope.cancel
                connection = await upgrade(nursery, side)
                side.on_end = lambda: None
                transport = WebsocketTransport(connection, stream, side, peer, address, limit, distrusted)
                task_status.started(transport)
                await transport.released.wait()
                nursery.cancel_scope.cancel()
        # A failure inside the websocket library ends only this connection; its user sees it closed.
        except* Exception as group:
            refused = group.exceptions[0]
        finally:
            await trio.aclose_forcefully(stream)
        if transport is None:
            if isinstance(refused, TransportClosed):
                raise refused
            is_user = self._is_user
            why = explain(side.error, is_user=is_user) or handshake_reason(refused, is_user=is_user)
            raise TransportClosed(why) from refused


class WebsocketListener:
    """A bound port and the handshakes in progress on it."""

    def __init__(self, net: WebsocketNet, address: str) -> None:
        self.address = address
        self.failed_handshakes = 0
        """Connections that failed their handshake: port scans, foreign certificates, plain HTTP."""
        self._net = net
        self._doorway = Doorway(HANDSHAKES_MAX)
        self._ready, self._accepted = trio.open_memory_channel[WebsocketTransport](0)

    async def accept(self) -> Transport:
        """The next transport whose handshakes have succeeded."""
        return await self._accepted.receive()

    async def run(self, listener: trio.abc.Listener[trio.abc.Stream], nursery: trio.Nursery) -> None:
        """Accept connections until cancelled."""
        while True:
            await self._doorway.place()
            try:
                stream = await listener.accept()
            except OSError:
                # Out of file descriptors or memory: other connections must end first.
                self._doorway.give_back()
                await trio.sleep(ACCEPT_RETRY_S)
                continue
            nursery.start_soon(self._handshake, stream)

    async def _handshake(self, stream: ByteStream) -> None:
        with self._doorway.within():
            await self._hand_out(stream)

    async def _hand_out(self, stream: ByteStream) -> None:
        transport: WebsocketTransport | None = None
        handed_out = False
        try:
            with trio.move_on_after(HANDSHAKE_S):
                transport = await self._net.accept(stream)
            if transport is not None:
                await self._ready.send(transport)
                handed_out = True
        except TransportClosed:
            pass
        finally:
            if not handed_out:
                self.failed_handshakes += 1
                if transport is not None:
                    transport.released.set()
                await trio.aclose_forcefully(stream)


@asynccontextmanager
async def open_net(
    credentials: Credentials | None = None, streams: Streams | None = None
) -> AsyncIterator[WebsocketNet]:
    """A net whose connections live as long as this context."""
    async with trio.open_nursery() as nursery:
        net = WebsocketNet(nursery, streams or TcpStreams())
        if credentials is not None:
            net.set_credentials(credentials)
        try:
            yield net
        finally:
            nursery.cancel_scope.cancel()


async def _send_alert(stream: TlsStream) -> None:
    """Send the peer the TLS alert of a failed handshake, so that it can report the reason.

    Reads what the peer still sends, since a reset could otherwise overtake the alert.
    """
    with trio.move_on_after(LINGER_S):
        try:
            await stream.send_alert()
            if isinstance(stream.raw, trio.abc.HalfCloseableStream):
                await stream.raw.send_eof()
            while await stream.raw.receive_some(RECEIVE_BYTES):
                pass
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
    await trio.aclose_forcefully(stream)


def _peer_of(stream: TlsStream) -> Peer:
    try:
        return peer_of_stream(stream.session)
    except CertificateError as error:
        raise TransportClosed(str(error)) from error


def _parse(address: str) -> tuple[str, int]:
    try:
        return split_address(address)
    except ValueError as error:
        raise DialError(str(error)) from None
