"""Simulates byte streams, on which the real TLS and websocket code runs at level BYTES.

The two directions of a stream are the same `SimPipe`s that carry whole messages at level FRAMES, so the same faults
apply: chunks arrive late but in order, occasionally in pieces, or the connection breaks. Their content (keys, nonces,
masks) comes from OpenSSL and differs between runs. The number of chunks does not, so the schedule still depends only on
the seed.
"""

from __future__ import annotations

import errno
import os

import trio

from swarm.ports.network.net import TransportClosed
from swarm.testing.sim.net import DaemonIncarnation, SimListener, SimNetwork, SimPipe
from swarm.wire.websocket.streams import ByteStream

SPLIT_CHUNK_FRACTION = 0.05
"""The fraction of chunks that arrive in two pieces, as they may from a real kernel."""


class SimStream(trio.abc.HalfCloseableStream):
    """One end of a simulated byte stream."""

    def __init__(self, life: DaemonIncarnation, remote_address: str, out: SimPipe, into: SimPipe) -> None:
        self.remote_address = remote_address
        self._life = life
        self._out = out
        self._into = into
        self._unread = b""
        self._closed = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes. They are in transit when this returns."""
        await self._check_open()
        try:
            await self._out.put(bytes(data))
        except TransportClosed as closed:
            raise trio.BrokenResourceError(str(closed)) from closed

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Wait for bytes to arrive and return them. Return `b""` once the other side has closed the stream."""
        await self._check_open()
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
            if draw < SPLIT_CHUNK_FRACTION:
                data, self._unread = _split_at(data, max(1, int(len(data) * draw / SPLIT_CHUNK_FRACTION)))
        if max_bytes is not None and len(data) > max_bytes:
            data, rest = _split_at(data, max_bytes)
            self._unread = rest + self._unread
        return data

    async def wait_send_all_might_not_block(self) -> None:
        """Return at once; `send_all` applies the backpressure."""
        await trio.lowlevel.checkpoint()

    async def send_eof(self) -> None:
        """Close the sending direction."""
        await self._check_open()
        self._out.close()

    async def aclose(self) -> None:
        """Close both directions. The other side can still read the bytes in transit."""
        self._closed = True
        if not self._life.revoked:
            self._out.close()
            self._into.close(broken=True)
        await trio.lowlevel.checkpoint()

    async def _check_open(self) -> None:
        if self._closed:
            raise trio.ClosedResourceError("this stream was already closed")
        await self._life.check()


class SimStreamListener(trio.abc.Listener[trio.abc.Stream]):
    """A listener for simulated byte streams on a bound port."""

    def __init__(self, network: SimNetwork, bound: SimListener) -> None:
        self.bound = bound
        self._network = network

    async def accept(self) -> trio.abc.Stream:
        stream: trio.abc.Stream = await self.bound.accepted.receive()
        return stream

    async def aclose(self) -> None:
        """Stop accepting connections."""
        self._network.unbind(self.bound)
        await trio.lowlevel.checkpoint()


class SimStreams:
    """A simulated `wire.websocket.streams.Streams` for one daemon incarnation."""

    def __init__(self, network: SimNetwork, life: DaemonIncarnation) -> None:
        self._network = network
        self._life = life

    async def connect(self, host: str, port: int) -> ByteStream:
        """Open a stream to this address, which takes one round trip."""
        network, source, address = self._network, self._life.host, f"{host}:{port}"
        await self._life.check()
        await trio.sleep(2 * network.draw_latency(source, host))
        await network.wait_until_unblocked(source, host)
        listener = network.find_listener(address)
        if listener is None or host in network.refusing:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        forth, back = network.connect(self._life, listener.life)
        server_end = SimStream(listener.life, f"{source}:{network.allocate_port()}", back, forth)
        try:
            await listener.queue.send(server_end)
        except (trio.ClosedResourceError, trio.BrokenResourceError):
            raise ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)) from None
        return SimStream(self._life, address, forth, back)

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        await trio.lowlevel.checkpoint()
        bound = self._network.bind(self._life, f"{host}:{port or self._network.allocate_port()}", None)
        return [SimStreamListener(self._network, bound)]

    def local_address(self, listener: trio.abc.Listener[trio.abc.Stream]) -> str:
        assert isinstance(listener, SimStreamListener), "expected a listener created by `SimStreams.listen`"
        return listener.bound.address

    def remote_address(self, stream: ByteStream) -> str:
        assert isinstance(stream, SimStream), (
            "expected a stream created by `SimStreams.connect` or accepted by a simulated listener"
        )
        return stream.remote_address


def _split_at(data: bytes, offset: int) -> tuple[bytes, bytes]:
    return data[:offset], data[offset:]
