"""An agent's connection to the manager, as thin as an honest one can be.

TLS and the websocket's frames are the product's code; the upgrade and the multiplexer's few frames are written by hand. A
link costs one task, a socket and a TLS session.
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
from swarm.wire.addresses import split_address
from swarm.wire.mux.frames import GO_AWAY, HELLO, MESSAGE_BYTES_MAX, PING, VERSION
from swarm.wire.registry import Lane
from swarm.wire.websocket.frames import FrameParser, MaskingKeys, encode_frame
from swarm.wire.websocket.net import RESOURCE
from swarm.wire.websocket.tls import load_identity
from swarm.wire.websocket.tls_stream import TlsStream

HEAD_END = b"\r\n\r\n"
MASKING_KEYS = MaskingKeys(SystemEntropy())


class LinkClosed(Exception):
    """The manager has ended the connection, or refused it."""


class Door:
    """Opens links of many nodes to one manager with one TLS context, since a new one for each costs more than its handshake."""

    def __init__(self, address: str, context: ssl.SSLContext) -> None:
        self._host, self._port = split_address(address)
        self._context = context
        self._upgrade = WSConnection(ConnectionType.CLIENT).send(Request(host=address, target=RESOURCE))

    async def link(self, credentials: Credentials, session: str) -> Link:
        """A link that has said Hello. Raises `LinkClosed` and `OSError`."""
        plain = trio.socket.socket()
        await plain.connect((self._host, self._port))
        load_identity(self._context, credentials)  # a TLS session keeps the identity that it began with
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
    """One websocket after its handshake."""

    def __init__(self, stream: TlsStream, rest: bytes) -> None:
        self._stream = stream
        self._splitter = FrameParser(from_client=False, limit=MESSAGE_BYTES_MAX)
        if rest:
            self._splitter.feed(rest)

    async def send(self, *frames: tuple[object, ...]) -> None:
        """Send frames as one message. Raises `LinkClosed`."""
        data = msgpack.packb(frames)
        try:
            await self._stream.send(b"".join(encode_frame(data, MASKING_KEYS.draw())))
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise LinkClosed(str(error)) from error

    async def receive(self) -> list[Any]:
        """The frames of the next message. Answers pings. Raises `LinkClosed` at the end."""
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
        """Hang up."""
        await trio.aclose_forcefully(self._stream)
