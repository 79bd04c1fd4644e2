"""Reads a process task's output from its files: line by line, or joined for callers that pass on large amounts.

A reader may be slower than the writer. The node may then give older output back to the disk before it was read
(`tending`). The reader continues with the first complete line that is left, and reports the gap.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from contextlib import suppress
from operator import attrgetter

import trio

from swarm.executors.base import LineEnd, LogLine, LogOptions, Stream
from swarm.executors.lines import last_lines, separate
from swarm.executors.process.layout import Layout
from swarm.executors.process.log_rotation import DROPPED, gap_at_start, mark
from swarm.executors.process.time_marks import Timeline, decode_marks, decode_marks_from
from swarm.model.ids import Instant
from swarm.ports.storage import disk

PIECE_BYTES = 64 << 10
"""A longer line is returned in pieces of this size."""
CHUNK_BYTES = 64 << 10
"""Bytes read at once. Never more than a piece, so that only the first line in the buffer can be a long one."""
LOST_LINE_BYTES_MAX = 1 << 20
"""The rest of a line whose beginning is gone is left out, unless it is too long to be a line."""
FOLLOW_POLL_S = 0.1
"""Seconds after which a follower learns of a new line. The file is polled only while someone follows."""
ITEMS_PER_BREATH = 64
"""Items after which other tasks of the event loop get a turn."""


class OutputReader:
    """Reads one stream of a task from a position on. Every item has one time, and may hold several lines."""

    def __init__(self, layout: Layout, stream: Stream, options: LogOptions, *, is_witnessed: bool) -> None:
        self._layout = layout
        self._stream = stream
        self._path = layout.output(stream)
        self._position = 0
        self._rest = b""
        """Bytes before `_position` that are not a complete line yet."""
        self._lost = 0
        """Bytes left out of a line whose beginning is gone; 0 otherwise."""
        self._marked = mark(layout, stream, 0, is_witnessed=is_witnessed)
        """Nothing beyond this offset is read. So a line keeps the time with which it was first returned, and readers
        can continue from there."""
        self._gap = ""
        with suppress(FileNotFoundError):
            self._begin(options)

    def items(self, *, to_end: bool, is_witnessed: bool) -> Iterator[LogLine]:
        """The output that is there and was not read yet. `to_end` includes a last line without a newline."""
        known, self._marked = self._marked, self._mark(is_witnessed)
        if self._marked < known:
            self._start_anew(known)
        begins = self._position - len(self._rest)
        timeline = self._timeline(begins) if begins < self._marked else Timeline((), Instant(0.0))
        while chunk := self._read():
            yield from self._take(chunk, timeline)
        if to_end and self._rest:
            data, self._rest = self._rest, b""
            yield self._item(data, timeline.at(self._position), LineEnd.NOTHING)

    def _mark(self, is_witnessed: bool) -> int:
        return mark(self._layout, self._stream, self._marked, is_witnessed=is_witnessed)

    def _take(self, chunk: bytes, timeline: Timeline) -> Iterator[LogLine]:
        """The complete lines after adding `chunk`. A long line comes first, in pieces."""
        data = self._rest + chunk
        start = self._position - len(data)
        end, done = data.rfind(b"\n") + 1, 0
        first = data.find(b"\n") if end else len(data)
        while first - done > PIECE_BYTES:
            done += PIECE_BYTES
            yield self._item(data[done - PIECE_BYTES : done], timeline.at(start + done), LineEnd.PIECE)
        while done < end:
            line_end = data.index(b"\n", done) + 1
            at, reaches = timeline.span(start + line_end)
            last = end if reaches is None else max(line_end, data.rfind(b"\n", done, max(0, reaches - start)) + 1)
            yield self._item(data[done : last - 1], at)
            done = last
        self._rest = data[done:]

    def _item(self, data: bytes, at: Instant, ending: LineEnd = LineEnd.NEWLINE) -> LogLine:
        gap, self._gap = self._gap, ""
        return LogLine(self._stream, data, at, ending, gap)

    def _read(self) -> bytes:
        """The next bytes of lines whose beginning is there. Empty when there are none now."""
        while True:
            size = min(CHUNK_BYTES, self._marked - self._position)
            try:
                first, chunk = disk.read_after_hole(self._path, self._position, size) if size > 0 else (0, b"")
            except FileNotFoundError:  # its task was deleted just now, in a thread
                return b""
            if first > self._position:
                self._position, self._rest, self._gap = first, b"", DROPPED
                self._lost = 1
                continue
            self._position += len(chunk)
            if not chunk or not self._lost:
                return chunk
            end = chunk.find(b"\n") + 1
            self._lost += end or len(chunk)
            if end or self._lost > LOST_LINE_BYTES_MAX:
                self._lost = 0
                if chunk[end:]:
                    return chunk[end:]

    def _start_anew(self, known: int) -> None:
        """Start over, because the output was emptied after `known` bytes of it had been marked."""
        if self._position < known or self._rest:
            self._gap = gap_at_start(self._layout, self._stream)
        self._position, self._rest, self._lost = 0, b"", 0

    # --- where to begin ---------------------------------------------------------------------------------------------
    def _begin(self, options: LogOptions) -> None:
        """Find the position at which to start: as late as `options` allow, as far as that is known without reading
        everything."""
        if options.since is not None:
            self._position = self._line_start(self._timeline().before(options.since), 1)
        if options.tail is not None:
            self._position = max(self._position, self._line_start(self._marked, options.tail + 1))
        if not self._position:
            self._gap = gap_at_start(self._layout, self._stream)

    def _line_start(self, end: int, newlines: int) -> int:
        """The offset after the `newlines`-th newline before `end`, counted backwards. 0 when there are fewer."""
        while end > 0:
            start = max(0, end - CHUNK_BYTES)
            first, chunk = disk.read_after_hole(self._path, start, end - start)
            if first >= end:
                return 0  # the reader finds the hole
            found = chunk.count(b"\n")
            if found >= newlines:
                at = len(chunk)
                for _ in range(newlines):
                    at = chunk.rfind(b"\n", 0, at)
                return start + at + 1
            newlines -= found
            end = start
        return 0

    def _timeline(self, begins: int | None = None) -> Timeline:
        """The times of the output from `begins` on; without `begins`, of all output."""
        facts = disk.facts(self._path)
        try:
            data = disk.read_bytes(self._layout.marks(self._stream))
        except FileNotFoundError:
            data = b""
        marks = decode_marks(data) if begins is None else decode_marks_from(data, begins)
        return Timeline(marks, facts.modified_at if facts is not None else Instant(0.0))


class Output:
    """The lines of a task's output that `options` select. Following ends once the task has ended and everything was
    read.

    The iterator holds nothing that must be closed, so a reader may stop at any line.
    """

    def __init__(
        self,
        layout: Layout,
        options: LogOptions,
        has_ended: Callable[[], bool],
        sees_more: Callable[[], bool] = lambda: False,
    ) -> None:
        """`sees_more` records the order of what was written so far, and says whether the rest will be recorded too."""
        self._sees_more = sees_more
        self._is_witnessed = sees_more()
        self._readers = [
            OutputReader(layout, stream, options, is_witnessed=self._is_witnessed)
            for stream in Stream
            if stream in options.streams
        ]
        self._options = options
        self._has_ended = has_ended
        self._ended = has_ended()
        self._items = self._present()
        self._handed_out = 0

    def __aiter__(self) -> Output:
        return self

    async def __anext__(self) -> LogLine:
        while True:
            item = next(self._items, None)
            if item is not None:
                self._handed_out += 1
                if self._handed_out % ITEMS_PER_BREATH == 1:
                    await trio.lowlevel.checkpoint()
                return item
            if not self._options.follow or self._ended:
                await trio.lowlevel.checkpoint()
                raise StopAsyncIteration
            self._ended = self._has_ended()
            self._is_witnessed = self._sees_more()
            self._items = self._new(to_end=self._ended)
            if not self._ended:
                await trio.sleep(FOLLOW_POLL_S)

    def _present(self) -> Iterator[LogLine]:
        """The output that exists when reading starts."""
        options = self._options
        items = self._merged(to_end=self._ended or not options.follow)
        if options.since is not None:
            since = options.since
            items = (item for item in items if item.at >= since)
        if options.tail is not None:
            items = iter(last_lines(items, max(0, options.tail)))
        yield from items if options.joined else separate(items)
        if options.joined and options.follow:
            yield LogLine(options.streams[0], b"", Instant(0.0), LineEnd.PIECE)

    def _new(self, *, to_end: bool) -> Iterator[LogLine]:
        items = self._merged(to_end=to_end)
        return items if self._options.joined else separate(items)

    def _merged(self, *, to_end: bool) -> Iterator[LogLine]:
        streams = [reader.items(to_end=to_end, is_witnessed=self._is_witnessed) for reader in self._readers]
        return heapq.merge(*streams, key=attrgetter("at"))
