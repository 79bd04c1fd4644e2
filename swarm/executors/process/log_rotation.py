"""Maintains a process task's output while it is written: records times and limits its size.

The task appends to two plain files and does not depend on a reader. The node limits a file's size by punching a hole at
its start. That moves no bytes or offsets under the writer, so nothing gets lost, as it could between copying and
truncating. On file systems without holes, a full file is truncated to nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress

from swarm.executors.base import Stream
from swarm.executors.process.layout import Layout
from swarm.executors.process.time_marks import MARK_BYTES, MARKS_MAX, Mark, decode_marks, encode_marks, thin
from swarm.model.ids import Instant
from swarm.ports.storage import disk
from swarm.ports.storage.disk import FileFacts

OUTPUT_BYTES_MAX = 16 << 20
"""Size on disk per stream of a task. Beyond it, the older half is given back."""
OUTPUT_BYTES_KEPT = 8 << 20
HOLE_BYTES = 64 << 10
"""Holes consist of whole blocks of any file system. Parts of a block that were cleared would be read as NUL bytes."""
MARK_APART_S = 1e-6
"""The smallest difference between two times. No two marks of a stream have the same time, so all output of one time is
there when it is read."""
TURNS_BYTES_MAX = 64 << 10
"""Most new output that is searched for lines when both streams were written in turns."""
DROPPED = f"older output was dropped: the last {OUTPUT_BYTES_KEPT >> 20} to {OUTPUT_BYTES_MAX >> 20} MiB are kept"
EMPTIED = "older output is gone: a program emptied it, as >/dev/{} does; >>/dev/{} and >&{} add to it"


def tend(layout: Layout, stream: Stream, known_size: int, *, is_witnessed: bool = False) -> int:
    """Mark what was written since the output had `known_size` bytes, and limit its size. Returns the offset up to which
    it is marked."""
    size = mark(layout, stream, known_size, is_witnessed=is_witnessed)
    facts = disk.facts(layout.output(stream)) if size != known_size else None
    if facts is not None and facts.disk_bytes > OUTPUT_BYTES_MAX:
        with suppress(OSError):  # as in `mark`
            return _bound(layout, stream, size)
    return size


def mark(layout: Layout, stream: Stream, known_size: int, *, is_witnessed: bool = False) -> int:
    """Mark what was written since the output had `known_size` bytes. Returns the offset up to which it is marked.

    With `is_witnessed`, unmarked output is left to `mark_in_order`, which also records the order of both streams. If
    nothing can be written, because the disk is full or the task is being deleted, the next mark covers this output too.
    """
    facts = disk.facts(layout.output(stream))
    if facts is None or facts.size_bytes == known_size:
        return known_size
    with suppress(OSError):
        last = last_mark(layout, stream)
        if facts.size_bytes < last.offset:
            number = 1 if stream is Stream.STDOUT else 2
            _start_anew(layout, stream, EMPTIED.format(stream, stream, number))
        elif facts.size_bytes == last.offset or is_witnessed:
            return last.offset
        at = Instant(max(facts.modified_at, last.at + MARK_APART_S))
        disk.append_bytes(layout.marks(stream), encode_marks([Mark(facts.size_bytes, at)]))
        _bound_marks(layout, stream)
    return facts.size_bytes


def mark_in_order(
    layout: Layout, turns: Sequence[Stream], sizes: Mapping[Stream, FileFacts], *, is_all: bool
) -> Sequence[Stream]:
    """Mark what was written to both outputs up to `sizes`. `turns` is the order, and each turn gets a later time.
    Returns the remaining turns.

    `is_all` is False if `turns` include writes made after the sizes were read. Marking then stops at the first of
    these. Several turns of one output share its new lines, one each, and the last gets the rest.
    """
    left: Sequence[Stream] = ()
    with suppress(OSError):  # as in `mark`
        last = {stream: last_mark(layout, stream) for stream in Stream}
        at = max(mark.at for mark in last.values()) + MARK_APART_S
        at = max([at, *(found.modified_at for found in sizes.values())])
        new: dict[Stream, list[Mark]] = {stream: [] for stream in Stream}
        ends = {
            stream: _line_ends(layout.output(stream), last[stream].offset, found.size_bytes, turns.count(stream))
            for stream, found in sizes.items()
        }
        for number, stream in enumerate(turns):
            if ends.get(stream):
                new[stream].append(Mark(ends[stream].popleft(), Instant(at + number * MARK_APART_S)))
            elif not is_all:
                left = turns[number:]
                break
        for stream, marks in new.items():
            if marks:
                disk.append_bytes(layout.marks(stream), encode_marks(marks))
                _bound_marks(layout, stream)
    return left


def _line_ends(path: str, start: int, end: int, turns: int) -> deque[int]:
    """The ends of the parts that were written in that many turns. Empty when nothing was written, or the output was
    emptied."""
    found: deque[int] = deque()
    if turns > 1 and start < end <= start + TURNS_BYTES_MAX:
        data, at = disk.read_at(path, start, end - start), 0
        while len(found) < turns - 1 and (at := data.find(b"\n", at) + 1) and start + at < end:
            found.append(start + at)
    if start < end:
        found.append(end)
    return found


def last_mark(layout: Layout, stream: Stream) -> Mark:
    """The newest mark. If there is none, one at the beginning of the output."""
    facts = disk.facts(layout.marks(stream))
    whole = facts.size_bytes // MARK_BYTES * MARK_BYTES if facts is not None else 0
    found = decode_marks(disk.read_at(layout.marks(stream), whole - MARK_BYTES, MARK_BYTES)) if whole else []
    return found[-1] if found else Mark(0, Instant(0.0))


def gap_at_start(layout: Layout, stream: Stream) -> str:
    """Why an output without a hole begins later than its task; empty when it does not."""
    try:
        return disk.read_bytes(layout.gap(stream)).decode()
    except FileNotFoundError:
        return ""


def _bound(layout: Layout, stream: Stream, size: int) -> int:
    """Give the older part of a full output back to the disk. Returns the size afterwards."""
    path = layout.output(stream)
    hole_end = (size - OUTPUT_BYTES_KEPT) // HOLE_BYTES * HOLE_BYTES
    if disk.punch_hole(path, 0, hole_end):
        return size
    disk.truncate(path, 0)
    _start_anew(layout, stream, DROPPED)
    return 0


def _start_anew(layout: Layout, stream: Stream, why: str) -> None:
    disk.replace_bytes(layout.gap(stream), why.encode())
    disk.replace_bytes(layout.marks(stream), b"")


def _bound_marks(layout: Layout, stream: Stream) -> None:
    path = layout.marks(stream)
    facts = disk.facts(path)
    if facts is not None and facts.size_bytes > MARKS_MAX * MARK_BYTES:
        first = disk.first_data(layout.output(stream))
        marks = decode_marks(disk.read_bytes(path))
        middle = len(marks) // 2  # the newer half keeps the order of the two outputs
        disk.replace_bytes(path, encode_marks([*thin(marks[:middle], first), *marks[middle:]]))
