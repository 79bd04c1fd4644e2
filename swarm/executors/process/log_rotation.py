"""Maintains a process task's log files while they are being written, by recording timestamps and limiting their size.

The task appends to two plain files and does not depend on a reader. The node limits a file's size by punching a hole at
its start. This changes no bytes or offsets under the writer, so nothing is lost, as it could be with copy-and-truncate.
On file systems that do not support holes, a full file is truncated to zero length.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress

from swarm.executors.base import Stream
from swarm.executors.process.layout import TaskLayout
from swarm.executors.process.time_marks import (
    TIME_MARK_BYTES,
    TIME_MARKS_MAX,
    TimeMark,
    decode_marks,
    encode_marks,
    thin_marks,
)
from swarm.model.ids import Instant
from swarm.ports.storage import disk
from swarm.ports.storage.disk import FileUsage

OUTPUT_BYTES_MAX = 16 << 20
"""The maximum disk usage of each output stream of a task. Beyond it, the older half is discarded."""
OUTPUT_RETAINED_BYTES = 8 << 20
HOLE_ALIGNMENT_BYTES = 64 << 10
"""The alignment of the holes that are punched in a log file to free disk space. It is a multiple of any file system's
block size, because a partially cleared block would read as NUL bytes.
"""
TIMESTAMP_STEP_S = 1e-6
"""The minimum difference between two timestamps of a stream, in seconds. Timestamps are unique, so once a reader has
seen a timestamp, no more output is added with that timestamp.
"""
INTERLEAVED_SCAN_BYTES_MAX = 64 << 10
"""The maximum number of bytes of new output to scan for newlines when a task's writes to stdout and stderr were
interleaved.
"""
GAP_ROTATED_MESSAGE = (
    f"older output was dropped: only the last {OUTPUT_RETAINED_BYTES >> 20} to {OUTPUT_BYTES_MAX >> 20} MiB are kept"
)
GAP_TRUNCATED_MESSAGE = (
    "older output was lost because a program truncated the log, for example with `>/dev/{}`; "
    "to append instead, use `>>/dev/{}` or `>&{}`"
)


def maintain_log(layout: TaskLayout, stream: Stream, known_size: int, *, is_witnessed: bool = False) -> int:
    """Timestamp the output that was written beyond `known_size` bytes, and limit the file's size. Return the offset up
    to which the output has timestamps.
    """
    size = mark_new_output(layout, stream, known_size, is_witnessed=is_witnessed)
    facts = disk.stat_file(layout.get_output_path(stream)) if size != known_size else None
    if facts is not None and facts.disk_bytes > OUTPUT_BYTES_MAX:
        with suppress(OSError):  # see `mark_new_output`
            return _discard_old_output(layout, stream, size)
    return size


def mark_new_output(layout: TaskLayout, stream: Stream, known_size: int, *, is_witnessed: bool = False) -> int:
    """Timestamp the output that was written beyond `known_size` bytes. Return the offset up to which the output is marked.

    With `is_witnessed`, unmarked output is left for `mark_in_order`, which also records the order of the two streams.
    If the mark cannot be written because the disk is full or the task is being deleted, the next mark covers this
    output too.
    """
    facts = disk.stat_file(layout.get_output_path(stream))
    if facts is None or facts.size_bytes == known_size:
        return known_size
    with suppress(OSError):
        last = read_last_mark(layout, stream)
        # The file is shorter than its last mark, so the task truncated it.
        if facts.size_bytes < last.offset:
            number = 1 if stream is Stream.STDOUT else 2
            _record_truncation(layout, stream, GAP_TRUNCATED_MESSAGE.format(stream, stream, number))
        elif facts.size_bytes == last.offset or is_witnessed:
            return last.offset
        timestamp = Instant(max(facts.modified_at, last.at + TIMESTAMP_STEP_S))
        disk.append_bytes(layout.get_marks_path(stream), encode_marks([TimeMark(facts.size_bytes, timestamp)]))
        _compact_time_marks(layout, stream)
    return facts.size_bytes


def mark_in_order(
    layout: TaskLayout, turns: Sequence[Stream], sizes: Mapping[Stream, FileUsage], *, is_all: bool
) -> Sequence[Stream]:
    """Timestamp the output of stdout and stderr up to the file sizes in `sizes`, preserving the order of the writes.
    Return the writes that still have no timestamp.

    `turns` lists the stream of each write in order, and each write gets a later timestamp than the one before. `is_all`
    is False if `turns` includes writes that were made after the sizes were read; marking then stops at the first of
    those. If a stream has several writes, each is assigned one of its new lines, and the last one gets the rest.
    """
    unmarked: Sequence[Stream] = ()
    with suppress(OSError):  # see `mark_new_output`
        last = {stream: read_last_mark(layout, stream) for stream in Stream}
        timestamp = max(mark.at for mark in last.values()) + TIMESTAMP_STEP_S
        timestamp = max([timestamp, *(usage.modified_at for usage in sizes.values())])
        new: dict[Stream, list[TimeMark]] = {stream: [] for stream in Stream}
        ends = {
            stream: _find_write_end_offsets(
                layout.get_output_path(stream), last[stream].offset, usage.size_bytes, turns.count(stream)
            )
            for stream, usage in sizes.items()
        }
        for number, stream in enumerate(turns):
            if ends.get(stream):
                new[stream].append(TimeMark(ends[stream].popleft(), Instant(timestamp + number * TIMESTAMP_STEP_S)))
            elif not is_all:
                unmarked = turns[number:]
                break
        for stream, marks in new.items():
            if marks:
                disk.append_bytes(layout.get_marks_path(stream), encode_marks(marks))
                _compact_time_marks(layout, stream)
    return unmarked


def _find_write_end_offsets(path: str, start: int, end: int, write_count: int) -> deque[int]:
    """Split the byte range into at most `write_count` writes at line boundaries, and return their end offsets. The
    result is empty if nothing was written or the file was truncated.
    """
    ends: deque[int] = deque()
    if write_count > 1 and start < end <= start + INTERLEAVED_SCAN_BYTES_MAX:
        data, offset = disk.read_at(path, start, end - start), 0
        while len(ends) < write_count - 1 and (offset := data.find(b"\n", offset) + 1) and start + offset < end:
            ends.append(start + offset)
    if start < end:
        ends.append(end)
    return ends


def read_last_mark(layout: TaskLayout, stream: Stream) -> TimeMark:
    """Return the stream's newest `TimeMark`. If the stream has no marks yet, return a mark at offset 0."""
    facts = disk.stat_file(layout.get_marks_path(stream))
    aligned_size = facts.size_bytes // TIME_MARK_BYTES * TIME_MARK_BYTES if facts is not None else 0
    marks = (
        decode_marks(disk.read_at(layout.get_marks_path(stream), aligned_size - TIME_MARK_BYTES, TIME_MARK_BYTES))
        if aligned_size
        else []
    )
    return marks[-1] if marks else TimeMark(0, Instant(0.0))


def read_gap_reason(layout: TaskLayout, stream: Stream) -> str:
    """Return the reason why the beginning of a truncated log file is missing, or an empty string if nothing is missing."""
    try:
        return disk.read_bytes(layout.get_gap_path(stream)).decode().strip("\0")
    except FileNotFoundError:
        return ""


def _discard_old_output(layout: TaskLayout, stream: Stream, size: int) -> int:
    """Free the disk space of the older part of a full log file. Return the file's new size."""
    path = layout.get_output_path(stream)
    hole_end = (size - OUTPUT_RETAINED_BYTES) // HOLE_ALIGNMENT_BYTES * HOLE_ALIGNMENT_BYTES
    if disk.punch_hole(path, 0, hole_end):
        return size
    disk.truncate(path, 0)
    _record_truncation(layout, stream, GAP_ROTATED_MESSAGE)
    return 0


def _record_truncation(layout: TaskLayout, stream: Stream, reason: str) -> None:
    # Like the log itself, its marks and gap are never synced: a busy disk would block the daemon's event loop.
    disk.replace_bytes(layout.get_gap_path(stream), reason.encode(), is_durable=False)
    disk.replace_bytes(layout.get_marks_path(stream), b"", is_durable=False)


def _compact_time_marks(layout: TaskLayout, stream: Stream) -> None:
    path = layout.get_marks_path(stream)
    facts = disk.stat_file(path)
    if facts is not None and facts.size_bytes > TIME_MARKS_MAX * TIME_MARK_BYTES:
        first = disk.find_data_start(layout.get_output_path(stream))
        marks = decode_marks(disk.read_bytes(path))
        middle = len(marks) // 2  # keep the newer half intact, since it records the order of the two streams
        disk.replace_bytes(path, encode_marks([*thin_marks(marks[:middle], first), *marks[middle:]]), is_durable=False)
