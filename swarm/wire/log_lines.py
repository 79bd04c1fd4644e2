"""Reassembles followed output: joins the pieces of long lines, and continues after an interruption without repeating
lines.

After an interruption the last seconds are requested again, and lines that were already shown are left out.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator
from math import inf
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.executors.base import LineEnd, Stream
from swarm.model.ids import Instant, TaskId
from swarm.model.objects import NEVER
from swarm.runtime.errors import ErrorCode
from swarm.wire.messages.control import LogItem
from swarm.wire.messages.node import TaskLogLine

OVERLAP_S = 10.0
"""Seconds that are requested again, since the clocks of nodes may differ by that much."""
REMEMBERED_MAX = 50_000
"""Lines remembered for that purpose."""
LINE_BYTES_MAX = 16 << 20
"""A longer line is shown in parts of about this size."""
_Output: TypeAlias = tuple[TaskId, Stream]
_Known: TypeAlias = int
"""A hash of a line's task, stream and text, which is as short for 64 KiB as for a word."""
AGAIN = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.ACTOR_DIED, ErrorCode.TIMEOUT})
"""Errors after which the output can be requested again: the leader has changed, or a daemon was restarted."""


def with_text(data: bytes, text: str) -> bytes | None:
    """Those of these lines that contain the text; None if none does."""
    wanted = text.encode()
    if not wanted:
        return data
    found = [line for line in data.split(b"\n") if wanted in line] if wanted in data else []
    return b"\n".join(found) if found else None


@define
class ShownLines:
    """The lines that were already shown."""

    has_tail: bool
    lines: deque[tuple[Instant, tuple[_Known, ...]]] = field(factory=deque)
    """Ordered by time; `count` lines in all."""
    count: int = 0
    again: Counter[_Known] = field(factory=Counter)
    """How often each line has to be left out."""
    begun: dict[_Output, Instant] = field(factory=dict)
    """The time of each output's first line. Lines that a tail left out are as old, or older."""
    since: Instant = Instant(inf)
    """The time from which output was requested again."""

    def new(self, line: TaskLogLine) -> TaskLogLine | None:
        """The lines that were not shown yet, which then count as shown; None when there are none."""
        output = line.task_id, line.stream
        texts = line.data.split(b"\n")
        known = [hash((*output, text)) for text in texts]
        if self.again:
            new = [number for number, each in enumerate(known) if not self._was_shown(each)]
            if not new:
                return None
            if len(new) < len(known):
                known = [known[number] for number in new]
                line = evolve(line, data=b"\n".join(texts[number] for number in new))
        if self.has_tail and self.since <= line.at <= self.begun.get(output, NEVER):
            return None
        self.begun.setdefault(output, line.at)
        self._remember(line.at, tuple(known))
        return line

    def ask_again(self) -> Instant:
        """Prepare to request output again. Returns the time from which to request it, which is not before the oldest
        remembered line."""
        times = [at for at, _ in self.lines]
        self.since = Instant(max(max(times) - OVERLAP_S, min(times)))
        self.again = Counter(each for at, known in self.lines if at >= self.since for each in known)
        return self.since

    def _was_shown(self, known: _Known) -> bool:
        left = self.again.get(known, 0)
        if left == 1:
            del self.again[known]
        elif left:
            self.again[known] = left - 1
        return left > 0

    def _remember(self, at: Instant, known: tuple[_Known, ...]) -> None:
        self.lines.append((at, known))
        self.count += len(known)
        while self.count > REMEMBERED_MAX and len(self.lines) > 1:
            self.count -= len(self.lines.popleft()[1])


@define
class Pieces:
    """Collects long lines that arrive in pieces."""

    held: dict[_Output, list[LogItem]] = field(factory=dict)

    def whole(self, item: LogItem) -> Iterator[LogItem]:
        """The item, joined with earlier pieces of its first line. Nothing while more pieces are to come."""
        line = item.line
        if line is None or (line.ending is not LineEnd.PIECE and not self.held):
            yield item
            return
        output = line.task_id, line.stream
        if line.gap:  # the rest of the collected line is missing
            yield from self.rest(output)
        pieces = [*self.held.pop(output, ()), item]
        if line.ending is LineEnd.PIECE and sum(len(_data(piece)) for piece in pieces) < LINE_BYTES_MAX:
            self.held[output] = pieces
        else:
            yield _joined(pieces, line.ending)

    def rest(self, *outputs: _Output) -> Iterator[LogItem]:
        """The collected parts of lines that have no end."""
        for each in outputs:
            if each in self.held:
                yield _joined(self.held.pop(each), LineEnd.NOTHING)


def _joined(pieces: list[LogItem], ending: LineEnd) -> LogItem:
    line = pieces[0].line
    assert line is not None, "notes have no pieces"
    return evolve(pieces[0], line=evolve(line, data=b"".join(map(_data, pieces)), ending=ending))


def _data(item: LogItem) -> bytes:
    return b"" if item.line is None else item.line.data
