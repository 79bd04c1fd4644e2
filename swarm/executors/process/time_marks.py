"""Stores when a task's output was written, as pairs (offset, time). Pure.

A task writes to a plain file, so it needs no reader, but a file has no time per line. The agent checks the file about
once a second, and whenever it is read, and notes that everything below an offset was written by a certain time. So a
line's time is exact to about a second while an agent runs. Output written while none ran gets the time of the last
write.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Sequence

from attrs import frozen

from swarm.model.ids import Instant

_MARK = struct.Struct("<Qd")
MARK_BYTES = _MARK.size
MARKS_MAX = 32_768
"""Most marks per stream (512 KiB). Beyond that, half of the older half is dropped, so older times become less
precise."""
APART_S = 0.5
"""The smallest distance in seconds between the marks that the node itself makes."""


@frozen
class Mark:
    """Everything below `offset` was written by `at`."""

    offset: int
    at: Instant


def encode_marks(marks: Sequence[Mark]) -> bytes:
    """The marks as bytes, 16 per mark."""
    return b"".join(_MARK.pack(mark.offset, mark.at) for mark in marks)


def decode_marks(data: bytes) -> list[Mark]:
    """The marks in `data`. Ignores a torn last mark, and any that goes back behind its predecessor."""
    marks: list[Mark] = []
    whole = len(data) // MARK_BYTES * MARK_BYTES
    for offset, at in _MARK.iter_unpack(data[:whole]):
        if not marks or (offset > marks[-1].offset and at >= marks[-1].at):
            marks.append(Mark(offset, Instant(at)))
    return marks


def decode_marks_from(data: bytes, offset: int) -> list[Mark]:
    """The marks that matter for output from `offset` on."""
    entries = range(len(data) // MARK_BYTES)
    first = bisect_left(entries, offset, key=lambda number: int(_MARK.unpack_from(data, number * MARK_BYTES)[0]))
    return decode_marks(data[first * MARK_BYTES :])


def thin(marks: Sequence[Mark], first_offset: int) -> list[Mark]:
    """At most half of the marks that still matter for a file that begins at `first_offset`, rounded up. The last one
    stays.

    Marks that are close together are dropped first; readers that follow the output cause them. If that is not enough,
    every second mark is dropped.
    """
    useful = [mark for mark in marks if mark.offset > first_offset]
    apart = useful[-1:]
    for mark in reversed(useful[:-1]):
        if apart[-1].at - mark.at >= APART_S:
            apart.append(mark)
    apart.reverse()
    return apart if len(apart) <= len(useful) // 2 else apart[len(apart) % 2 ^ 1 :: 2]


class Timeline:
    """The time of any offset in one output, from its marks and the time of the file's last write."""

    def __init__(self, marks: Sequence[Mark], written_at: Instant) -> None:
        self._marks = marks
        self._offsets = [mark.offset for mark in marks]
        self._written_at = max(written_at, marks[-1].at) if marks else written_at

    def at(self, end: int) -> Instant:
        """The time by which the byte before offset `end` was written."""
        return self.span(end)[0]

    def span(self, end: int) -> tuple[Instant, int | None]:
        """The same time, and the offset up to which it applies; None means to the end."""
        index = bisect_left(self._offsets, end)
        return (self._marks[index].at, self._offsets[index]) if index < len(self._marks) else (self._written_at, None)

    def before(self, at: Instant) -> int:
        """The offset up to which everything was written before `at`."""
        return max((mark.offset for mark in self._marks if mark.at < at), default=0)
