"""Encodes and parses websocket data frames (RFC 6455, section 5), without any I/O.

Control frames (ping, pong, close) are validated here and then passed unchanged to trio-websocket, which answers them.
Data frames bypass that library because its general-purpose code is slower; `docs/design/wire.md` has the measurements.
No extension is ever negotiated, and only binary messages are accepted.
"""

from __future__ import annotations

from collections import deque

from wsproto.frame_protocol import XorMaskerSimple

from swarm.ports.entropy import Entropy

# Bits of the first and second header bytes (section 5.2).
FIN = 0x80
RESERVED_BITS = 0x70
OPCODE_BITS = 0x0F
MASK_BIT = 0x80
LENGTH_BITS = 0x7F
# Values of the 7-bit length that announce an extended length.
LENGTH_16_BIT = 126
LENGTH_64_BIT = 127

CONTINUATION, TEXT, BINARY, CLOSE, PONG = 0x0, 0x1, 0x2, 0x8, 0xA

# Close codes (section 7.4.1).
PROTOCOL_ERROR = 1002
UNSUPPORTED_DATA = 1003
POLICY_VIOLATION = 1008
MESSAGE_TOO_BIG = 1009

MASKING_KEY_BYTES = 4
MASKING_KEYS_PER_BATCH = 256
ZERO_MASKING_KEY = bytes(MASKING_KEY_BYTES)
"""The masking key that leaves a payload unchanged. Clients of earlier releases use it for every frame."""
INTEGER_XOR_BYTES_MAX = 1024
"""The maximum size of a payload that is masked with a single big-integer XOR. That method is twice as fast as wsproto's
masking at 300 bytes, but twice as slow at 64 KiB.
"""
MASK_CHUNK_BYTES = 64 * 1024
"""The chunk size for masking large payloads. Payloads are split into chunks because wsproto makes several passes over
the data and copies it.
"""


class FramingError(Exception):
    """The peer violated the websocket protocol. `code` is the close code to send, and the message is the reason."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class MaskingKeys:
    """Supplies a fresh, unpredictable masking key for each frame that a client sends (section 5.3)."""

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._batch = b""
        self._offset = 0

    def draw(self) -> bytes:
        """Return the next key."""
        if self._offset == len(self._batch):
            # Reading the system's entropy is a system call that releases the GIL, so it is not done for every frame.
            self._batch, self._offset = self._entropy.bytes(MASKING_KEYS_PER_BATCH * MASKING_KEY_BYTES), 0
        self._offset += MASKING_KEY_BYTES
        return self._batch[self._offset - MASKING_KEY_BYTES : self._offset]


def encode_frame(message: bytes, key: bytes | None) -> tuple[bytes, bytes]:
    """Return the header and the payload of a single frame that carries a binary message.

    A client passes a fresh masking key, and a server passes None. The two parts are returned separately so that a large
    payload is not copied just to prepend the header.
    """
    size, mask = len(message), 0 if key is None else MASK_BIT
    if size < LENGTH_16_BIT:
        header = bytes((FIN | BINARY, mask | size))
    elif size <= 0xFFFF:
        header = bytes((FIN | BINARY, mask | LENGTH_16_BIT, size >> 8, size & 0xFF))
    else:
        header = bytes((FIN | BINARY, mask | LENGTH_64_BIT)) + size.to_bytes(8, "big")
    return (header, message) if key is None else (header + key, _apply_mask(key, message))


def _apply_mask(key: bytes, payload: bytes) -> bytes:
    """XOR the payload with the repeated key. The same operation masks and unmasks (section 5.3)."""
    if key == ZERO_MASKING_KEY:
        return payload
    size = len(payload)
    if size > INTEGER_XOR_BYTES_MAX:
        masker, starts = XorMaskerSimple(key), range(0, size, MASK_CHUNK_BYTES)
        return b"".join([masker.process(bytearray(payload[start : start + MASK_CHUNK_BYTES])) for start in starts])
    keys = (key * (size // MASKING_KEY_BYTES + 1))[:size]
    return (int.from_bytes(payload, "big") ^ int.from_bytes(keys, "big")).to_bytes(size, "big")


class FrameParser:
    """Parses one direction of a websocket into binary messages and control frames.

    Frames must be masked if `from_client` is true, and unmasked otherwise (section 5.1). `limit` is the maximum size of
    a message, summed over its fragments.
    """

    def __init__(self, *, from_client: bool, limit: int) -> None:
        self.messages: deque[bytes] = deque()
        """Complete binary messages, in order. The caller removes them."""
        self.control_frames = bytearray()
        """Complete control frames, exactly as received. The caller removes them."""
        self.close_received = False
        """Whether a close frame has arrived. It is the last of `control_frames`, and nothing after it is parsed."""
        self._mask = MASK_BIT if from_client else 0
        self._limit = limit
        self._unparsed: list[bytes] = []
        """The chunks that were passed to `feed` but have not been parsed yet. The first chunk starts at a frame boundary."""
        self._missing = 0
        """A lower bound on the number of bytes that are still missing from the current frame. The buffered chunks are
        joined only once that many bytes have arrived, which keeps the cost of parsing a large frame linear.
        """
        self._fragments: bytearray | None = None
        """The fragments of the current message received so far, if any. They are collected in a single buffer, so that
        empty fragments use no memory.
        """

    def take_unparsed_bytes(self) -> bytes:
        """Remove and return the unparsed bytes, which start at a frame boundary. Do not call `feed` afterwards."""
        unparsed = b"".join(self._unparsed)
        self._unparsed.clear()
        return unparsed

    def feed(self, data: bytes) -> None:
        """Parse received bytes. Raise `FramingError` if they violate the protocol or a message exceeds the limit."""
        self._missing -= len(data)
        self._unparsed.append(data)
        if self._missing > 0:
            return
        buffer = data if len(self._unparsed) == 1 else b"".join(self._unparsed)
        offset = 0
        try:
            while offset < len(buffer) and not self.close_received:
                end = self._parse_frame(buffer, offset)
                if end == offset:
                    break
                offset = end
        finally:
            # A rejected frame stays unparsed from its first byte, so that `FrameSkipper` can find the next boundary.
            self._unparsed = [buffer[offset:]] if offset < len(buffer) else []

    def _parse_frame(self, buffer: bytes, offset: int) -> int:
        """Parse the frame at `offset`. Return the offset of its end, or `offset` itself if it is incomplete."""
        available = len(buffer)
        self._missing = 0
        if available < offset + 2:
            return offset
        first, second = buffer[offset], buffer[offset + 1]
        size, start = second & LENGTH_BITS, offset + 2
        if size >= LENGTH_16_BIT:
            width, smallest = (2, LENGTH_16_BIT) if size == LENGTH_16_BIT else (8, 0x10000)
            start += width
            if available < start:
                return offset
            size = int.from_bytes(buffer[offset + 2 : start], "big")
            # Section 5.2 requires the shortest encoding of the length, and a clear top bit.
            if size < smallest or size >> 63:
                raise FramingError(PROTOCOL_ERROR, "invalid length encoding in a websocket frame")
        if second & MASK_BIT != self._mask or first & RESERVED_BITS:
            raise FramingError(PROTOCOL_ERROR, "wrong mask bit or reserved bits in a websocket frame")
        # The header is validated before the payload arrives, so an oversized message is never buffered.
        self._validate_header(first, size)
        if self._mask:
            start += MASKING_KEY_BYTES
        end = start + size
        if available < end:
            self._missing = end - available
            return offset
        if first & OPCODE_BITS >= CLOSE:
            self.control_frames += buffer[offset:end]
            self.close_received = first & OPCODE_BITS == CLOSE
        elif self._mask:
            self._add_payload(first, _apply_mask(buffer[start - MASKING_KEY_BYTES : start], buffer[start:end]))
        else:
            self._add_payload(first, buffer[start:end])
        return end

    def _validate_header(self, first_byte: int, size: int) -> None:
        opcode = first_byte & OPCODE_BITS
        if opcode == TEXT:
            raise FramingError(UNSUPPORTED_DATA, "received a text message; only binary messages are supported")
        if CLOSE <= opcode <= PONG:
            # A control frame may arrive between the fragments of a message, and does not count toward its size.
            if size >= LENGTH_16_BIT or not first_byte & FIN:
                raise FramingError(PROTOCOL_ERROR, "websocket control frame is fragmented or exceeds 125 bytes")
            return
        if opcode not in (CONTINUATION, BINARY):
            raise FramingError(PROTOCOL_ERROR, f"unknown websocket opcode {opcode}")
        fragments = self._fragments
        if (opcode == CONTINUATION) != (fragments is not None):
            raise FramingError(PROTOCOL_ERROR, "websocket message fragments are out of order")
        if len(fragments or b"") + size > self._limit:
            raise FramingError(MESSAGE_TOO_BIG, f"Exceeded maximum message size: {self._limit} bytes")

    def _add_payload(self, first_byte: int, payload: bytes) -> None:
        if first_byte & FIN and self._fragments is None:
            self.messages.append(payload)
            return
        fragments = self._fragments = bytearray() if self._fragments is None else self._fragments
        fragments += payload
        if first_byte & FIN:
            self.messages.append(bytes(fragments))
            self._fragments = None


class FrameSkipper:
    """Discards a rejected frame and all later ones, watching only for the peer's close frame.

    Garbage is indistinguishable from frames of arbitrary length. In that case the close frame may never be seen, and
    the caller's timeout has to end the connection.
    """

    def __init__(self) -> None:
        self.close_received = False
        """Whether the peer's close frame has arrived, after which the peer sends nothing more."""
        self._header = b""
        """The first bytes of a frame header, buffered until enough has arrived to determine the frame's length."""
        self._remaining = 0
        """Bytes of the current frame that have not arrived yet."""

    def feed(self, data: bytes) -> None:
        """Discard received bytes."""
        skipped = min(self._remaining, len(data))
        self._remaining -= skipped
        buffer, offset = self._header + data[skipped:], 0
        while not self.close_received and (size := _measure_frame(buffer, offset)):
            self.close_received = buffer[offset] & OPCODE_BITS == CLOSE
            self._remaining = max(0, offset + size - len(buffer))
            offset += size - self._remaining
        self._header = buffer[offset:]


def _measure_frame(buffer: bytes, offset: int) -> int:
    """Return the length of the frame at `offset`, including its header, or 0 if the length has not fully arrived."""
    if len(buffer) < offset + 2:
        return 0
    second, start = buffer[offset + 1], offset + 2
    size = second & LENGTH_BITS
    if size >= LENGTH_16_BIT:
        start += 2 if size == LENGTH_16_BIT else 8
        if len(buffer) < start:
            return 0
        size = int.from_bytes(buffer[offset + 2 : start], "big")
    return start - offset + (MASKING_KEY_BYTES if second & MASK_BIT else 0) + size
