"""One websocket after its handshake, as a `ports.network.net.Transport`.

The library trio-websocket makes the handshake, answers pings and closes. Binary messages bypass it: it reads the stream
through a `LibrarySide`, which gives it the head of the handshake, then only control frames, and everything once the
connection is ending. So a message costs no task, no queue and no turn of the loop beyond its reader's and its writer's.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum

import trio
import trio_websocket

from swarm.ca.identity import Peer
from swarm.ports.network.net import TransportClosed
from swarm.wire.websocket.frames import POLICY, FramingError, Skipper, Splitter, message_head
from swarm.wire.websocket.tls import explain
from swarm.wire.websocket.tls_stream import TlsStream

CLOSE_S = 2.0
"""Seconds for the closing handshake. Afterwards a peer that does not read is cut off."""
HEAD_END = b"\r\n\r\n"
HEAD_BYTES_MAX = 64 * 1024
"""A longer head is left to the library, which refuses it."""
UPGRADED = b"HTTP/1.1 101 "
ASIDE_BYTES_MAX = 64 * 1024
"""Most bytes of control frames that wait for the library.

Enough for five hundred of the longest, where an honest peer sends one or two.
"""
LONG_BYTES = 16 * 1024
"""Sending a message of this size yields to other tasks afterwards: it has taken as long as a turn may."""
ROOT_REPLACED = "the cluster's root certificate was replaced"


class _Gives(Enum):
    """What the library gets to read."""

    HEAD = "the head of the handshake, and all of it when it is a refusal"
    ASIDE = "control frames"
    ALL = "everything"
    END = "the end alone, be it the peer's close: what else comes behind a refusal means nothing"


class LibrarySide(trio.abc.Stream):
    """The stream as trio-websocket sees it.

    Remembers how the stream ended, which the library forgets during its handshake.
    """

    def __init__(self, stream: TlsStream, *, is_client: bool) -> None:
        self.error: BaseException | None = None
        self.on_end: Callable[[], object] = lambda: None
        self.unread = b""
        """Bytes that arrived behind the head."""
        self._stream = stream
        self._is_client = is_client
        self._gives = _Gives.HEAD
        self._head = b""
        self._aside = bytearray()
        self._skipper = Skipper()
        self._wake = trio.Event()

    @property
    def is_handed_back(self) -> bool:
        """Whether the library reads the stream itself again."""
        return self._gives in (_Gives.ALL, _Gives.END)

    async def read(self) -> bytes:
        """Read from the stream itself: everything that is available, empty at the end."""
        try:
            data = await self._stream.receive_some()
        except trio.BrokenResourceError as error:
            self._ended(error.__cause__)
            raise
        if not data:
            self._ended(None)
        return data

    def _ended(self, error: BaseException | None) -> None:
        self.error = self.error or error
        self.on_end()

    def pass_on(self, frames: bytearray) -> None:
        """Give the library whole control frames. Raises `FramingError` when it does not keep up with them."""
        if len(self._aside) + len(frames) > ASIDE_BYTES_MAX:
            raise FramingError(POLICY, "pings that come faster than they are answered")
        self._aside += frames
        self._wake.set()

    def hand_back(self, rest: bytes) -> None:
        """Let the library read everything from now on, starting with these bytes."""
        self._aside += rest
        self._gives = _Gives.ALL
        self._wake.set()

    def refuse(self, rest: bytes) -> None:
        """Discard what arrives from now on, starting with these bytes, until the peer has read why it is refused."""
        self._skipper.feed(rest)
        self._gives = _Gives.END
        self._wake.set()

    # --- as the library calls it -------------------------------------------------------------------------------------
    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """The bytes that the library gets to see."""
        if self._gives is _Gives.HEAD:
            return await self._receive_head()
        while self._gives is _Gives.ASIDE and not self._aside:
            self._wake = trio.Event()
            await self._wake.wait()
        if self._aside:
            data = bytes(self._aside)
            self._aside.clear()
            return data
        while not self._skipper.closed:
            data = await self.read()
            if not data or self._gives is not _Gives.END:
                return data
            self._skipper.feed(data)
        return b""

    async def _receive_head(self) -> bytes:
        data = await self.read()
        before = len(self._head)
        self._head += data
        end = self._head.find(HEAD_END) + len(HEAD_END)
        if end < len(HEAD_END) and len(self._head) < HEAD_BYTES_MAX:
            return data
        if end < len(HEAD_END) or (self._is_client and not self._head.startswith(UPGRADED)):
            self._gives = _Gives.ALL
            return data
        self._gives = _Gives.ASIDE
        self.unread = data[end - before :]
        self._head = b""
        return data[: end - before]

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send whole frames, between those of messages."""
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


class WebsocketTransport:
    """One connection, as a `ports.network.net.Transport`."""

    def __init__(
        self,
        connection: trio_websocket.WebSocketConnection,
        stream: TlsStream,
        side: LibrarySide,
        peer: Peer,
        remote_address: str,
        limit: int,
        distrusted: trio.Event | None = None,
    ) -> None:
        """`distrusted` is set once the root that verified the peer may no longer be trusted."""
        self._distrusted = distrusted
        self._connection = connection
        self._stream = stream
        self._side = side
        self._peer = peer
        self._remote_address = remote_address
        self._splitter = Splitter(from_client=connection.is_server, limit=limit)
        self._refusal: FramingError | None = None
        self.released = trio.Event()
        """Set once the connection is no longer used, which ends its task."""

    @property
    def peer(self) -> Peer:
        """The peer that the certificate names; fixed for the life of the connection."""
        return self._peer

    @property
    def remote_address(self) -> str:
        """host:port of the other side, as seen from here."""
        return self._remote_address

    async def send(self, data: bytes) -> None:
        """Send one binary message. A cancelled send may leave half a TLS record: only close afterwards."""
        if not self.begin(data):
            await self.finish()
        elif len(data) >= LONG_BYTES:
            await trio.lowlevel.checkpoint()

    def begin(self, data: bytes) -> bool:
        """Send one binary message as far as the kernel accepts it at once.

        True when that is all; otherwise call `finish`.
        """
        if self._connection.closed is not None:
            raise self._closed()
        try:
            return self._stream.begin(message_head(len(data), from_client=self._connection.is_client), data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise self._broken(error) from error

    async def finish(self) -> None:
        """Wait until the kernel has accepted the rest."""
        try:
            await self._stream.finish()
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise self._broken(error) from error

    def _broken(self, error: BaseException) -> TransportClosed:
        self._side.error = self._side.error or error.__cause__
        return self._closed()

    async def receive(self) -> bytes:
        """The next binary message. Yields to other tasks unless one has already arrived."""
        messages = self._splitter.messages
        if self._side.unread:
            self._take(self._side.unread)
            self._side.unread = b""
        while not messages:
            if self._side.is_handed_back:
                await self._end()
            try:
                data = await self._side.read()
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                data = b""
            self._take(data)
        if self._distrusted is not None and self._distrusted.is_set():
            raise TransportClosed(f"{self._remote_address}: {ROOT_REPLACED}")
        return messages.popleft()

    def _take(self, data: bytes) -> None:
        splitter = self._splitter
        try:
            splitter.feed(data)
            if splitter.aside:
                self._side.pass_on(splitter.aside)
                splitter.aside.clear()
        except FramingError as error:
            self._refusal = error
            self._side.refuse(splitter.rest())
            raise TransportClosed(f"{self._remote_address}: {error}") from error
        if splitter.closing or not data:
            self._side.hand_back(splitter.rest())

    async def _end(self) -> None:
        """Let the library read the end of the connection. Always raises `TransportClosed`, with the reason."""
        try:
            while True:
                await self._connection.get_message()
        except trio_websocket.ConnectionClosed as closed:
            raise self._closed() from closed

    def _closed(self) -> TransportClosed:
        why, reason = explain(self._side.error), self._connection.closed
        if not why and reason is not None and reason.reason:
            why = reason.reason
        if not why:
            why = "closed" if reason is not None and reason.code == 1000 else "the connection broke off"
        return TransportClosed(f"{self._remote_address}: {why}")

    async def aclose(self) -> None:
        """Close in order within `CLOSE_S`, then by force."""
        if not self._side.is_handed_back:
            self._side.hand_back(self._splitter.rest())
        refusal = self._refusal
        try:
            with trio.move_on_after(CLOSE_S):
                if refusal is None:
                    await self._connection.aclose()
                else:
                    await self._connection.aclose(refusal.code, str(refusal))
        finally:
            self.released.set()
            await trio.aclose_forcefully(self._stream)
