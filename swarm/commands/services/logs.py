"""`swarm svc logs`: shows the output of tasks.

Bytes are written unchanged, except to a terminal, which gets text that cannot control it. Lines of stderr and notes go
to stderr.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import partial

from attrs import evolve, frozen

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, checking_usage, fail, usage
from swarm.commands.common.parse import duration_s
from swarm.commands.common.progress import STEADY_S
from swarm.commands.services.cron_runs import tasks_of_run
from swarm.executors.base import LineEnd, Stream
from swarm.model.ids import Instant, TaskId
from swarm.ports.clock import monotonic_seconds, pause
from swarm.runtime.errors import SwarmError
from swarm.wire.log_lines import AGAIN, Pieces, ShownLines, with_text
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import TaskLogLine

_COLOUR = "\x1b\\[[0-9;:]*m"
_COMMANDS = re.compile(f"{_COLOUR}|[\0-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""Characters that control a terminal or change the order of the text. Colours are kept, up to the end of their line."""
ATTEMPTS_MAX = 30
ATTEMPT_PAUSE_S = 0.5


@frozen
class LogsQuery:
    who: str
    follow: bool = False
    tail: str = "all"
    since: str | None = None
    timestamps: bool = False
    raw: bool = False
    is_stack: bool = False
    text: str = ""
    run: int | None = None
    """The number of a job's run."""


def logs(context: Context, wanted: LogsQuery, now: float) -> None:
    """Show the output of a service, a task or a stack. Ctrl-C ends following without an error message."""
    tail, since = wanted.tail, wanted.since
    if wanted.raw and context.json:
        usage("--raw does not go with --format json: leave one of them out")
    if tail != "all" and not tail.isdecimal():
        usage(f"--tail {tail!r} is not a number or all")
    with checking_usage():
        start = None if since is None else Instant(_instant(since, now))
    lines = None if tail == "all" else int(tail)
    request = FollowLogs(
        wanted.who,
        follow=wanted.follow,
        tail=lines,
        since=start,
        joined=True,
        is_stack=wanted.is_stack,
        text=wanted.text,
    )
    if wanted.run is not None:
        request = evolve(request, task_ids=tasks_of_run(context, wanted.who, wanted.run))
    stamps = Stamps()
    try:
        for item in map(partial(_with_text, wanted.text), followed(context, request, idle=output.end_when_unread)):
            if item is None:
                continue
            if context.json:
                output.write("".join(documents(item)))
            elif item.line is None:
                output.note(f"note: {item.note}")
            else:
                to_stderr = item.line.stream is Stream.STDERR
                text = text_of(item, wanted, stamps)
                output.write_bytes(harmless(text) if output.is_terminal(to_stderr) else text, to_stderr=to_stderr)
            if not output.deliver():
                return
    except SwarmError as error:
        fail(error)
    except KeyboardInterrupt:
        raise SystemExit(int(ExitCode.INTERRUPTED)) from None


def _with_text(text: str, item: LogItem) -> LogItem | None:
    """The item with the lines that are wanted; None without any."""
    if not text or item.line is None:
        return item
    data = with_text(item.line.data, text)
    return None if data is None else evolve(item, line=evolve(item.line, data=data))


class Stamps:
    """The times that are shown. Those of one task grow by at least a microsecond per line, so that `sort` keeps its
    lines in order."""

    def __init__(self) -> None:
        self._last: dict[TaskId, int] = {}

    def next(self, line: TaskLogLine) -> str:
        """The time for the next line in `line`."""
        at = max(round(line.at * 1e6), self._last.get(line.task_id, 0) + 1)
        self._last[line.task_id] = at
        return datetime.fromtimestamp(at // 1_000_000, UTC).strftime(f"%Y-%m-%d %H:%M:%S.{at % 1_000_000:06} UTC ")


def text_of(item: LogItem, wanted: LogsQuery, stamps: Stamps) -> bytes:
    """The lines of an item, each with its prefix."""
    line = item.line
    assert line is not None, "notes have no lines"
    name = "" if wanted.raw else f"{output.plain(item.task_name)}@{output.plain(item.node_name)} | "
    after = b"" if wanted.raw and line.ending is not LineEnd.NEWLINE else b"\n"
    if wanted.timestamps:
        return b"\n".join((stamps.next(line) + name).encode() + data for data in line.data.split(b"\n")) + after
    before = name.encode()
    return before + line.data.replace(b"\n", b"\n" + before) + after


def harmless(data: bytes) -> bytes:
    """The text with everything escaped that could control a terminal."""
    text = data.decode(errors="backslashreplace").replace("\r\n", "\n")
    shown = _COMMANDS.sub(lambda found: found[0] if found[0][1:] else found[0].encode("unicode_escape").decode(), text)
    if "\x1b[" in shown:
        shown = "\n".join(f"{line}\x1b[0m" if "\x1b[" in line else line for line in shown.split("\n"))
    return shown.encode()


def documents(item: LogItem) -> Iterator[str]:
    """One JSON document per line. `encoding` tells text from bytes that are not text."""
    if item.line is None:
        yield output.json_line(item)
        return
    document = output.to_json(evolve(item, line=evolve(item.line, data=b"")))
    for data in item.line.data.split(b"\n"):
        value = output.to_json(data)
        is_text = value.encode() == data
        document["line"] |= {"data": value, "encoding": "utf-8" if is_text else "base64"}
        yield json.dumps(document, ensure_ascii=False) + "\n"


def _instant(text: str, now: float) -> float:
    """Seconds since 1970, from `10m` (ago), an ISO time, or a number of seconds since 1970."""
    if text.isdigit() and len(text) > 8:
        return float(text)
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        return now - duration_s(text)


def _whole(items: Iterable[LogItem]) -> Iterator[LogItem]:
    pieces = Pieces()
    for item in items:
        yield from pieces.whole(item)
    yield from pieces.rest(*pieces.held)


def followed(context: Context, request: FollowLogs, idle: Callable[[], None] | None = None) -> Iterator[LogItem]:
    """The items of `request` in complete lines, across changes of the leader and restarts of the local daemon.

    Raises `SwarmError` when it fails permanently, or before following was seen to work. `idle` is
    called about once a second while no item arrives.
    """
    shown = ShownLines(has_tail=request.tail is not None)
    attempts, has_stood = 0, False
    while True:
        opened = monotonic_seconds()
        try:
            for item in _whole(context.stream(request, idle=idle)):
                attempts = 0
                line = item.line
                if line is None or not request.follow:
                    yield item
                elif (new := shown.new(line)) is not None:
                    yield item if new is line else evolve(item, line=new)
            return
        except SwarmError as error:
            if monotonic_seconds() >= opened + STEADY_S:  # a service without output may be silent for long
                attempts, has_stood = 0, True
            goes_on = request.follow and (shown.lines or has_stood) and error.code in AGAIN
            if not goes_on or attempts == ATTEMPTS_MAX:
                raise
            if not attempts:
                output.note("note: the leader or this node's daemon was restarted; asking again for the output")
        attempts += 1
        pause(ATTEMPT_PAUSE_S)
        if shown.lines:
            request = evolve(request, since=shown.ask_again(), tail=None)
