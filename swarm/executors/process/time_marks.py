"""Records when a task's output was written, as (offset, time) pairs called marks. Pure.

A task writes to a plain file, so it needs no reader, but a file has no per-line timestamps. The agent checks the file
about once per second and whenever it is read, and records that everything below an offset was written by a certain
time. Timestamps are therefore accurate to about a second while an agent is running. Output that was written while no
agent was running gets the time of the last write.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Sequence

from swarm.classes import frozen
from swarm.model.ids import Instant

_MARK_STRUCT = struct.Struct("<Qd")
TIME_MARK_BYTES = _MARK_STRUCT.size
TIME_MARKS_MAX = 32_768
"""The maximum number of time marks per stream (512 KiB in total). When the limit is exceeded, half of the marks in the
older half are dropped, so older timestamps become less precise.
"""
MARK_SPACING_MIN_S = 0.5
"""The minimum number of seconds between the time marks that the node writes periodically, as opposed to those that a
log reader triggers.
"""


@frozen
class TimeMark:
    """A record that all output below `offset` had been written by the time `at`."""

    offset: int
    at: Instant


def encode_marks(marks: Sequence[TimeMark]) -> bytes:
    """Encode marks as bytes, 16 per mark."""
    return b"".join(_MARK_STRUCT.pack(mark.offset, mark.at) for mark in marks)


def decode_marks(data: bytes) -> list[TimeMark]:
    """Decode the marks in `data`, ignoring a torn last mark and any mark that is out of order."""
    marks: list[TimeMark] = []
    aligned_size = len(data) // TIME_MARK_BYTES * TIME_MARK_BYTES
    for offset, timestamp in _MARK_STRUCT.iter_unpack(data[:aligned_size]):
        if not marks or (offset > marks[-1].offset and timestamp >= marks[-1].at):
            marks.append(TimeMark(offset, Instant(timestamp)))
    return marks


def decode_marks_from(data: bytes, offset: int) -> list[TimeMark]:
    """Decode only the marks that apply to output at or after `offset`."""
    entries = range(len(data) // TIME_MARK_BYTES)
    first = bisect_left(
        entries, offset, key=lambda number: int(_MARK_STRUCT.unpack_from(data, number * TIME_MARK_BYTES)[0])
    )
    return decode_marks(data[first * TIME_MARK_BYTES :])


def thin_marks(marks: Sequence[TimeMark], first_offset: int) -> list[TimeMark]:
    """Reduce the number of time marks for a log file whose data starts at `first_offset`. Of the marks that still
    apply, at most half (rounded up) are returned. The last mark is always kept.

    Closely spaced marks, which are created by readers that follow the output, are dropped first. If that is not enough,
    every second mark is dropped.
    """
    useful = [mark for mark in marks if mark.offset > first_offset]
    apart = useful[-1:]
    for mark in reversed(useful[:-1]):
        if apart[-1].at - mark.at >= MARK_SPACING_MIN_S:
            apart.append(mark)
    apart.reverse()
    return apart if len(apart) <= len(useful) // 2 else apart[len(apart) % 2 ^ 1 :: 2]


class OutputTimeline:
    """Maps offsets in one output stream to timestamps, using its marks and the time of the file's last write."""

    def __init__(self, marks: Sequence[TimeMark], written_at: Instant) -> None:
        self._marks = marks
        self._offsets = [mark.offset for mark in marks]
        self._written_at = max(written_at, marks[-1].at) if marks else written_at

    def find_time(self, end: int) -> Instant:
        """Return the time by which the byte before offset `end` had been written."""
        return self.find_span(end)[0]

    def find_span(self, end: int) -> tuple[Instant, int | None]:
        """Return the timestamp of the byte before offset `end`, and the offset up to which the output has that same
        timestamp. The offset is None if the timestamp applies to the rest of the file.
        """
        index = bisect_left(self._offsets, end)
        return (self._marks[index].at, self._offsets[index]) if index < len(self._marks) else (self._written_at, None)

    def find_offset_before(self, at: Instant) -> int:
        """Return the offset up to which all output was written before the time `at`."""
        return max((mark.offset for mark in self._marks if mark.at < at), default=0)
