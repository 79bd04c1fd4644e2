"""The byte streams underneath TLS (TCP or simulated), and low-overhead I/O on them.

Every call on a trio stream attempts the operation, waits if necessary, and yields to the scheduler. `SocketIO` instead
waits first and then reads once, and writes without yielding. Each event loop iteration saved this way shortens a
committed write by about 0.05 ms.
"""

from __future__ import annotations

import os
import sys
from typing import Protocol, TypeAlias

import trio

from swarm.runtime.passes import PassGate
from swarm.wire.addresses import join_address

ByteStream: TypeAlias = trio.abc.Stream
DEFAULT_RECEIVE_BYTES = 64 * 1024
"""Default size of a read."""
RECEIVE_BYTES_MAX = 256 * 1024
"""The number of bytes to request after the previous read filled its buffer, because more data is then likely to be waiting.
"""

TCP_USER_TIMEOUT_MS = 8_000
"""The TCP user timeout: a connection is dropped when sent data stays unacknowledged for this many milliseconds. Linux
also counts data that is held back by a zero receive window, so a peer that stops reading is dropped too.

Without this timeout, TCP's exponential backoff delays recovery: after a 14 s network outage, managers needed another 12
s to reconnect.
"""


class RawIO(Protocol):
    """The operations that `TlsStream` uses to read and write encrypted bytes."""

    def send_now(self, data: bytes) -> int:
        """Send without blocking and return the number of bytes accepted. May raise `trio.BrokenResourceError`."""
        ...

    async def receive(self, gate: PassGate | None = None) -> bytes:
        """Return the next bytes, or b"" at the end of the stream. This method always yields to other tasks.

        If `gate` is given, a read from a socket first waits until the gate lets it through.
        """
        ...


class StreamIO:
    """`RawIO` for any trio stream."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream

    def send_now(self, data: bytes) -> int:
        """Return 0, because a generic stream cannot send synchronously."""
        return 0

    async def receive(self, gate: PassGate | None = None) -> bytes:
        return bytes(await self._stream.receive_some(DEFAULT_RECEIVE_BYTES))


class SocketIO:
    """A `RawIO` that reads and writes a socket's file descriptor directly. Trio has already put the socket in
    non-blocking mode.
    """

    def __init__(self, stream: trio.SocketStream) -> None:
        self._socket = stream.socket
        self._read_size = DEFAULT_RECEIVE_BYTES

    def send_now(self, data: bytes) -> int:
        try:
            return os.write(self._get_descriptor(), data)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise trio.BrokenResourceError(f"socket connection broken: {error}") from error

    async def receive(self, gate: PassGate | None = None) -> bytes:
        while True:
            await trio.lowlevel.wait_readable(self._get_descriptor())
            if gate is not None:
                await gate.wait_for_turn()
            try:
                data = os.read(self._get_descriptor(), self._read_size)
            except BlockingIOError:
                continue
            except OSError as error:
                raise trio.BrokenResourceError(f"socket connection broken: {error}") from error
            self._read_size = RECEIVE_BYTES_MAX if len(data) == self._read_size else DEFAULT_RECEIVE_BYTES
            return data

    def _get_descriptor(self) -> int:
        descriptor = self._socket.fileno()
        if descriptor < 0:
            raise trio.ClosedResourceError("this socket was already closed")
        return descriptor


def make_raw_io(stream: ByteStream) -> RawIO:
    """Return the fastest `RawIO` that supports the stream."""
    return SocketIO(stream) if isinstance(stream, trio.SocketStream) else StreamIO(stream)


class Streams(Protocol):
    """A factory for byte streams: real TCP or a simulation."""

    async def connect(self, host: str, port: int) -> ByteStream:
        """Connect to `host` and `port`. Raise `OSError` on failure."""
        ...

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        """Return listeners bound to `host` and `port`. Raise `OSError` on failure."""
        ...

    def local_address(self, listener: trio.abc.Listener[trio.abc.Stream]) -> str:
        """Return the host:port that a listener is bound to."""
        ...

    def remote_address(self, stream: ByteStream) -> str:
        """Return the host:port of a stream's peer."""
        ...


def _set_tcp_user_timeout(socket: trio.socket.SocketType) -> None:
    if sys.platform == "linux":
        socket.setsockopt(trio.socket.IPPROTO_TCP, trio.socket.TCP_USER_TIMEOUT, TCP_USER_TIMEOUT_MS)


class TcpStreams:
    """`Streams` over the operating system's TCP."""

    async def connect(self, host: str, port: int) -> ByteStream:
        """Connect to the first of the host's addresses that answers."""
        stream = await trio.open_tcp_stream(host, port)
        _set_tcp_user_timeout(stream.socket)
        return stream

    async def listen(self, host: str, port: int) -> list[trio.abc.Listener[trio.abc.Stream]]:
        """Listen on every address that `host` resolves to, or on all interfaces if the host is unspecified."""
        listeners = await trio.open_tcp_listeners(port, host=host)
        for listener in listeners:
            _set_tcp_user_timeout(listener.socket)  # accepted connections inherit it
        return list(listeners)

    def local_address(self, listener: trio.abc.Listener[trio.abc.Stream]) -> str:
        assert isinstance(listener, trio.SocketListener)
        host, port = listener.socket.getsockname()[:2]
        return join_address(host, port)

    def remote_address(self, stream: ByteStream) -> str:
        """Return the peer's host:port, or "" if the connection is already gone."""
        assert isinstance(stream, trio.SocketStream)
        try:
            host, port = stream.socket.getpeername()[:2]
        except OSError:
            return ""
        return join_address(host, port)
