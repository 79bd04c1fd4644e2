"""Level BYTES: byte streams in the simulated network, under the real TLS and websocket code.

The two directions of a stream are the same `Pipe`s that carry whole messages at level FRAMES, so all faults apply
alike: chunks arrive late, in order, now and then in pieces, or the connection breaks. Their content (keys, nonces,
masks) comes from OpenSSL and differs between runs. The number of chunks does not, so the schedule still depends only on
the seed.
"""

from __future__ import annotations

import errno
import os

import trio

from swarm.ports.network.net import TransportClosed
from swarm.testing.sim.net import Life, Pipe, SimListener, SimNetwork
from swarm.wire.websocket.streams import ByteStream

TORN_SHARE = 0.05
"""Share of chunks that arrive in two pieces, as from a real kernel."""


class SimStream(trio.abc.HalfCloseableStream):
    """One end of a simulated byte stream."""

    def __init__(self, life: Life, remote_address: str, out: Pipe, into: Pipe) -> None:
        self.remote_address = remote_address
        self._life = life
        self._out = out
        self._into = into
        self._unread = b""
        self._closed = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes. They are in transit when this returns."""
        await self._alive()
        try:
            await self._out.put(bytes(data))
        except TransportClosed as closed:
            raise trio.BrokenResourceError(str(closed)) from closed

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Bytes that have arrived. Empty after the other side's end."""
        await self._alive()
        data, self._unread = self._unread, b""
        if data:
            await trio.lowlevel.checkpoint()
        else:
            try:
                data = await self._into.get()
            except TransportClosed as closed:
                if self._into.broken:
                    raise trio.BrokenResourceError(str(closed)) from closed
                return b""
            # One draw per chunk, whatever its length: signatures differ by a byte between runs, but the schedule must
            # not.
            draw = self._into.network.draw()
            if draw < TORN_SHARE:
                data, self._unread = _cut(data, max(1, int(len(data) * draw / TORN_SHARE)))
        if max_bytes is not None and len(data) > max_bytes:
            data, rest = _cut(data, max_bytes)
            self._unread = rest + self._unread
        return data

    async def wait_send_all_might_not_block(self) -> None:
        """Returns at once: `send_all` does the waiting."""
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        """End this direction."""
        await self._alive()
        self._out.end()

    async def aclose(self) -> None:
        """End both directions. The other side can still read bytes in transit."""
        self._closed = True
        if not self._life.revoked:
            self._out.end()
            self._into.end(broken=True)
        await trio.lowlevel.checkpoint()

    async def _alive(self) -> None:
        if self._closed:
            raise trio.ClosedResourceError("this stream was already closed")
        await self._life.check()


class SimStreamListener(trio.abc.Listener[trio.abc.Stream]):
    """A bound port."""

    def __init__(self, network: SimNetwork, bound: SimListener) -> None:
        self.bound = bound
        self._network = network

    async def accept(self) -> trio.abc.Stream:
        stream: trio.abc.Stream = await self.bound.accepted.receive()
        return stream

    async def aclose(self) -> None:
        """Accept no more connections."""
        self._network.unbind(self.bound)
        await trio.lowlevel.checkpoint()


class SimStreams:
    """`wire.websocket.streams.Streams` for one run of a node."""

    def __init__(self, network: SimNetwork, life: Life) -> None:
        self._network = network
        self._life = life

    async def connect(self, host: str, port: int) -> ByteStream:
        """A stream to this address, after a round trip."""
        network, source, address = self._network, self._life.host, f"{host}:{port}"
        await self._life.check()
        await trio.sleep(2 * network.latency(source, host))
        await network.open_both_ways(source, host)
        listener = network.listener_at(address)
        if listener is None or host in network.refusing:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        forth, back = network.connect(self._life, listener.life)
        far = SimStream(listener.life, f"{source}:{network.port()}", back, forth)
        try:
            await listener.queue.send(far)
        except (trio.ClosedResourceError, trio.BrokenResourceError):
            raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)) from None
        return SimStream(self._life, address, forth, back)

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        await trio.lowlevel.checkpoint()
        bound = self._network.bind(self._life, f"{host}:{port or self._network.port()}", None)
        return [SimStreamListener(self._network, bound)]

    def local_address(self, listener: trio.abc.Listener[trio.abc.Stream]) -> str:
        assert isinstance(listener, SimStreamListener), "made by `listen`"
        return listener.bound.address

    def remote_address(self, stream: ByteStream) -> str:
        assert isinstance(stream, SimStream), "made by `connect` or accepted"
        return stream.remote_address


def _cut(data: bytes, at: int) -> tuple[bytes, bytes]:
    return data[:at], data[at:]
