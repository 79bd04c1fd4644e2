"""Reassembles followed logs: joins the pieces of long lines, and resumes after an interruption without repeating lines.

After an interruption, the last few seconds are requested again, and lines that were already shown are skipped.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator
from math import inf
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.model.ids import Instant, TaskId
from swarm.model.logs import LineEnd, Stream
from swarm.model.objects import NEVER
from swarm.runtime.errors import ErrorCode
from swarm.wire.messages.control import LogItem
from swarm.wire.messages.node import TaskLogLine

RESUME_OVERLAP_S = 10.0
"""Seconds of output to request again, because node clocks may differ by that much."""
REMEMBERED_LINES_MAX = 50_000
"""The maximum number of lines remembered for deduplication."""
LINE_BYTES_MAX = 16 << 20
"""The size at which a long line is split into parts for display."""
_OutputKey: TypeAlias = tuple[TaskId, Stream]
_LineHash: TypeAlias = int
"""A hash of a line's task, stream and text. It takes the same memory regardless of the line's length."""
RETRYABLE_ERROR_CODES = frozenset(
    {ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.ACTOR_DIED, ErrorCode.TIMEOUT}
)
"""The error codes after which the logs can be requested again. They indicate that the leader changed or that a daemon
restarted.
"""


def filter_lines(data: bytes, text: str) -> bytes | None:
    """Return the lines of `data` that contain `text`, or None if there are none."""
    needle = text.encode()
    if not needle:
        return data
    matches = [line for line in data.split(b"\n") if needle in line] if needle in data else []
    return b"\n".join(matches) if matches else None


@define
class ShownLogLines:
    """The log lines that were already shown, used to skip duplicates after reconnecting."""

    has_tail: bool
    lines: deque[tuple[Instant, tuple[_LineHash, ...]]] = field(factory=deque)
    """The hashes of the remembered lines, ordered by time. There are `count` lines in total."""
    count: int = 0
    again: Counter[_LineHash] = field(factory=Counter)
    """The number of times each line must still be skipped, by line hash, because it was shown before the stream resumed."""
    begun: dict[_OutputKey, Instant] = field(factory=dict)
    """The timestamp of the first line that was shown from each task's output stream. Any lines that a tail limit
    omitted have this timestamp or an earlier one.
    """
    since: Instant = Instant(inf)
    """The start time of the most recent request to resume the logs."""

    def filter_unseen_lines(self, line: TaskLogLine) -> TaskLogLine | None:
        """Return the lines that have not been shown yet and mark them as shown. Return None if there are none."""
        output = line.task_id, line.stream
        texts = line.data.split(b"\n")
        hashes = [hash((*output, text)) for text in texts]
        if self.again:
            new = [number for number, line_hash in enumerate(hashes) if not self._was_shown(line_hash)]
            if not new:
                return None
            if len(new) < len(hashes):
                hashes = [hashes[number] for number in new]
                line = evolve(line, data=b"\n".join(texts[number] for number in new))
        # The overlap may reach back to lines that the original tail limit omitted. They stay omitted.
        if self.has_tail and self.since <= line.at <= self.begun.get(output, NEVER):
            return None
        self.begun.setdefault(output, line.at)
        self._remember_lines(line.at, tuple(hashes))
        return line

    def prepare_resume(self) -> Instant:
        """Prepare to resume the logs after an interruption, and return the time to resume from. That time is never
        earlier than the oldest remembered line.
        """
        times = [timestamp for timestamp, _ in self.lines]
        self.since = Instant(max(max(times) - RESUME_OVERLAP_S, min(times)))
        self.again = Counter(
            line_hash for timestamp, hashes in self.lines if timestamp >= self.since for line_hash in hashes
        )
        return self.since

    def _was_shown(self, line_hash: _LineHash) -> bool:
        remaining = self.again.get(line_hash, 0)
        if remaining == 1:
            del self.again[line_hash]
        elif remaining:
            self.again[line_hash] = remaining - 1
        return remaining > 0

    def _remember_lines(self, timestamp: Instant, line_hashes: tuple[_LineHash, ...]) -> None:
        self.lines.append((timestamp, line_hashes))
        self.count += len(line_hashes)
        while self.count > REMEMBERED_LINES_MAX and len(self.lines) > 1:
            self.count -= len(self.lines.popleft()[1])


@define
class LineAssembler:
    """Collects long lines that arrive in pieces."""

    held: dict[_OutputKey, list[LogItem]] = field(factory=dict)

    def assemble(self, item: LogItem) -> Iterator[LogItem]:
        """Reassemble a long log line that arrives in fragments. Yield the item with any buffered fragments prepended to
        its first line, or yield nothing while more fragments are expected.
        """
        line = item.line
        if line is None or (line.ending is not LineEnd.PIECE and not self.held):
            yield item
            return
        output = line.task_id, line.stream
        if line.gap:  # the rest of the buffered line was lost
            yield from self.flush_partial_lines(output)
        pieces = [*self.held.pop(output, ()), item]
        if line.ending is LineEnd.PIECE and sum(len(_get_line_data(piece)) for piece in pieces) < LINE_BYTES_MAX:
            self.held[output] = pieces
        else:
            yield _join_line_fragments(pieces, line.ending)

    def flush_partial_lines(self, *outputs: _OutputKey) -> Iterator[LogItem]:
        """Yield the buffered pieces of unterminated lines."""
        for output in outputs:
            if output in self.held:
                yield _join_line_fragments(self.held.pop(output), LineEnd.NOTHING)


def _join_line_fragments(pieces: list[LogItem], ending: LineEnd) -> LogItem:
    line = pieces[0].line
    assert line is not None, "expected a log line, because a LogNote is never split into fragments"
    return evolve(pieces[0], line=evolve(line, data=b"".join(map(_get_line_data, pieces)), ending=ending))


def _get_line_data(item: LogItem) -> bytes:
    return b"" if item.line is None else item.line.data
