"""An in-memory `ports.network.net.Net` without sockets, for tests in virtual time.

Messages arrive intact, in order and immediately. A connection buffers `IN_TRANSIT_MESSAGES_MAX` messages in each direction,
so a peer that does not read applies backpressure to the sender. Each `MemoryNet` simply declares its identity, where
the real network uses certificates.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from swarm.ca.identity import ANONYMOUS, Peer, PeerRole
from swarm.ports.network.net import DialError, Listener, Transport, TransportClosed

IN_TRANSIT_MESSAGES_MAX = 16
"""The maximum number of messages in transit in one direction of a connection. Beyond that, the sender blocks."""
ACCEPT_BACKLOG_MAX = 128
"""The maximum number of connections waiting to be accepted. Beyond that, the dialer blocks."""
EPHEMERAL_PORT_BASE = 40_000
"""The first ephemeral port number. Ephemeral ports are assigned in ascending order, to outgoing connections and to
listeners on port 0.
"""


class MemoryTransport:
    """One end of an in-memory connection."""

    def __init__(
        self, peer: Peer, address: str, out: trio.MemorySendChannel[bytes], into: trio.MemoryReceiveChannel[bytes]
    ) -> None:
        self.peer = peer
        self.remote_address = address
        self._out = out
        self._into = into

    async def send(self, data: bytes) -> None:
        try:
            await self._out.send(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise TransportClosed(f"{self.remote_address}: connection closed") from None

    async def receive(self) -> bytes:
        try:
            return await self._into.receive()
        except (trio.EndOfChannel, trio.ClosedResourceError):
            raise TransportClosed(f"{self.remote_address}: connection closed") from None

    async def aclose(self) -> None:
        """Close the connection. The other side can still read the messages in transit."""
        self.cut()
        await trio.lowlevel.checkpoint()

    def cut(self) -> None:
        """Break the connection immediately, as if its cable were cut."""
        self._out.close()
        self._into.close()


class MemoryListener:
    """A listener bound to an address of the in-memory network."""

    def __init__(self, address: str, peer: Peer) -> None:
        self.address = address
        self.peer = peer
        self._ready, self._accepted = trio.open_memory_channel[Transport](ACCEPT_BACKLOG_MAX)

    async def accept(self) -> Transport:
        return await self._accepted.receive()

    async def connect(self, transport: Transport) -> None:
        """Queue a dialer's connection to be accepted."""
        await self._ready.send(transport)

    def close(self) -> None:
        """Stop accepting connections."""
        self._ready.close()
        self._accepted.close()


class MemoryNetwork:
    """The network that all nodes of a test share: bound addresses and the connections between them."""

    def __init__(self) -> None:
        self.listeners: dict[str, MemoryListener] = {}
        self.connections: list[tuple[MemoryTransport, MemoryTransport]] = []
        """The (dialer, acceptor) pair of every connection that was made, in order of creation."""
        self._next_port = EPHEMERAL_PORT_BASE

    def net(self, peer: Peer, host: str) -> MemoryNet:
        """Return the view of the network for `peer` on `host`."""
        return MemoryNet(self, peer, host)

    def allocate_port(self) -> int:
        """Return an unused port number."""
        self._next_port += 1
        return self._next_port


class MemoryNet:
    """One node's view of the network. `peer` is the node's identity, and may change."""

    def __init__(self, network: MemoryNetwork, peer: Peer, host: str) -> None:
        self.network = network
        self.peer = peer
        self.host = host

    @asynccontextmanager
    async def listen(self, address: str) -> AsyncIterator[Listener]:
        host, _, port = address.rpartition(":")
        bound = f"{host}:{self.network.allocate_port()}" if port == "0" else address
        if bound in self.network.listeners:
            raise DialError(f"cannot listen on {bound}: address already in use; choose another with --listen")
        listener = self.network.listeners[bound] = MemoryListener(bound, self.peer)
        try:
            yield listener
        finally:
            del self.network.listeners[bound]
            listener.close()

    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        """Connect to an address, applying the same checks as certificate verification would."""
        await trio.lowlevel.checkpoint()
        listener = self.network.listeners.get(address)
        if listener is None:
            raise DialError(f"cannot connect to {address}: connection refused; is swarm running there?")
        me = ANONYMOUS if anonymous else self.peer
        if not anonymous and listener.peer.cluster_id != me.cluster_id:
            raise DialError(f"cannot connect to {address}: the server's certificate belongs to a different cluster")
        if listener.peer.role is not PeerRole.MANAGER:
            raise DialError(f"cannot connect to {address}: the server's certificate is not a manager certificate")
        forth, server_inbox = trio.open_memory_channel[bytes](IN_TRANSIT_MESSAGES_MAX)
        back, client_inbox = trio.open_memory_channel[bytes](IN_TRANSIT_MESSAGES_MAX)
        client_end = MemoryTransport(listener.peer, address, forth, client_inbox)
        server_end = MemoryTransport(me, f"{self.host}:{self.network.allocate_port()}", back, server_inbox)
        self.network.connections.append((client_end, server_end))
        with trio.move_on_after(timeout_s):
            try:
                await listener.connect(server_end)
            except (trio.ClosedResourceError, trio.BrokenResourceError):
                raise DialError(f"cannot connect to {address}: the server stopped listening") from None
            return client_end
        raise DialError(f"cannot connect to {address}: no response within {timeout_s:g} s")
