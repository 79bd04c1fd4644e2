"""Mutual TLS connections between the transfer processes of a cluster. Images and volumes share one port."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeAlias, cast
from weakref import WeakKeyDictionary

import trio

from swarm.ca.certificates import CertificateError
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.http.client import HttpClientError
from swarm.http.exchange import HttpLimits
from swarm.http.server import HttpServer
from swarm.http.values import HandlerResult, HttpRequest
from swarm.transfer.channel import ConfigFrame
from swarm.wire.addresses import split_address
from swarm.wire.websocket.peer_certificates import has_dropped_root_ca, identify_peer
from swarm.wire.websocket.tls import make_client_context, make_server_context
from swarm.wire.websocket.tls_stream import TlsStream

HANDSHAKE_TIMEOUT_S = 10.0
PEER_SERVER_HTTP_LIMITS = HttpLimits(connections=1_000, idle_s=30.0)
NODE_ROLES = frozenset({PeerRole.WORKER, PeerRole.MANAGER})
CONNECTION_ERRORS = (OSError, HttpClientError, trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError)

DialPeer: TypeAlias = Callable[[str], Awaitable[trio.abc.Stream]]
"""Connects to the node at host:port and verifies that it belongs to this cluster. Raises one of `CONNECTION_ERRORS`."""


class PeerStream(TlsStream):
    """Adapts `TlsStream` to the HTTP server, which half-closes a connection after its last response."""

    async def send_eof(self) -> None:
        """Do nothing: `TlsStream` cannot half-close, and the server closes the stream shortly afterwards."""


class PeerEndpoint:
    """Opens and accepts connections to the other nodes of this cluster, and refuses nodes that were removed."""

    def __init__(self) -> None:
        self._cluster_id = ""
        self._server_context: ssl.SSLContext
        self._client_context: ssl.SSLContext
        self._configured = trio.Event()
        self._root_pem = b""
        self._removed_nodes: frozenset[str] = frozenset()
        self._connections: WeakKeyDictionary[trio.SocketStream, str] = WeakKeyDictionary()
        """Maps each connection to the peer's node ID, which is empty during the handshake."""

    def configure(self, config: ConfigFrame) -> None:
        """Apply new credentials and a new list of removed nodes, and disconnect the peers that are no longer trusted."""
        credentials = Credentials(config.certificate_pem, config.key_pem, config.root_pem)
        self._cluster_id = config.cluster_id
        self._server_context = make_server_context(credentials)
        self._client_context = make_client_context(credentials, anonymous=False)
        self._removed_nodes = frozenset(config.removed_nodes)
        is_root_dropped, self._root_pem = has_dropped_root_ca(self._root_pem, config.root_pem), config.root_pem
        for raw, node_id in [*self._connections.items()]:
            if is_root_dropped or node_id in self._removed_nodes:
                # Unlike `close`, this looks like a disconnect by the peer, which every user of the stream handles.
                with suppress(OSError):
                    raw.socket.shutdown(socket.SHUT_RDWR)
        self._configured.set()

    async def dial(self, address: str) -> trio.abc.Stream:
        """Connect to the node at host:port. See `DialPeer`."""
        raw = await trio.open_tcp_stream(*split_address(address))
        return await self._authenticate(raw, PeerStream(raw, self._client_context))

    async def serve(
        self, handler: Callable[[HttpRequest], Awaitable[HandlerResult]], listeners: Sequence[trio.SocketListener]
    ) -> None:
        """Serve HTTP to authenticated nodes until cancelled."""
        server = HttpServer(handler, PEER_SERVER_HTTP_LIMITS)

        async def handle_connection(raw: trio.SocketStream) -> None:
            stream = None
            with trio.move_on_after(HANDSHAKE_TIMEOUT_S):
                # The connection that woke this process can be accepted before the daemon's first frame arrives.
                await self._configured.wait()
                try:
                    stream = await self._authenticate(raw, PeerStream(raw, self._server_context, server_side=True))
                except (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
                    return
            if stream is None:
                await trio.aclose_forcefully(raw)
                return
            await server.serve_connection(cast("trio.abc.HalfCloseableStream", stream))

        await trio.serve_listeners(handle_connection, [*listeners])

    async def _authenticate(self, raw: trio.SocketStream, stream: PeerStream) -> PeerStream:
        """Perform the handshake. Close the stream and raise `BrokenResourceError` unless the peer is a node of this cluster."""
        is_trusted = False
        self._connections[raw] = ""
        try:
            await stream.do_handshake()
            peer = identify_peer(stream.session)
            self._connections[raw] = peer.node_id
            is_member = peer.role in NODE_ROLES and peer.cluster_id == self._cluster_id
            is_trusted = is_member and peer.node_id not in self._removed_nodes
        except CertificateError:
            pass
        finally:
            if not is_trusted:
                await trio.aclose_forcefully(stream)
        if not is_trusted:
            raise trio.BrokenResourceError("the peer is not a node of this cluster")
        return stream
