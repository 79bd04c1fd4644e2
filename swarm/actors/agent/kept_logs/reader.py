"""Reads the kept output of any number of tasks as one stream, in time order and with bounded memory.

A file joins the merge only when the stream reaches its first timestamp, and leaves it after its last line. Memory therefore
holds one block for each task that ran at that moment. No file stays open between two reads.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import TypeAlias

from attrs import evolve

from swarm.actors.agent.kept_logs import blocks
from swarm.executors.base import LineEnd, LogLine, LogOptions, Stream
from swarm.executors.lines import count_line_ends
from swarm.model.ids import Instant, TaskId
from swarm.plan.kept_logs import KeptFile
from swarm.ports.log_files import LogFiles

TaskItem: TypeAlias = tuple[TaskId, LogLine]
_SKIPPED_BLOCK = LogLine(Stream.STDOUT, b"", Instant(-math.inf), LineEnd.PIECE)
"""A placeholder for work that produced no output. It lets `read_batch` return regularly even if no line matches."""


class KeptOutputReader:
    """A single read of removed tasks' log files. `options.tail` applies to their combined output, and `options.follow`
    is ignored.
    """

    def __init__(self, files: LogFiles, kept: Sequence[KeptFile], options: LogOptions, until: Instant | None) -> None:
        self.problems: set[str] = set()
        """The reasons why some of the output could not be read."""
        self.missing: set[KeptFile] = set()
        """The files that no longer exist."""
        self._files = files
        self._kept = kept
        self._options = options
        self._since: float = options.since or 0.0
        self._until = math.inf if until is None else until
        self._items = self._iter_items()

    def read_batch(self) -> list[TaskItem] | None:
        """Do about one block's worth of work, and return the resulting items, or None at the end. Blocks on disk I/O."""
        batch, work_bytes = [], 0
        for id, item in self._items:
            if item is _SKIPPED_BLOCK:
                work_bytes += blocks.BLOCK_BYTES // 8  # a block that is not parsed takes much less time
            else:
                batch.append((id, item))
                work_bytes += blocks.estimate_text_bytes(item)
            if work_bytes >= blocks.BLOCK_BYTES:
                return batch
        return batch or None

    def _iter_items(self) -> Iterator[TaskItem]:
        tail = self._options.tail
        if tail is None:
            yield from self._merge_files(self._options.text.encode())
            return
        if tail <= 0:
            return
        # Counting first and skipping afterward takes no memory, however long the tail is.
        self._since, excess = self._find_tail_start(tail), -tail
        for number, (id, item) in enumerate(self._merge_files()):
            excess += count_line_ends(item)
            if number % 64 == 0:
                yield id, _SKIPPED_BLOCK
        for id, item in self._merge_files():
            if excess <= 0:
                yield id, item
            elif (count := count_line_ends(item)) > excess:
                yield id, evolve(item, data=item.data.split(b"\n", excess)[-1], gap="")
                excess = 0
            else:
                excess -= count

    def _find_tail_start(self, tail: int) -> float:
        """Return the time from which to read in order to get the last `tail` lines.

        Only block headers are read, so the range may include some earlier lines too.
        """
        newest: list[tuple[float, int]] = []
        lines = 0
        for file in sorted(self._list_files(), key=attrgetter("end_ms"), reverse=True):
            if lines >= tail and file.end <= newest[0][0]:
                break
            for header in self._iter_headers(file):
                if self._since <= header.first_at and header.last_at <= self._until:
                    heapq.heappush(newest, (header.first_at, count := header.count_lines(self._options.streams)))
                    lines += count
                    while lines - newest[0][1] >= tail:
                        lines -= heapq.heappop(newest)[1]
        return newest[0][0] if lines >= tail else self._since

    def _list_files(self) -> list[KeptFile]:
        return [file for file in self._kept if file.end > self._since and file.start <= self._until]

    def _merge_files(self, needle: bytes = b"") -> Iterator[TaskItem]:
        # A generator does nothing until its first item is requested, which happens at the file's start time.
        heap = [
            (file.start, number, file.owner.task_id, _SKIPPED_BLOCK, self._read_file(file, needle))
            for number, file in enumerate(self._list_files())
        ]
        heapq.heapify(heap)
        while heap:
            _, number, id, item, items = heap[0]
            yield id, item
            if (following := next(items, None)) is None:
                heapq.heappop(heap)
            else:
                heapq.heapreplace(heap, (following.at, number, id, following, items))

    def _read_file(self, file: KeptFile, needle: bytes) -> Iterator[LogLine]:
        """Yield the file's items in the time range. Blocks without `needle` may be left out."""
        is_line_complete = True
        for header in self._iter_headers(file):
            if header.last_at < self._since or header.first_at > self._until:
                continue
            try:
                text = blocks.decompress_block(self._files.read(file.name, header.offset, header.size_bytes))
            except (OSError, ValueError) as error:
                self._add_problem(file, error)
                continue
            was_line_complete, is_line_complete = is_line_complete, not needle or blocks.has_only_full_lines(text)
            if needle not in text and was_line_complete and is_line_complete:
                yield _SKIPPED_BLOCK
                continue
            for item in blocks.parse_items(text, is_joined=self._options.joined):
                if self._since <= item.at <= self._until and item.stream in self._options.streams:
                    yield item

    def _iter_headers(self, file: KeptFile) -> Iterator[blocks.BlockHeader]:
        name, offset = file.name, 0
        try:
            while offset < file.size_bytes:
                header = blocks.parse_header(self._files.read(name, offset, blocks.HEADER_BYTES), offset)
                yield evolve(header, size_bytes=min(header.size_bytes, file.size_bytes - offset))
                offset += header.size_bytes
        except (OSError, ValueError) as error:
            self._add_problem(file, error)

    def _add_problem(self, file: KeptFile, error: OSError | ValueError) -> None:
        if isinstance(error, FileNotFoundError):
            self.missing.add(file)
        reason = error.strerror if isinstance(error, OSError) else error
        self.problems.add(f"cannot read some of the kept output of {file.owner.service_name}: {reason}")
