"""Encodes and decodes the files of kept output. Pure.

A file is a series of gzip members, called blocks, so `zcat` prints all of it. The lines have the format of the Kubernetes
container runtime interface, with two more tags:

    2027-01-05T11:00:28.123000Z stdout F a full line
    2027-01-05T11:00:28.124000Z stdout P a piece of a long line
    2027-01-05T11:00:28.125000Z stderr E the end of the output, which has no newline
    2027-01-05T11:00:28.126000Z stdout G the reason for a gap before the next line

The extra field of each gzip header (RFC 1952) holds the block's size, time range and line counts, and a checksum of them.
A reader skips blocks by their headers, and has one block of a file in memory at a time.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from io import BytesIO

from swarm.classes import frozen
from swarm.executors.base import LineEnd, LogLine, Stream
from swarm.executors.lines import count_line_ends
from swarm.model.ids import Instant

BLOCK_BYTES = 64 << 10
"""The size of the text at which a block is full. Larger blocks would hardly compress better."""
LINE_PREFIX_BYTES = 37
_FIELDS = struct.Struct("<IddII")
_EXTRA_BYTES = _FIELDS.size + 4
_HEADER_START = b"\x1f\x8b\x08\x04\0\0\0\0\0\x03" + struct.pack("<H2sH", _EXTRA_BYTES + 4, b"Sw", _EXTRA_BYTES)
HEADER_BYTES = len(_HEADER_START) + _EXTRA_BYTES
_TAGS = {LineEnd.NEWLINE: b"F", LineEnd.PIECE: b"P", LineEnd.NOTHING: b"E"}
_ENDINGS = {tag: ending for ending, tag in _TAGS.items()}
_GAP_TAG = b"G"
_STREAMS = {stream.encode(): stream for stream in Stream}


@frozen
class BlockHeader:
    """A block's position in its file, time range and line counts."""

    offset: int
    size_bytes: int
    first_at: Instant
    last_at: Instant
    stdout_lines: int
    stderr_lines: int

    def count_lines(self, streams: Collection[Stream]) -> int:
        return self.stdout_lines * (Stream.STDOUT in streams) + self.stderr_lines * (Stream.STDERR in streams)


def estimate_text_bytes(item: LogLine) -> int:
    """Return the approximate size of an item in a block, before compression."""
    return len(item.data) + LINE_PREFIX_BYTES * (count_line_ends(item) or 1)


def encode_block(items: Sequence[LogLine]) -> bytes:
    """Return a block with these items, of which there must be at least one."""
    text = b"".join(map(_format_item, items))
    body = zlib.compress(text, wbits=-zlib.MAX_WBITS) + struct.pack("<II", zlib.crc32(text), len(text))
    times = [item.at for item in items]
    counts = [sum(count_line_ends(item) for item in items if item.stream is stream) for stream in Stream]
    return _encode_header(_FIELDS.pack(HEADER_BYTES + len(body), min(times), max(times), *counts)) + body


def _encode_header(fields: bytes) -> bytes:
    return _HEADER_START + fields + struct.pack("<I", zlib.crc32(fields))


def parse_header(data: bytes, offset: int) -> BlockHeader:
    """Parse the `HEADER_BYTES` at `offset` of a file. Raises `ValueError` if they are not a header."""
    fields = data[len(_HEADER_START) :][: _FIELDS.size]
    if len(data) == HEADER_BYTES and data == _encode_header(fields):
        header = BlockHeader(offset, *_FIELDS.unpack(fields))
        if header.size_bytes > HEADER_BYTES:
            return header
    raise ValueError("the file is damaged")


def decompress_block(data: bytes) -> bytes:
    """Return the text of a block. Raises `ValueError` if its checksum is wrong."""
    try:
        return zlib.decompress(data, wbits=16 + zlib.MAX_WBITS)
    except zlib.error:
        raise ValueError("the file is damaged") from None


def has_only_full_lines(text: bytes) -> bool:
    """Return True if every record of a block is a complete log line. False means that some may be partial lines or gaps."""
    return b" P " not in text and b" G " not in text


def parse_items(text: bytes, *, is_joined: bool) -> Iterator[LogLine]:
    """Yield the items in a block's text. With `is_joined`, consecutive lines with the same timestamp are one item."""
    reader, gap = BytesIO(text), ""
    for line in reader:
        time, stream, tag, data = line[:-1].split(b" ", 3)
        if tag == _GAP_TAG:
            gap = data.decode(errors="replace")
            continue
        if is_joined and tag == _TAGS[LineEnd.NEWLINE]:
            prefix, parts = line[: -len(data) - 1], [data]
            while text.startswith(prefix, reader.tell()):
                parts.append(reader.readline()[len(prefix) : -1])
            data = b"\n".join(parts)
        seconds, _, fraction = time[:-1].partition(b".")
        yield LogLine(_STREAMS[stream], data, Instant(float(_parse_seconds(seconds) + fraction)), _ENDINGS[tag], gap)
        gap = ""


def _format_item(item: LogLine) -> bytes:
    # A follower resumes by comparing timestamps, so they must be read back exactly. Nine digits always suffice.
    digits = f"{item.at:.6f}"
    seconds, _, fraction = (digits if float(digits) == item.at else f"{item.at:.9f}").partition(".")
    prefix = f"{_format_seconds(seconds)}.{fraction}Z {item.stream} ".encode()
    *full, last = item.data.split(b"\n")
    lines = [b"%bG %b\n" % (prefix, item.gap.replace("\n", " ").encode(errors="replace"))] if item.gap else []
    lines += [b"%bF %b\n" % (prefix, data) for data in full]
    return b"".join(lines) + b"%b%b %b\n" % (prefix, _TAGS[item.ending], last)


@lru_cache(maxsize=256)
def _format_seconds(seconds: str) -> str:
    return datetime.fromtimestamp(int(seconds), UTC).strftime("%Y-%m-%dT%H:%M:%S")


@lru_cache(maxsize=256)
def _parse_seconds(time: bytes) -> bytes:
    """Return the Unix time of a date and time, followed by a decimal point."""
    return b"%d." % datetime.fromisoformat(time.decode()).replace(tzinfo=UTC).timestamp()
