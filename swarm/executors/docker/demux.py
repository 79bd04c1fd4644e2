"""Parses the byte stream of the engine's log endpoint into lines. Pure.

Without a terminal, stdout and stderr are multiplexed in frames, each with an eight-byte header: `stream, 0, 0, 0,
length`. With a terminal, there is a single raw stream. Every line starts with an RFC 3339 timestamp with nanoseconds.
The engine stores a long line in pieces of 16 KiB. Each piece starts with a timestamp, and only the last one ends with a
newline.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from datetime import UTC, datetime

from attrs import define, field

from swarm.executors.base import LineEnd, LogLine, Stream
from swarm.model.ids import Instant

_FRAME_HEADER = struct.Struct(">BxxxL")
_STREAMS_BY_TYPE = {0: Stream.STDOUT, 1: Stream.STDOUT, 2: Stream.STDERR}
LINE_FRAGMENT_BYTES_MAX = 64 << 10
"""The maximum size of a returned line. Longer lines are split into pieces of this size."""
ENGINE_LINE_FRAGMENT_BYTES = 16 << 10
"""The size of the pieces in which the engine stores a long line."""
_TIMESTAMP_PATTERN = re.compile(rb"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d) ")
TIMESTAMP_BYTES_MAX = 36
"""The length of a timestamp with nine fractional digits, a UTC offset, and the trailing space."""


@define
class _PartialLine:
    """A line whose newline has not arrived yet."""

    at: Instant | None = None
    """The line's timestamp, or None until it has been fully received."""
    data: bytearray = field(factory=bytearray)
    piece: int = 0
    """The number of bytes received since the last timestamp. The engine stores a long line in 16 KiB pieces, and in the
    raw stream this count is the only way to find where each piece ends.
    """


class Demultiplexer:
    """An incremental parser that turns chunks of the log stream into complete lines, splitting long ones. `flush`
    returns whatever remains.
    """

    def __init__(self, *, tty: bool) -> None:
        self._tty = tty
        self._buffer = b""
        """The incomplete frame or raw data that cannot be parsed yet."""
        self._partial_lines: dict[Stream, _PartialLine] = {}
        self._cached_second_text = b""
        self._cached_second_time = 0.0
        """The parsed value of `_cached_second_text`, cached because most lines fall in the same second as the previous one."""
        self.pieces = 0
        """The number of engine log messages seen so far, which is the unit that the engine counts for `tail`."""

    def feed(self, chunk: bytes) -> Iterator[LogLine]:
        """Parse a chunk and yield the lines that it completes."""
        data = self._buffer + chunk
        if self._tty:
            yield from self._parse_raw_stream(data, is_end=False)
            return
        start = 0
        while len(data) - start >= _FRAME_HEADER.size:
            number, length = _FRAME_HEADER.unpack_from(data, start)
            end = start + _FRAME_HEADER.size + length
            if len(data) < end:
                break
            yield from self._parse_frame(
                _STREAMS_BY_TYPE.get(number, Stream.STDERR), data[start + _FRAME_HEADER.size : end]
            )
            start = end
        self._buffer = data[start:]

    def flush(self) -> Iterator[LogLine]:
        """Yield the remaining lines, which have no trailing newline."""
        if self._tty:
            yield from self._parse_raw_stream(self._buffer, is_end=True)
        for stream, line in self._partial_lines.items():
            if line.at is not None or line.data:
                yield LogLine(stream, bytes(line.data), line.at or Instant(0.0), LineEnd.NOTHING)
        self._partial_lines.clear()

    def _parse_frame(self, stream: Stream, payload: bytes) -> Iterator[LogLine]:
        """Parse one frame. Every frame starts with a timestamp, even in the middle of a line."""
        timestamp, start = self._parse_timestamp_at(payload, 0)
        line = self._partial_lines.get(stream)
        if line is None:
            line = self._partial_lines[stream] = _PartialLine(timestamp)
        self.pieces += 1
        while (end := payload.find(b"\n", start)) >= 0:
            line.data += payload[start:end]
            yield from self._finish_line(stream, line)
            if end + 1 == len(payload):
                del self._partial_lines[stream]
                return
            self.pieces += 1
            timestamp, start = self._parse_timestamp_at(payload, end + 1)
            line = self._partial_lines[stream] = _PartialLine(timestamp)
        line.data += payload[start:]
        yield from self._split_long_line(stream, line)

    def _parse_raw_stream(self, data: bytes, *, is_end: bool) -> Iterator[LogLine]:
        """Parse the raw stream of a container that has a terminal. Each line starts with a timestamp, and so does each
        16 KiB piece of a long line.
        """
        start = 0
        while start < len(data):
            line = self._partial_lines.setdefault(Stream.STDOUT, _PartialLine())
            if line.at is None or line.piece == ENGINE_LINE_FRAGMENT_BYTES:
                # The timestamp may be incomplete, so wait for more data.
                if len(data) - start < TIMESTAMP_BYTES_MAX and b"\n" not in data[start:] and not is_end:
                    break
                timestamp, start = self._parse_timestamp_at(data, start)
                line.at, line.piece = line.at or timestamp, 0
                self.pieces += 1
            remaining = ENGINE_LINE_FRAGMENT_BYTES - line.piece
            end = data.find(b"\n", start, start + remaining + 1)
            fragment = data[start : end if end >= 0 else start + remaining]
            line.data += fragment
            line.piece += len(fragment)
            start += len(fragment)
            if end >= 0:
                start += 1
                if line.data.endswith(b"\r"):
                    del line.data[-1:]
                yield from self._finish_line(Stream.STDOUT, line)
                del self._partial_lines[Stream.STDOUT]
            else:
                yield from self._split_long_line(Stream.STDOUT, line)
        self._buffer = data[start:]

    def _finish_line(self, stream: Stream, line: _PartialLine) -> Iterator[LogLine]:
        yield from self._split_long_line(stream, line)
        yield LogLine(stream, bytes(line.data), line.at or Instant(0.0))

    def _split_long_line(self, stream: Stream, line: _PartialLine) -> Iterator[LogLine]:
        while len(line.data) > LINE_FRAGMENT_BYTES_MAX:
            yield LogLine(stream, bytes(line.data[:LINE_FRAGMENT_BYTES_MAX]), line.at or Instant(0.0), LineEnd.PIECE)
            del line.data[:LINE_FRAGMENT_BYTES_MAX]

    def _parse_timestamp_at(self, data: bytes, start: int) -> tuple[Instant, int]:
        """Parse the timestamp at offset `start`, and return (time, offset of the text that follows). Return (0,
        `start`) if there is no timestamp.
        """
        match = _TIMESTAMP_PATTERN.match(data, start)
        if match is None:
            return Instant(0.0), start
        second, fraction = data[start : start + 19], data[start + 19 : match.end() - 2]
        try:
            if data[match.end() - 2] != ord("Z"):
                return parse_time(data[start : match.end() - 1].decode()), match.end()
            if second != self._cached_second_text:
                self._cached_second_time, self._cached_second_text = parse_time(second.decode() + "Z"), second
        except (ValueError, OverflowError):  # matches the pattern but is invalid, such as 2026-13-01
            return Instant(0.0), start
        return Instant(self._cached_second_time + float(fraction or b"0")), match.end()


def parse_time(text: str) -> Instant:
    """Convert a timestamp such as `2026-11-21T04:02:21.708285879Z`, or one with a UTC offset, to seconds since the Unix
    epoch.
    """
    seconds, dot, fraction = text.partition(".")
    if not dot:
        return Instant(datetime.fromisoformat(text).timestamp())
    digits = fraction.rstrip("Z")
    for sign in "+-":
        digits = digits.partition(sign)[0]
    zone = fraction[len(digits) :]
    parsed = datetime.fromisoformat(seconds + zone.replace("Z", "+00:00"))
    return Instant(parsed.replace(tzinfo=parsed.tzinfo or UTC).timestamp() + float(f"0.{digits}"))


def format_time(at: Instant) -> str:
    """Format a time for the Engine API, as seconds with nine fractional digits."""
    return f"{max(0.0, at):.9f}"
