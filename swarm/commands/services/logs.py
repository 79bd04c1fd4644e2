"""Implements `swarm svc logs`, which shows the output of tasks.

Bytes are written unchanged, except on a terminal, where control characters are escaped. Tasks' stderr lines and notes
go to stderr.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import partial

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_usage_error, fail, report_usage_errors
from swarm.commands.common.output import escape_for_terminal as escape_for_terminal
from swarm.commands.common.parse import parse_duration_s
from swarm.commands.common.progress import STREAM_HEALTHY_AFTER_S
from swarm.commands.services.cron_runs import RunFilter
from swarm.model.ids import Instant, TaskId
from swarm.model.logs import LineEnd, Stream
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.runtime.errors import SwarmError
from swarm.wire.log_lines import RETRYABLE_ERROR_CODES, LineAssembler, ShownLogLines, filter_lines
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import TaskLogLine

RESUME_ATTEMPTS_MAX = 30
RETRY_DELAY_S = 0.5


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
    """The number of the job run whose output is shown."""
    until: str | None = None


def _build_request(query: LogsQuery, now: float) -> FollowLogs:
    """Return the request for a query, or exit with a usage error."""
    tail = query.tail
    if query.follow and query.until is not None:
        exit_with_usage_error("--until cannot be used with --follow: remove one of them")
    if tail != "all" and not tail.isdecimal():
        exit_with_usage_error(f"--tail {tail!r} is not a number or all")
    with report_usage_errors():
        start, end = (None if it is None else Instant(_parse_since(it, now)) for it in (query.since, query.until))
    if start is not None and end is not None and end < start:
        exit_with_usage_error(f"--until {query.until} is earlier than --since {query.since}: swap them")
    return FollowLogs(
        query.who,
        follow=query.follow,
        tail=None if tail == "all" else int(tail),
        since=start,
        joined=True,
        is_stack=query.is_stack,
        text=query.text,
        notes_deletions=True,
        run=query.run or 0,
        until=end,
    )


def show_logs(context: Context, query: LogsQuery, now: float) -> None:
    """Show the output of a service, a task or a stack. Ctrl-C stops following without an error message."""
    if query.raw and context.json:
        exit_with_usage_error("--raw cannot be used with --format json: remove one of them")
    request = _build_request(query, now)
    run = None if query.run is None else RunFilter(context, query.who, query.run)
    if run is not None and run.is_forgotten:  # an older leader would follow the job's later runs forever
        request = evolve(request, follow=False)
    stamps = TimestampFormatter()
    try:
        for item in map(
            partial(_filter_lines, query.text), follow_logs(context, request, idle=output.exit_if_reader_gone)
        ):
            if item is None or (run and item.line is not None and not run.admit(item.line.task_id)):
                continue
            if context.json:
                output.write("".join(format_json_lines(item)))
            elif item.line is None:
                output.note(f"note: {item.note}")
            else:
                to_stderr = item.line.stream is Stream.STDERR
                text = format_log_item(item, query, stamps)
                output.write_bytes(
                    escape_for_terminal(text) if output.is_terminal(to_stderr) else text, to_stderr=to_stderr
                )
            if not output.flush_stdout():
                return
        if run is not None and not (query.text or query.since or query.until or request.tail == 0):
            run.require_output()
    except SwarmError as error:
        fail(error)
    except KeyboardInterrupt:
        raise SystemExit(int(ExitCode.INTERRUPTED)) from None


def _filter_lines(text: str, item: LogItem) -> LogItem | None:
    """Return the item with only the lines that contain `text`, or None if there are none."""
    if not text or item.line is None:
        return item
    data = filter_lines(item.line.data, text)
    return None if data is None else evolve(item, line=evolve(item.line, data=data))


class TimestampFormatter:
    """Formats the timestamps of log lines. Within a task, each timestamp is at least one microsecond later than the
    previous timestamp, so that `sort` keeps the task's lines in order.
    """

    def __init__(self) -> None:
        self._last: dict[TaskId, int] = {}

    def format_next(self, line: TaskLogLine) -> str:
        """Return the timestamp for the next line in `line`."""
        micros = max(round(line.at * 1e6), self._last.get(line.task_id, 0) + 1)
        self._last[line.task_id] = micros
        return datetime.fromtimestamp(micros // 1_000_000, UTC).strftime(
            f"%Y-%m-%d %H:%M:%S.{micros % 1_000_000:06} UTC "
        )


def format_log_item(item: LogItem, query: LogsQuery, timestamps: TimestampFormatter) -> bytes:
    """Format the lines of an item, each with its prefix."""
    line = item.line
    assert line is not None, "expected a log line, not a note"
    name = "" if query.raw else f"{output.sanitize(item.task_name)}@{output.sanitize(item.node_name)} | "
    after = b"" if query.raw and line.ending is not LineEnd.NEWLINE else b"\n"
    if query.timestamps:
        return (
            b"\n".join((timestamps.format_next(line) + name).encode() + data for data in line.data.split(b"\n")) + after
        )
    before = name.encode()
    return before + line.data.replace(b"\n", b"\n" + before) + after


def format_json_lines(item: LogItem) -> Iterator[str]:
    """Yield one JSON document per log line. Its `encoding` field distinguishes text from base64-encoded bytes."""
    if item.line is None:
        yield output.format_json_line(item)
        return
    document = output.to_json(evolve(item, line=evolve(item.line, data=b"")))
    for data in item.line.data.split(b"\n"):
        value = output.to_json(data)
        is_text = value.encode() == data
        document["line"] |= {"data": value, "encoding": "utf-8" if is_text else "base64"}
        yield output.dump_json(document) + "\n"


def _parse_since(text: str, now: float) -> float:
    """Parse a duration ago (`10m`), an ISO time or a Unix timestamp into seconds since the epoch."""
    if text.isdigit() and len(text) > 8:
        return float(text)
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        return now - parse_duration_s(text)


def _join_partial_lines(items: Iterable[LogItem]) -> Iterator[LogItem]:
    pieces = LineAssembler()
    for item in items:
        yield from pieces.assemble(item)
    yield from pieces.flush_partial_lines(*pieces.held)


def follow_logs(context: Context, request: FollowLogs, idle: Callable[[], None] | None = None) -> Iterator[LogItem]:
    """Stream the log items for `request` as complete lines, resuming after leader changes and restarts of the local daemon.

    Raises `SwarmError` on a permanent failure, or on any failure before the stream has first succeeded. `idle` is
    called about once a second while no item arrives.
    """
    seen = ShownLogLines(has_tail=request.tail is not None)
    attempts, was_stable = 0, False
    while True:
        opened = monotonic_seconds()
        try:
            for item in _join_partial_lines(context.stream(request, idle=idle)):
                attempts = 0
                line = item.line
                if line is None or not request.follow:
                    yield item
                elif (new := seen.filter_unseen_lines(line)) is not None:
                    yield item if new is line else evolve(item, line=new)
            return
        except SwarmError as error:
            if (
                monotonic_seconds() >= opened + STREAM_HEALTHY_AFTER_S
            ):  # A healthy stream may be silent for a long time.
                attempts, was_stable = 0, True
            goes_on = request.follow and (seen.lines or was_stable) and error.code in RETRYABLE_ERROR_CODES
            if not goes_on or attempts == RESUME_ATTEMPTS_MAX:
                raise
            if not attempts:
                output.note("note: the leader or this node's daemon was restarted; reconnecting")
        attempts += 1
        sleep_blocking(RETRY_DELAY_S)
        if seen.lines:
            request = evolve(request, since=seen.prepare_resume(), tail=None)
