"""Converts binary messages to and from a websocket's bytes (RFC 6455, section 5). Sans-IO.

Only data frames are built and parsed here. Control frames (ping, pong, close) are set aside, byte for byte, for the
library that made the handshake. The library's general code costs forty times as much per message.
"""

from __future__ import annotations

from collections import deque

from wsproto.frame_protocol import XorMaskerSimple

FIN = 0x80
RESERVED = 0x70
OPCODE = 0x0F
MASKED = 0x80
LENGTH = 0x7F
LENGTH_IN_2 = 126
LENGTH_IN_8 = 127
KEY_BYTES = 4
NO_KEY = bytes(KEY_BYTES)
"""The key that leaves every byte unchanged.

Section 5.3 wants a random key, so that no proxy can mistake a browser script's data for a request (10.3). Inside TLS
between two nodes there is no such proxy, and masking took most of the time of a 64 KiB message.
"""
SHORT_BYTES = 1024
"""Payloads up to this size are unmasked as one number.

That takes half the library's time at 300 bytes, but twice its time at 64 KiB.
"""

CONTINUATION, TEXT, BINARY, CLOSE, PONG = 0x0, 0x1, 0x2, 0x8, 0xA

PROTOCOL_ERROR = 1002
UNACCEPTABLE = 1003
POLICY = 1008
TOO_LARGE = 1009


class FramingError(Exception):
    """The peer broke the websocket protocol. `code` is the close code to send; the text says what was wrong."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


def message_head(size: int, *, from_client: bool) -> bytes:
    """The frame header of a binary message of `size` bytes in one frame. A client's is masked with `NO_KEY`."""
    mask = MASKED if from_client else 0
    if size < LENGTH_IN_2:
        head = bytes((FIN | BINARY, mask | size))
    elif size <= 0xFFFF:
        head = bytes((FIN | BINARY, mask | LENGTH_IN_2, size >> 8, size & 0xFF))
    else:
        head = bytes((FIN | BINARY, mask | LENGTH_IN_8)) + size.to_bytes(8, "big")
    return head + NO_KEY if from_client else head


def _unmasked(key: bytes, payload: bytes) -> bytes:
    """The payload with each byte combined with the key's bytes in turn (section 5.3)."""
    if key == NO_KEY:
        return payload
    size = len(payload)
    if size > SHORT_BYTES:
        return bytes(XorMaskerSimple(key).process(bytearray(payload)))
    keys = (key * (size // KEY_BYTES + 1))[:size]
    return (int.from_bytes(payload, "big") ^ int.from_bytes(keys, "big")).to_bytes(size, "big")


class Splitter:
    """Parses one direction of a websocket.

    With `from_client`, frames must be masked, otherwise they must not be (section 5.1).
    """

    def __init__(self, *, from_client: bool, limit: int) -> None:
        self.messages: deque[bytes] = deque()
        """Complete binary messages, in order. The caller removes them."""
        self.aside = bytearray()
        """Complete control frames, unchanged. The caller removes them."""
        self.closing = False
        """Whether the close frame has arrived. It ends `aside`, and no message follows it."""
        self._mask = MASKED if from_client else 0
        self._limit = limit
        self._held: list[bytes] = []
        """Bytes that were fed but not parsed yet, in pieces. They begin with a frame."""
        self._missing = 0
        """Least number of bytes that the current frame still lacks. Until they arrive, pieces are only collected."""
        self._parts: bytearray | None = None
        """A fragmented message so far, in one buffer, so that empty fragments use no memory."""

    def rest(self) -> bytes:
        """Remove and return the unparsed bytes, which begin with a frame. Feed nothing afterwards."""
        rest = b"".join(self._held)
        self._held.clear()
        return rest

    def feed(self, data: bytes) -> None:
        """Parse received bytes. Raises `FramingError` when they break the protocol, or a message exceeds the limit."""
        self._missing -= len(data)
        self._held.append(data)
        if self._missing > 0:
            return
        buffer = data if len(self._held) == 1 else b"".join(self._held)
        at = 0
        try:
            while at < len(buffer) and not self.closing:
                end = self._frame(buffer, at)
                if end == at:
                    break
                at = end
        finally:  # a refused frame stays unparsed, from its first byte
            self._held = [buffer[at:]] if at < len(buffer) else []

    def _frame(self, buffer: bytes, at: int) -> int:
        """Parse the frame at `at`. Returns where it ends, or `at` if it is incomplete."""
        had = len(buffer)
        self._missing = 0
        if had < at + 2:
            return at
        first, second = buffer[at], buffer[at + 1]
        size, body = second & LENGTH, at + 2
        if size >= LENGTH_IN_2:
            body += 2 if size == LENGTH_IN_2 else 8
            if had < body:
                return at
            size = int.from_bytes(buffer[at + 2 : body], "big")
        if second & MASKED != self._mask or first & RESERVED:
            raise FramingError(PROTOCOL_ERROR, "a websocket frame with a wrong mask or reserved bits")
        self._check(first & OPCODE, size)
        if self._mask:
            body += KEY_BYTES
        end = body + size
        if had < end:
            self._missing = end - had
            return at
        if first & OPCODE >= CLOSE:
            self.aside += buffer[at:end]
            self.closing = first & OPCODE == CLOSE
        elif self._mask:
            self._data(first, _unmasked(buffer[body - KEY_BYTES : body], buffer[body:end]))
        else:
            self._data(first, buffer[body:end])
        return end

    def _check(self, opcode: int, size: int) -> None:
        if opcode == TEXT:
            raise FramingError(UNACCEPTABLE, "a text message")
        if opcode not in (CONTINUATION, BINARY) and not (CLOSE <= opcode <= PONG and size < LENGTH_IN_2):
            raise FramingError(PROTOCOL_ERROR, f"a websocket frame of kind {opcode} and {size} bytes")
        if opcode >= CLOSE:
            return
        parts = self._parts
        if (opcode == CONTINUATION) != (parts is not None):
            raise FramingError(PROTOCOL_ERROR, "fragments of websocket messages out of order")
        if len(parts or b"") + size > self._limit:
            raise FramingError(TOO_LARGE, f"Exceeded maximum message size: {self._limit} bytes")

    def _data(self, first: int, payload: bytes) -> None:
        if first & FIN and self._parts is None:
            self.messages.append(payload)
            return
        parts = self._parts = bytearray() if self._parts is None else self._parts
        parts += payload
        if first & FIN:
            self.messages.append(bytes(parts))
            self._parts = None


class Skipper:
    """Skips the frames that follow a refused one, and notices only the peer's close frame.

    Bytes that are not frames look like frames of some length; then no close is seen, and a timeout has to end the
    connection.
    """

    def __init__(self) -> None:
        self.closed = False
        """The peer's close frame has arrived: it knows about the refusal and sends nothing more."""
        self._head = b""
        """The beginning of a frame whose length is not known yet: thirteen bytes at most."""
        self._left = 0
        """Bytes of the current frame that are still to come."""

    def feed(self, data: bytes) -> None:
        """Skip received bytes."""
        skipped = min(self._left, len(data))
        self._left -= skipped
        buffer, at = self._head + data[skipped:], 0
        while not self.closed and (size := _frame_bytes(buffer, at)):
            self.closed = buffer[at] & OPCODE == CLOSE
            self._left = max(0, at + size - len(buffer))
            at += size - self._left
        self._head = buffer[at:]


def _frame_bytes(buffer: bytes, at: int) -> int:
    """The length of the frame at `at`, header included. 0 if the header is incomplete."""
    if len(buffer) < at + 2:
        return 0
    second, body = buffer[at + 1], at + 2
    size = second & LENGTH
    if size >= LENGTH_IN_2:
        body += 2 if size == LENGTH_IN_2 else 8
        if len(buffer) < body:
            return 0
        size = int.from_bytes(buffer[at + 2 : body], "big")
    return body - at + (KEY_BYTES if second & MASKED else 0) + size
