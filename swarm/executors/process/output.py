"""Reads a process task's output from its log files, either line by line or in joined batches for callers that forward
large amounts.

A reader may be slower than the writer, in which case the node may discard older output before it has been read (see
`log_rotation.py`). The reader then resumes at the first complete line that remains and reports the gap.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from contextlib import suppress
from operator import attrgetter

import trio

from swarm.executors.base import LineEnd, LogLine, LogOptions, Stream
from swarm.executors.lines import split_log_lines, take_last_lines
from swarm.executors.process.layout import TaskLayout
from swarm.executors.process.log_rotation import GAP_ROTATED_MESSAGE, mark_new_output, read_gap_reason
from swarm.executors.process.time_marks import OutputTimeline, decode_marks, decode_marks_from
from swarm.model.ids import Instant
from swarm.ports.storage import disk

LINE_FRAGMENT_BYTES_MAX = 64 << 10
"""The maximum size of a returned line. Longer lines are split into pieces of this size."""
READ_CHUNK_BYTES = 64 << 10
"""The number of bytes to read at once. It must not exceed `LINE_FRAGMENT_BYTES_MAX`, so that only the first line in the
buffer can need splitting.
"""
TRUNCATED_LINE_SKIP_BYTES_MAX = 1 << 20
"""The maximum number of bytes to skip when looking for the end of a line whose beginning was discarded."""
FOLLOW_POLL_INTERVAL_S = 0.1
"""Seconds between checks for new output. The file is polled only while a reader is following it."""
ITEMS_PER_TRIO_CHECKPOINT = 64
"""The number of `LogLine` objects to return before yielding to the event loop."""


class OutputReader:
    """Reads a task's stdout or stderr incrementally. Each returned `LogLine` has a single timestamp and may hold
    several lines.
    """

    def __init__(self, layout: TaskLayout, stream: Stream, options: LogOptions, *, is_witnessed: bool) -> None:
        self._layout = layout
        self._stream = stream
        self._path = layout.get_output_path(stream)
        self._position = 0
        self._partial_line = b""
        """The bytes before `_position` that do not form a complete line yet."""
        self._skipped_bytes = 0
        """The number of bytes skipped so far in a line whose beginning was discarded, or 0 if no line is being skipped."""
        self._marked_offset = mark_new_output(layout, stream, 0, is_witnessed=is_witnessed)
        """The file offset up to which the output has timestamps. Output beyond this offset is not read yet. A line's
        timestamp therefore never changes after the line is returned, and readers can use the timestamp to resume.
        """
        self._gap = ""
        with suppress(FileNotFoundError):
            self._seek_to_start(options)

    def items(self, *, to_end: bool, is_witnessed: bool) -> Iterator[LogLine]:
        """Yield the output that is available and has not been read yet. With `to_end`, include an unterminated last line."""
        previous_offset, self._marked_offset = self._marked_offset, self._update_time_marks(is_witnessed)
        # The file shrank, so it was truncated.
        if self._marked_offset < previous_offset:
            self._reset_after_truncation(previous_offset)
        begins = self._position - len(self._partial_line)
        timeline = self._load_timeline(begins) if begins < self._marked_offset else OutputTimeline((), Instant(0.0))
        while chunk := self._read_chunk():
            yield from self._split_chunk(chunk, timeline)
        if to_end and self._partial_line:
            data, self._partial_line = self._partial_line, b""
            yield self._make_log_line(data, timeline.find_time(self._position), LineEnd.NOTHING)

    def _update_time_marks(self, has_pending_writes: bool) -> int:
        return mark_new_output(self._layout, self._stream, self._marked_offset, is_witnessed=has_pending_writes)

    def _split_chunk(self, chunk: bytes, timeline: OutputTimeline) -> Iterator[LogLine]:
        """Append `chunk` to the buffer and yield the complete lines. If the first line is too long, it is yielded in
        pieces.
        """
        data = self._partial_line + chunk
        start = self._position - len(data)
        end, done = data.rfind(b"\n") + 1, 0
        first = data.find(b"\n") if end else len(data)
        while first - done > LINE_FRAGMENT_BYTES_MAX:
            done += LINE_FRAGMENT_BYTES_MAX
            yield self._make_log_line(
                data[done - LINE_FRAGMENT_BYTES_MAX : done], timeline.find_time(start + done), LineEnd.PIECE
            )
        # Lines that share a timestamp are yielded as one item.
        while done < end:
            line_end = data.index(b"\n", done) + 1
            timestamp, reaches = timeline.find_span(start + line_end)
            last = end if reaches is None else max(line_end, data.rfind(b"\n", done, max(0, reaches - start)) + 1)
            yield self._make_log_line(data[done : last - 1], timestamp)
            done = last
        self._partial_line = data[done:]

    def _make_log_line(self, data: bytes, timestamp: Instant, ending: LineEnd = LineEnd.NEWLINE) -> LogLine:
        gap, self._gap = self._gap, ""
        return LogLine(self._stream, data, timestamp, ending, gap)

    def _read_chunk(self) -> bytes:
        """Return the next chunk, skipping any line whose beginning was discarded. Return empty bytes if nothing is
        available.
        """
        while True:
            size = min(READ_CHUNK_BYTES, self._marked_offset - self._position)
            try:
                first, chunk = disk.read_after_hole(self._path, self._position, size) if size > 0 else (0, b"")
            except FileNotFoundError:  # the task's directory was just deleted by a worker thread
                return b""
            # Log rotation punched a hole past the read position. Continue after the hole and report the gap.
            if first > self._position:
                self._position, self._partial_line, self._gap = first, b"", GAP_ROTATED_MESSAGE
                self._skipped_bytes = 1
                continue
            self._position += len(chunk)
            if not chunk or not self._skipped_bytes:
                return chunk
            end = chunk.find(b"\n") + 1
            self._skipped_bytes += end or len(chunk)
            if end or self._skipped_bytes > TRUNCATED_LINE_SKIP_BYTES_MAX:
                self._skipped_bytes = 0
                if chunk[end:]:
                    return chunk[end:]

    def _reset_after_truncation(self, marked_bytes: int) -> None:
        """Restart from the beginning, because the file was truncated after `marked_bytes` bytes had been timestamped."""
        if self._position < marked_bytes or self._partial_line:
            self._gap = read_gap_reason(self._layout, self._stream)
        self._position, self._partial_line, self._skipped_bytes = 0, b"", 0

    # --- start position ---------------------------------------------------------------------------------------------
    def _seek_to_start(self, options: LogOptions) -> None:
        """Skip ahead in the log file, past output that `options` exclude. Skip only as far as can be determined without
        reading the whole file.
        """
        if options.since is not None:
            self._position = self._find_line_start(self._load_timeline().find_offset_before(options.since), 1)
        if options.tail is not None:
            self._position = max(self._position, self._find_line_start(self._marked_offset, options.tail + 1))
        if not self._position:
            self._gap = read_gap_reason(self._layout, self._stream)

    def _find_line_start(self, end: int, newlines: int) -> int:
        """Search backward from offset `end` for `newlines` newline characters, and return the offset just after the
        last one found. Return 0 if there are not that many.
        """
        while end > 0:
            start = max(0, end - READ_CHUNK_BYTES)
            first, chunk = disk.read_after_hole(self._path, start, end - start)
            if first >= end:
                return 0  # `_read_chunk` will detect the hole
            count = chunk.count(b"\n")
            if count >= newlines:
                offset = len(chunk)
                for _ in range(newlines):
                    offset = chunk.rfind(b"\n", 0, offset)
                return start + offset + 1
            newlines -= count
            end = start
        return 0

    def _load_timeline(self, start_offset: int | None = None) -> OutputTimeline:
        """Return the timeline of the output from `start_offset` onward, or of all output if `start_offset` is None."""
        facts = disk.stat_file(self._path)
        try:
            data = disk.read_bytes(self._layout.get_marks_path(self._stream))
        except FileNotFoundError:
            data = b""
        marks = decode_marks(data) if start_offset is None else decode_marks_from(data, start_offset)
        return OutputTimeline(marks, facts.modified_at if facts is not None else Instant(0.0))


class ProcessOutput:
    """An async iterator over the lines of a task's output that `options` select. When following, it stops once the task
    has exited and all output has been read.

    The iterator holds no resources that must be closed, so a reader may stop at any line.
    """

    def __init__(
        self,
        layout: TaskLayout,
        options: LogOptions,
        has_ended: Callable[[], bool],
        sees_more: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the iterator. The callback `sees_more` timestamps the task's writes so far, in the order in which they
        occurred. It returns True if some writes are still pending and will be timestamped later.
        """
        self._flush_and_check_pending = sees_more
        self._has_pending_writes = sees_more()
        self._readers = [
            OutputReader(layout, stream, options, is_witnessed=self._has_pending_writes)
            for stream in Stream
            if stream in options.streams
        ]
        self._options = options
        self._has_ended = has_ended
        self._ended = has_ended()
        self._items = self._read_existing_output()
        self._items_returned = 0

    def __aiter__(self) -> ProcessOutput:
        return self

    async def __anext__(self) -> LogLine:
        while True:
            item = next(self._items, None)
            if item is not None:
                self._items_returned += 1
                if self._items_returned % ITEMS_PER_TRIO_CHECKPOINT == 1:
                    await trio.lowlevel.checkpoint()
                return item
            if not self._options.follow or self._ended:
                await trio.lowlevel.checkpoint()
                raise StopAsyncIteration
            # Check for the exit before reading, so that the last read includes the task's final output.
            self._ended = self._has_ended()
            self._has_pending_writes = self._flush_and_check_pending()
            self._items = self._read_new_output(to_end=self._ended)
            if not self._ended:
                await trio.sleep(FOLLOW_POLL_INTERVAL_S)

    def _read_existing_output(self) -> Iterator[LogLine]:
        """Yield the output that exists when reading starts."""
        options = self._options
        items = self._merge_streams(to_end=self._ended or not options.follow)
        if options.since is not None:
            since = options.since
            items = (item for item in items if item.at >= since)
        if options.tail is not None:
            items = iter(take_last_lines(items, max(0, options.tail)))
        yield from items if options.joined else split_log_lines(items)
        if options.joined and options.follow:
            yield LogLine(options.streams[0], b"", Instant(0.0), LineEnd.PIECE)

    def _read_new_output(self, *, to_end: bool) -> Iterator[LogLine]:
        items = self._merge_streams(to_end=to_end)
        return items if self._options.joined else split_log_lines(items)

    def _merge_streams(self, *, to_end: bool) -> Iterator[LogLine]:
        streams = [reader.items(to_end=to_end, is_witnessed=self._has_pending_writes) for reader in self._readers]
        return heapq.merge(*streams, key=attrgetter("at"))
