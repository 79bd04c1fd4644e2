"""Byte streams under TLS: TCP here, a simulation elsewhere, and the fastest way to move bytes through them.

A trio stream tries, waits and yields at each call. For a socket, a `Carrier` waits first and reads once, and hands
bytes to the kernel without yielding. Each turn of the loop that this saves shortens a write by a twentieth of a
millisecond.
"""

from __future__ import annotations

import os
import sys
from typing import Protocol, TypeAlias

import trio

from swarm.runtime.passes import PassGate
from swarm.wire.addresses import join_address

ByteStream: TypeAlias = trio.abc.Stream
RECEIVE_BYTES = 64 * 1024
"""Bytes per read."""
RECEIVE_BYTES_MAX = 256 * 1024
"""Bytes per read after a full one, since more data is then on its way."""

UNACKNOWLEDGED_MS = 8_000
"""A connection ends when the other machine has not acknowledged bytes for this long. Linux counts bytes that wait for
a closed window, so a peer that stops reading is cut off as well.

TCP itself doubles the pause between its retries: after a network outage of 14 s, managers needed another 12 s to find
each other.
"""


class Carrier(Protocol):
    """How TLS moves bytes over a stream."""

    def send_now(self, data: bytes) -> int:
        """Send without waiting, and return the number of bytes accepted. Raises `trio.BrokenResourceError`."""
        ...

    async def receive(self, gate: PassGate | None = None) -> bytes:
        """The next bytes to arrive; empty at the end. Always yields to other tasks. Reads when the gate lets it through."""
        ...


class StreamCarrier:
    """Works with any stream."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream

    def send_now(self, data: bytes) -> int:
        """Accepts nothing: a stream cannot send without waiting."""
        return 0

    async def receive(self, gate: PassGate | None = None) -> bytes:
        return bytes(await self._stream.receive_some(RECEIVE_BYTES))


class SocketCarrier:
    """For a socket, which trio has made non-blocking."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._socket = stream.socket
        self._size = RECEIVE_BYTES

    def send_now(self, data: bytes) -> int:
        try:
            return os.write(self._open(), data)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise trio.BrokenResourceError(f"socket connection broken: {error}") from error

    async def receive(self, gate: PassGate | None = None) -> bytes:
        while True:
            await trio.lowlevel.wait_readable(self._open())
            if gate is not None:
                await gate.turn()
            try:
                data = os.read(self._open(), self._size)
            except BlockingIOError:
                continue
            except OSError as error:
                raise trio.BrokenResourceError(f"socket connection broken: {error}") from error
            self._size = RECEIVE_BYTES_MAX if len(data) == self._size else RECEIVE_BYTES
            return data

    def _open(self) -> int:
        descriptor = self._socket.fileno()
        if descriptor < 0:
            raise trio.ClosedResourceError("this socket was already closed")
        return descriptor


def carrier(stream: ByteStream) -> Carrier:
    """The fastest carrier for a stream."""
    return SocketCarrier(stream) if isinstance(stream, trio.SocketStream) else StreamCarrier(stream)


class Streams(Protocol):
    """The source of byte streams: TCP, or a simulation."""

    async def connect(self, host: str, port: int) -> ByteStream:
        """A stream to `host` and `port`. Raises `OSError`."""
        ...

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        """Bound listeners. Raises `OSError`."""
        ...

    def local_address(self, listener: trio.abc.Listener[trio.abc.Stream]) -> str:
        """host:port that a listener is bound to."""
        ...

    def remote_address(self, stream: ByteStream) -> str:
        """host:port of a stream's other side."""
        ...


def _end_when_unacknowledged(socket: trio.socket.SocketType) -> None:
    if sys.platform == "linux":
        socket.setsockopt(trio.socket.IPPROTO_TCP, trio.socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)


class TcpStreams:
    """The machine's TCP."""

    async def connect(self, host: str, port: int) -> ByteStream:
        """Connect to the first of the host's addresses that answers."""
        stream = await trio.open_tcp_stream(host, port)
        _end_when_unacknowledged(stream.socket)
        return stream

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        """Listen on every address of the host, or on all interfaces for an unspecified one."""
        listeners = await trio.open_tcp_listeners(port, host=host)
        for listener in listeners:
            _end_when_unacknowledged(listener.socket)  # accepted connections inherit it
        return list(listeners)

    def local_address(self, listener: trio.abc.Listener[trio.abc.Stream]) -> str:
        assert isinstance(listener, trio.SocketListener)
        host, port = listener.socket.getsockname()[:2]
        return join_address(host, port)

    def remote_address(self, stream: ByteStream) -> str:
        """host:port of the peer; empty when the connection is already gone."""
        assert isinstance(stream, trio.SocketStream)
        try:
            host, port = stream.socket.getpeername()[:2]
        except OSError:
            return ""
        return join_address(host, port)
