"""Implements `swarm route logs`, which shows the merged access logs of all ingress nodes."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    Context,
    ExitCode,
    exit_with_usage_error,
    fail,
    is_unreachable,
    parse_name_argument,
)
from swarm.model.ingress.names import normalize_host
from swarm.plan.ingress.access_log import LINES_MAX
from swarm.ports.clock import sleep_blocking
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.traffic import AccessLogPage, GetAccessLog

POLL_INTERVAL_S = 1.0
FAILED_POLLS_MAX = 30
"""The number of consecutive polls that may fail, as they do during an election, before `--follow` gives up."""
ERRORS_ONLY_NOTE = "note: only failed requests are logged; to log all, run `swarm cluster update --access-log`"
HEADING = "NODE | TIME CLIENT HOST METHOD PATH STATUS BYTES MILLISECONDS TERMINATION RETRIES"
"""The names of a line's fields. They go to stderr, so that scripts read only lines of the log."""
SKIPPED_NOTE = "note: some lines were skipped, because there were too many; name a host, or read proxy.log on the nodes"


def show_access_log(context: Context, host: str | None, count: int, *, follow: bool) -> None:
    """Print the last `count` lines for `host`, or for all hosts if it is None. With `follow`, then print new lines."""
    if not 0 <= count <= LINES_MAX:
        exit_with_usage_error(f"--tail must be between 0 and {LINES_MAX}")
    request = GetAccessLog(count, normalize_host(parse_name_argument("HOST", host)))
    page = context.ask(request)
    if not page.has_all_requests:
        output.note(ERRORS_ONLY_NOTE)
    if (page.lines or follow) and not (context.json or context.quiet):
        output.note(HEADING)
    _print_page(context, page, ())
    if not follow:
        return
    try:
        for following in _poll_pages(context, evolve(request, count=LINES_MAX, offsets=page.offsets)):
            if following.is_incomplete:
                output.note(SKIPPED_NOTE)
            _print_page(context, following, page.silent_nodes)
            page = following
    except KeyboardInterrupt:
        raise SystemExit(int(ExitCode.INTERRUPTED)) from None


def _poll_pages(context: Context, request: GetAccessLog) -> Iterator[AccessLogPage]:
    """Poll the leader every `POLL_INTERVAL_S` seconds and yield each page of new log lines, until the program that
    reads stdout closes the pipe.
    """
    failures = 0
    while output.flush_stdout():
        output.exit_if_reader_gone()
        sleep_blocking(POLL_INTERVAL_S)
        try:
            page = context.ask_or_raise(request, DAEMON_REQUEST_TIMEOUT_S)
        except SwarmError as error:
            failures += 1
            if not is_unreachable(error) or failures > FAILED_POLLS_MAX:
                fail(error)
            continue
        request, failures = evolve(request, offsets=page.offsets), 0
        yield page


def _print_page(context: Context, page: AccessLogPage, known_silent_nodes: tuple[str, ...]) -> None:
    for name in page.silent_nodes:
        if name not in known_silent_nodes:
            output.note(f"note: node {output.sanitize(name)} does not respond, so its requests are missing")
    for line in page.lines:
        if context.json:
            output.write(output.format_json_line(line))
        else:
            output.write(f"{output.sanitize(line.node)} | {output.sanitize(line.text)}\n")
