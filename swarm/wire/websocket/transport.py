"""Implements `ports.network.net.Transport` on an established websocket.

trio-websocket performs the opening handshake, answers pings, and performs the closing handshake. Binary messages bypass
it. The library reads the connection through a `ControlStream`, which shows it the HTTP head of the handshake, then only
control frames, and finally everything once the connection is closing. A message therefore needs no extra task, queue or
event loop iteration besides those of its reader and writer.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto

import trio
import trio_websocket

from swarm.ca.identity import Peer
from swarm.ports.network.net import TransportClosed
from swarm.wire.websocket.frames import (
    POLICY_VIOLATION,
    FrameParser,
    FrameSkipper,
    FramingError,
    MaskingKeys,
    encode_frame,
)
from swarm.wire.websocket.tls import explain_tls_error
from swarm.wire.websocket.tls_stream import TlsStream

CLOSE_TIMEOUT_S = 2.0
"""Time allowed for the closing handshake, after which the connection is closed forcefully."""
HTTP_HEAD_END = b"\r\n\r\n"
HTTP_HEAD_BYTES_MAX = 64 * 1024
"""The maximum size of the HTTP header block to buffer during the handshake. A longer header block is passed unfiltered
to trio-websocket, which rejects it.
"""
SWITCHING_PROTOCOLS_PREFIX = b"HTTP/1.1 101 "
CONTROL_BACKLOG_BYTES_MAX = 64 * 1024
"""The maximum total size of the control frames that are queued for trio-websocket. This is enough for about 500 frames
of the maximum size; a normal peer sends one or two.
"""
SEND_CHECKPOINT_THRESHOLD_BYTES = 16 * 1024
"""The message size at or above which `send` yields to other tasks afterward, because sending that much data takes a
significant amount of time.
"""
ROOT_REPLACED_MESSAGE = "the cluster's root certificate was replaced"


class _ControlStreamPhase(Enum):
    """Determines which of the received bytes trio-websocket sees."""

    HANDSHAKE = auto()
    """trio-websocket sees only the HTTP headers of the opening handshake."""
    CONTROL_ONLY = auto()
    """trio-websocket sees only control frames. The transport reads the TLS stream itself."""
    PASSTHROUGH = auto()
    """trio-websocket sees all incoming data, because the handshake was rejected or the connection is closing."""
    DISCARD = auto()
    """Incoming data is discarded after a protocol violation. trio-websocket sees only the end of the stream, which is
    reported when the connection ends or the peer's close frame arrives.
    """


class ControlStream(trio.abc.Stream):
    """A wrapper around a TLS stream that hides incoming data frames from trio-websocket.

    It also records the error that ended the stream, because trio-websocket discards that error during its handshake.
    """

    def __init__(self, stream: TlsStream, *, is_client: bool) -> None:
        self.error: BaseException | None = None
        self.on_end: Callable[[], object] = lambda: None
        self.trailing_data = b""
        """The bytes that arrived together with the HTTP headers of the handshake, but belong to the first websocket frames.
        """
        self._stream = stream
        self._is_client = is_client
        self._phase = _ControlStreamPhase.HANDSHAKE
        self._http_head = b""
        self._backlog = bytearray()
        self._skipper = FrameSkipper()
        self._wakeup = trio.Event()

    @property
    def is_read_by_library(self) -> bool:
        """Whether trio-websocket is currently the reader of the TLS stream. If so, the transport must not read from the
        stream.
        """
        return self._phase in (_ControlStreamPhase.PASSTHROUGH, _ControlStreamPhase.DISCARD)

    async def read_unfiltered(self) -> bytes:
        """Return the available bytes of the TLS stream, or b"" at its end."""
        try:
            data = await self._stream.receive_some()
        except trio.BrokenResourceError as error:
            self._record_stream_end(error.__cause__)
            raise
        if not data:
            self._record_stream_end(None)
        return data

    def _record_stream_end(self, error: BaseException | None) -> None:
        self.error = self.error or error
        self.on_end()

    def queue_control_frames(self, frames: bytearray) -> None:
        """Queue complete control frames for trio-websocket. Raise `FramingError` if too many are waiting."""
        if len(self._backlog) + len(frames) > CONTROL_BACKLOG_BYTES_MAX:
            raise FramingError(POLICY_VIOLATION, "the peer is sending websocket pings faster than they can be answered")
        self._backlog += frames
        self._wakeup.set()

    def start_passthrough(self, unparsed: bytes) -> None:
        """Pass all incoming data to trio-websocket from now on, starting with `unparsed`."""
        self._backlog += unparsed
        self._phase = _ControlStreamPhase.PASSTHROUGH
        self._wakeup.set()

    def start_discarding(self, unparsed: bytes) -> None:
        """Discard `unparsed` and all later input until the peer's close frame arrives.

        Closing a socket with unread input resets the connection, and the peer might never read our close reason.
        """
        self._skipper.feed(unparsed)
        self._phase = _ControlStreamPhase.DISCARD
        self._wakeup.set()

    # --- called by trio-websocket ------------------------------------------------------------------------------------
    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return the next bytes that trio-websocket is allowed to see in the current phase of the connection."""
        if self._phase is _ControlStreamPhase.HANDSHAKE:
            return await self._receive_http_head()
        while self._phase is _ControlStreamPhase.CONTROL_ONLY and not self._backlog:
            self._wakeup = trio.Event()
            await self._wakeup.wait()
        if self._backlog:
            data = bytes(self._backlog)
            self._backlog.clear()
            return data
        while not self._skipper.close_received:
            data = await self.read_unfiltered()
            if not data or self._phase is not _ControlStreamPhase.DISCARD:
                return data
            self._skipper.feed(data)
        return b""

    async def _receive_http_head(self) -> bytes:
        data = await self.read_unfiltered()
        before = len(self._http_head)
        self._http_head += data
        end = self._http_head.find(HTTP_HEAD_END) + len(HTTP_HEAD_END)
        is_complete = end >= len(HTTP_HEAD_END)
        if not is_complete and len(self._http_head) < HTTP_HEAD_BYTES_MAX:
            return data
        if not is_complete or (self._is_client and not self._http_head.startswith(SWITCHING_PROTOCOLS_PREFIX)):
            # The head is too long, or the server rejected the upgrade. No frames follow, but a response body may.
            self._phase = _ControlStreamPhase.PASSTHROUGH
            return data
        self._phase = _ControlStreamPhase.CONTROL_ONLY
        self.trailing_data = data[end - before :]
        self._http_head = b""
        return data[: end - before]

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send data that trio-websocket has written. Each call contains only complete frames, so the data never ends up
        in the middle of one of the transport's data frames.
        """
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


class WebsocketTransport:
    """One websocket connection, as a `ports.network.net.EagerTransport` and `MeteredTransport`."""

    def __init__(
        self,
        connection: trio_websocket.WebSocketConnection,
        stream: TlsStream,
        control: ControlStream,
        peer: Peer,
        remote_address: str,
        limit: int,
        masking_keys: MaskingKeys,
        root_dropped: trio.Event | None = None,
    ) -> None:
        """Wrap an open websocket. `root_dropped` is set when the root CA that verified the peer may no longer be trusted."""
        self._root_dropped = root_dropped
        self._connection = connection
        self._stream = stream
        self._control = control
        self._peer = peer
        self._remote_address = remote_address
        self._masking_keys = masking_keys
        self._parser = FrameParser(from_client=connection.is_server, limit=limit)
        self._violation: FramingError | None = None
        self.received_bytes = 0
        self.released = trio.Event()
        """An event that is set once the connection is no longer used. Setting it ends the connection's background task."""

    @property
    def peer(self) -> Peer:
        """The identity in the peer's certificate. It never changes during a connection."""
        return self._peer

    @property
    def remote_address(self) -> str:
        """The peer's host:port, as seen from this node."""
        return self._remote_address

    async def send(self, data: bytes) -> None:
        """Send one binary message. Cancellation may leave a partial TLS record; only `aclose` is valid after that."""
        if not self.start_send(data):
            await self.finish_send()
        elif len(data) >= SEND_CHECKPOINT_THRESHOLD_BYTES:
            await trio.lowlevel.checkpoint()

    def start_send(self, data: bytes) -> bool:
        """Send as much of one binary message as the kernel accepts without blocking.

        Return True if all of it was sent. Otherwise the caller must await `finish_send`.
        """
        # No data frame may follow a close frame (RFC 6455, section 5.5.1).
        if self._connection.closed is not None:
            raise self._make_closed_error()
        key = self._masking_keys.draw() if self._connection.is_client else None
        try:
            return self._stream.begin(*encode_frame(data, key))
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise self._record_send_error(error) from error

    async def finish_send(self) -> None:
        """Wait until the kernel has accepted the rest of the message passed to `start_send`."""
        try:
            await self._stream.finish()
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise self._record_send_error(error) from error

    def _record_send_error(self, error: BaseException) -> TransportClosed:
        self._control.error = self._control.error or error.__cause__
        return self._make_closed_error()

    async def receive(self) -> bytes:
        """Return the next binary message. This yields to other tasks only if no message is buffered."""
        messages = self._parser.messages
        if self._control.trailing_data:
            self._feed_parser(self._control.trailing_data)
            self._control.trailing_data = b""
        while not messages:
            if self._control.is_read_by_library:
                await self._wait_closed_and_raise()
            try:
                data = await self._control.read_unfiltered()
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                data = b""
            self._feed_parser(data)
        if self._root_dropped is not None and self._root_dropped.is_set():
            raise TransportClosed(f"{self._remote_address}: {ROOT_REPLACED_MESSAGE}")
        return messages.popleft()

    def _feed_parser(self, data: bytes) -> None:
        """Parse received bytes and forward control frames to the library. Empty `data` means the stream has ended."""
        self.received_bytes += len(data)
        parser = self._parser
        try:
            parser.feed(data)
            if parser.control_frames:
                self._control.queue_control_frames(parser.control_frames)
                parser.control_frames.clear()
        except FramingError as error:
            self._violation = error
            self._control.start_discarding(parser.take_unparsed_bytes())
            raise TransportClosed(f"{self._remote_address}: {error}") from error
        if parser.close_received or not data:
            self._control.start_passthrough(parser.take_unparsed_bytes())

    async def _wait_closed_and_raise(self) -> None:
        """Wait until trio-websocket has noticed that the connection ended, then raise `TransportClosed` with the reason."""
        try:
            while True:
                await self._connection.get_message()
        except trio_websocket.ConnectionClosed as closed:
            raise self._make_closed_error() from closed

    def _make_closed_error(self) -> TransportClosed:
        reason, close = explain_tls_error(self._control.error), self._connection.closed
        if not reason and close is not None and close.reason:
            reason = close.reason
        if not reason:
            reason = "closed" if close is not None and close.code == 1000 else "the connection was lost"
        return TransportClosed(f"{self._remote_address}: {reason}")

    async def aclose(self) -> None:
        """Perform the closing handshake, and close the stream forcefully if that takes over `CLOSE_TIMEOUT_S`."""
        if not self._control.is_read_by_library:
            self._control.start_passthrough(self._parser.take_unparsed_bytes())
        violation = self._violation
        try:
            with trio.move_on_after(CLOSE_TIMEOUT_S):
                if violation is None:
                    await self._connection.aclose()
                else:
                    await self._connection.aclose(violation.code, str(violation))
        finally:
            self.released.set()
            await trio.aclose_forcefully(self._stream)
