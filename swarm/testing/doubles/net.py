"""A network in memory: `ports.network.net.Net` without sockets, for tests in virtual time.

Messages arrive whole, in order and at once. A connection holds `QUEUE_MESSAGES` of them in each direction, so that a
peer that does not read slows its sender down. A `MemoryNet` states its peer's identity, where the real network has
certificates.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from swarm.ca.identity import ANONYMOUS, Peer, PeerRole
from swarm.ports.network.net import DialError, Listener, Transport, TransportClosed

QUEUE_MESSAGES = 16
"""Messages in transit in one direction of a connection. Beyond that, the sender waits."""
BACKLOG = 128
"""Connections that wait to be accepted. Beyond that, the dialler waits."""
FIRST_PORT = 40_000
"""Ports for diallers, and in place of port 0, count up from here."""


class MemoryTransport:
    """One end of a connection."""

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
            raise TransportClosed(f"{self.remote_address}: closed") from None

    async def receive(self) -> bytes:
        try:
            return await self._into.receive()
        except (trio.EndOfChannel, trio.ClosedResourceError):
            raise TransportClosed(f"{self.remote_address}: closed") from None

    async def aclose(self) -> None:
        """End the connection. The other side can still read messages in transit."""
        self.cut()
        await trio.lowlevel.checkpoint()

    def cut(self) -> None:
        """End the connection from outside at once, like a broken cable."""
        self._out.close()
        self._into.close()


class MemoryListener:
    """A bound address."""

    def __init__(self, address: str, peer: Peer) -> None:
        self.address = address
        self.peer = peer
        self._ready, self._accepted = trio.open_memory_channel[Transport](BACKLOG)

    async def accept(self) -> Transport:
        return await self._accepted.receive()

    async def connect(self, transport: Transport) -> None:
        """Add a dialler's connection."""
        await self._ready.send(transport)

    def close(self) -> None:
        """Accept no more connections."""
        self._ready.close()
        self._accepted.close()


class MemoryNetwork:
    """The network that all nodes of a test share: bound addresses and the connections between them."""

    def __init__(self) -> None:
        self.listeners: dict[str, MemoryListener] = {}
        self.connections: list[tuple[MemoryTransport, MemoryTransport]] = []
        """Both ends (dialler's, acceptor's) of every connection ever made, in order."""
        self._next_port = FIRST_PORT

    def net(self, peer: Peer, host: str) -> MemoryNet:
        """The network as `peer` on `host` sees it."""
        return MemoryNet(self, peer, host)

    def port(self) -> int:
        """An unused port."""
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
        bound = f"{host}:{self.network.port()}" if port == "0" else address
        if bound in self.network.listeners:
            raise DialError(f"cannot listen on {bound}: address already in use; choose another with --listen")
        listener = self.network.listeners[bound] = MemoryListener(bound, self.peer)
        try:
            yield listener
        finally:
            del self.network.listeners[bound]
            listener.close()

    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        """Connect, with the same checks that certificates would get."""
        await trio.lowlevel.checkpoint()
        listener = self.network.listeners.get(address)
        if listener is None:
            raise DialError(f"cannot connect to {address}: connection refused; is swarm running there?")
        me = ANONYMOUS if anonymous else self.peer
        if not anonymous and listener.peer.cluster_id != me.cluster_id:
            raise DialError(f"cannot connect to {address}: its certificate is not of this node's cluster")
        if listener.peer.role is not PeerRole.MANAGER:
            raise DialError(f"cannot connect to {address}: its certificate is not a manager's")
        forth, here = trio.open_memory_channel[bytes](QUEUE_MESSAGES)
        back, there = trio.open_memory_channel[bytes](QUEUE_MESSAGES)
        near = MemoryTransport(listener.peer, address, forth, there)
        far = MemoryTransport(me, f"{self.host}:{self.network.port()}", back, here)
        self.network.connections.append((near, far))
        with trio.move_on_after(timeout_s):
            try:
                await listener.connect(far)
            except (trio.ClosedResourceError, trio.BrokenResourceError):
                raise DialError(f"cannot connect to {address}: it stopped listening") from None
            return near
        raise DialError(f"cannot connect to {address}: nothing answered within {timeout_s:g} s")
