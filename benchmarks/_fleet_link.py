"""A minimal but real connection from an agent to the manager.

TLS and WebSocket framing use the production code; the HTTP upgrade and the few multiplexer frames are built by hand. A
link costs one task, one socket and one TLS session.
"""

from __future__ import annotations

import ssl
from typing import Any

import msgpack
import trio
from wsproto import ConnectionType, WSConnection
from wsproto.events import Request

from swarm.ca.credentials import Credentials
from swarm.ports.entropy import SystemEntropy
from swarm.wire.addresses import WEBSOCKET_PATH, split_address
from swarm.wire.mux.frames import GO_AWAY, HELLO, MESSAGE_BYTES_MAX, PING, VERSION
from swarm.wire.registry import Lane
from swarm.wire.websocket.frames import FrameParser, MaskingKeys, encode_frame
from swarm.wire.websocket.tls import load_identity
from swarm.wire.websocket.tls_stream import TlsStream

HEAD_END = b"\r\n\r\n"
MASKING_KEYS = MaskingKeys(SystemEntropy())


class LinkClosed(Exception):
    """Raised when the manager has closed or refused the connection."""


class LinkDialer:
    """A dialer that opens links from many nodes to one manager. The links share a TLS context, because creating one
    costs more than a handshake.
    """

    def __init__(self, address: str, context: ssl.SSLContext) -> None:
        self._host, self._port = split_address(address)
        self._context = context
        self._upgrade = WSConnection(ConnectionType.CLIENT).send(Request(host=address, target=WEBSOCKET_PATH))

    async def link(self, credentials: Credentials, session: str) -> Link:
        """Open a link, send Hello, and return the link. Raise `LinkClosed` or `OSError` on failure."""
        plain = trio.socket.socket()
        await plain.connect((self._host, self._port))
        load_identity(self._context, credentials)  # a TLS session keeps the identity that it was created with
        stream = TlsStream(trio.SocketStream(plain), self._context)
        try:
            await stream.do_handshake()
            await stream.send(self._upgrade)
            answer = b""
            while HEAD_END not in answer:
                data = await stream.receive_some()
                if not data:
                    raise LinkClosed("the connection ended in the handshake")
                answer += data
        except trio.BrokenResourceError as error:
            raise LinkClosed(str(error)) from error
        head, _, rest = answer.partition(HEAD_END)
        if b" 101 " not in head.partition(b"\r\n")[0]:
            raise LinkClosed(f"no websocket: {head.decode('latin-1')}")
        link = Link(stream, rest)
        await link.send((HELLO, VERSION, session, Lane.CONTROL.value))
        return link


class Link:
    """A WebSocket connection that has completed its handshake."""

    def __init__(self, stream: TlsStream, rest: bytes) -> None:
        self._stream = stream
        self._splitter = FrameParser(from_client=False, limit=MESSAGE_BYTES_MAX)
        if rest:
            self._splitter.feed(rest)

    async def send(self, *frames: tuple[object, ...]) -> None:
        """Send the frames as one message. Raise `LinkClosed` if the connection is closed."""
        data = msgpack.packb(frames)
        try:
            await self._stream.send(b"".join(encode_frame(data, MASKING_KEYS.draw())))
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise LinkClosed(str(error)) from error

    async def receive(self) -> list[Any]:
        """Return the frames of the next message, and answer any pings. Raise `LinkClosed` when the connection ends."""
        messages = self._splitter.messages
        while not messages:
            try:
                data = await self._stream.receive_some()
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                raise LinkClosed(str(error)) from error
            if not data:
                raise LinkClosed("the connection ended")
            self._splitter.feed(data)
        frames: list[Any] = msgpack.unpackb(messages.popleft())
        for frame in frames:
            if frame[0] == PING and not frame[2]:
                await self.send((PING, frame[1], True))
            elif frame[0] == GO_AWAY:
                raise LinkClosed(frame[1])
        return frames

    async def aclose(self) -> None:
        """Close the connection."""
        await trio.aclose_forcefully(self._stream)
