"""Joins and splits log lines. Pure.

Output is sent as `LogLine` objects, called items. An item may hold several lines that have the same timestamp, or one
fragment of a long line. Code that only forwards output can pass items on unchanged. This module is needed only by code
that counts, displays, or filters individual lines.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

from attrs import evolve

from swarm.executors.base import LineEnd, LogLine, Stream
from swarm.model.ids import Instant

JOINED_LINES_BYTES_MAX = 64 << 10
"""The size in bytes at which no more lines are joined into one `LogLine`."""


def split_log_lines(items: Iterable[LogLine]) -> Iterator[LogLine]:
    """Split multi-line `LogLine` objects, so that each result holds a single line or a fragment of a long line."""
    for item in items:
        if b"\n" not in item.data:
            yield item
            continue
        gap = item.gap
        for data in item.data.split(b"\n"):
            yield LogLine(item.stream, data, item.at, gap=gap)
            gap = ""


def count_line_ends(item: LogLine) -> int:
    """Return the number of lines that end in this item."""
    return 0 if item.ending is LineEnd.PIECE else item.data.count(b"\n") + 1


def take_last_lines(items: Iterable[LogLine], count: int) -> list[LogLine]:
    """Return the last `count` lines of a complete log. A long line that is split into fragments counts as one line, and
    so does a line without a trailing newline.
    """
    tail: list[LogLine] = []
    keeps: dict[Stream, bool] = {}
    """For each stream, whether the most recently visited `LogLine` was kept. The fragments before it belong to the same
    line.
    """
    for item in reversed(list(items)):
        if item.ending is LineEnd.PIECE and item.stream in keeps:
            if keeps[item.stream]:
                tail.append(item)
            continue
        number = max(1, count_line_ends(item))
        if number <= count:
            tail.append(item)
        elif count:
            tail.append(evolve(item, data=b"\n".join(item.data.split(b"\n")[-count:]), gap=""))
        keeps[item.stream] = number <= count
        count = max(0, count - number)
    tail.reverse()
    return tail


def join_log_lines(items: Iterable[LogLine]) -> Iterator[LogLine]:
    """Join consecutive lines that were written in the same millisecond, using that millisecond as their timestamp.

    The timestamp is rounded down, so a caller that resumes with it as `since` receives all of those lines again.
    """
    pending: list[LogLine] = []
    size = 0
    for item in items:
        timestamp = Instant(math.floor(item.at * 1000) / 1000)
        fits = (
            pending
            and pending[0].stream is item.stream
            and pending[0].at == timestamp
            and size < JOINED_LINES_BYTES_MAX
        )
        if pending and not (fits and item.ending is LineEnd.NEWLINE and not item.gap):
            yield _merge_log_lines(pending)
            pending, size = [], 0
        item = evolve(item, at=timestamp)
        if item.ending is LineEnd.NEWLINE:
            pending.append(item)
            size += len(item.data)
        else:
            yield item
    if pending:
        yield _merge_log_lines(pending)


def _merge_log_lines(items: list[LogLine]) -> LogLine:
    return items[0] if len(items) == 1 else evolve(items[0], data=b"\n".join(item.data for item in items))
