"""Implements `swarm events`, which shows what changes in the cluster, who changed it and why."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_usage_error, fail, report_usage_errors
from swarm.commands.common.listing import apply_filters
from swarm.commands.common.parse import parse_duration_s
from swarm.model.ids import Instant
from swarm.plan.backups.events import BackupAction
from swarm.plan.cluster_events import ClusterEvent, EventAction, EventSubject
from swarm.plan.conditions.catalog import list_alert_kinds
from swarm.plan.ingress.certificate_events import CertificateAction
from swarm.plan.volumes.events import VolumeAction
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.runtime.errors import SwarmError
from swarm.wire.log_lines import RETRYABLE_ERROR_CODES
from swarm.wire.messages.events import EventBatch, FollowEvents

_TIME_OF_DAY_PATTERN = re.compile(r"([01]?[0-9]|2[0-3])(:[0-5][0-9]){1,2}")
_COLOR_PATTERN = re.compile("\x1b\\[[0-9;:]*m")
_DAY_S = 86_400
RESUME_ATTEMPTS_MAX = 30
"""The maximum number of attempts to resume the event stream after the connection to the leader or the local daemon is
lost. Attempts are `RETRY_DELAY_S` apart.
"""
RETRY_DELAY_S = 0.5
FILTER_KEYS: Mapping[str, Callable[[ClusterEvent], Iterable[str]]] = {
    "type": lambda event: (event.subject,),
    "action": lambda event: (event.action,),
    "name": lambda event: (event.name,),
    "id": lambda event: (event.id,),
    "service": lambda event: (event.name if event.subject == "service" else event.attributes.get("service", ""),),
    "node": lambda event: (event.name if event.subject == "node" else event.attributes.get("node", ""),),
    "by": lambda event: (event.by,),
}
"""The keys that `--filter` accepts, each with a function that returns an event's values."""
FILTER_CHOICES: Mapping[str, Sequence[str]] = {
    "type": [*EventSubject],
    "action": [*dict.fromkeys([*EventAction, *VolumeAction, *CertificateAction, *BackupAction, *list_alert_kinds()])],
}
"""The allowed values for each filter key that accepts only a fixed set of values."""


@frozen
class EventsQuery:
    since: str | None = None
    until: str | None = None
    after: str | None = None
    program: str | None = None


def show_events(context: Context, query: EventsQuery, now: float) -> None:
    """Show events until Ctrl-C, or until the time `--until`."""
    request = _build_request(query, now)
    program = _parse_exec_command(query.program)
    with report_usage_errors():
        # Filtering an empty list validates the filter keys before the stream starts.
        apply_filters((), context.filters, FILTER_KEYS)
        _check_filter_values(context.filters)
    try:
        for event in _follow_events(context, request):
            if not apply_filters((event,), context.filters, FILTER_KEYS):
                continue
            if program:
                _run_event_hook(program, event)
            else:
                output.write(
                    output.format_json_line(build_event_document(event))
                    if context.json
                    else f"{format_event(event)}\n{format_task_output(event)}"
                )
            if not output.flush_stdout():
                return
    except SwarmError as error:
        fail(error)
    except KeyboardInterrupt:
        raise SystemExit(int(ExitCode.INTERRUPTED)) from None


def _check_filter_values(filters: Iterable[str]) -> None:
    """Reject a filter that no event can match."""
    for text in filters:
        key, _, value = text.partition("=")
        if key in FILTER_CHOICES and value.casefold() not in FILTER_CHOICES[key]:
            raise ValueError(f"--filter {text!r}: unknown {key}; choose from {', '.join(FILTER_CHOICES[key])}")


def _build_request(query: EventsQuery, now: float) -> FollowEvents:
    if query.after is not None and query.since is not None:
        exit_with_usage_error("--after and --since cannot be used together: both set the starting point")
    with report_usage_errors():
        since, until = parse_time_range("--since", query.since, query.until, now)
        if query.after is None:
            return FollowEvents(since=since, until=until)
        index, number = _parse_position(query.after)
        return FollowEvents(after_index=index, after_number=number, until=until)


def parse_time_range(
    flag: str, since: str | None, until: str | None, now: float
) -> tuple[Instant | None, Instant | None]:
    """Parse the start and end of a time range. `flag` is the option that supplied the start. If the end is a time of
    day, it refers to the first occurrence of that time after the start.
    """
    start = parse_instant(flag, since, now)
    if start is not None and until is not None and _TIME_OF_DAY_PATTERN.fullmatch(until):
        now = start + _DAY_S
    return start, parse_instant("--until", until, now)


def parse_instant(flag: str, text: str | None, now: float) -> Instant | None:
    """Parse a point in time. It may be a duration before now (`10m`), a time of day (`03:00`, meaning its most recent
    occurrence), an ISO 8601 time, or a Unix timestamp.
    """
    if text is None:
        return None
    if text.isdecimal() and len(text) > 8:
        return Instant(float(text))
    if _TIME_OF_DAY_PATTERN.fullmatch(text):
        return _find_last_occurrence(now, *map(int, text.split(":")))
    try:
        return Instant(datetime.fromisoformat(text).timestamp())
    except ValueError:
        pass
    try:
        return Instant(now - parse_duration_s(text))
    except ValueError as error:
        raise ValueError(
            f"{flag}: {error}; a time of day or a timestamp is also accepted, as in 03:00 or 2026-01-31T03:00"
        ) from None


def _find_last_occurrence(now: float, hour: int, minute: int, second: int = 0) -> Instant:
    """Return the most recent instant at which the local clock showed this time of day."""
    today = datetime.fromtimestamp(now).replace(hour=hour, minute=minute, second=second, microsecond=0)
    return Instant((today if today.timestamp() <= now else today - timedelta(days=1)).timestamp())


def _parse_position(text: str) -> tuple[int, int]:
    index, _, number = text.partition(".")
    if not (text.isascii() and index.isdecimal() and number.isdecimal()):
        raise ValueError(f"--after {text!r} is not a position: use the position field of --format json, such as 4711.1")
    return int(index), int(number)


def _follow_events(context: Context, request: FollowEvents) -> Iterator[ClusterEvent]:
    """Yield events, resuming the stream after leader changes and restarts of the local daemon."""
    attempts, has_begun = 0, False
    while True:
        try:
            for item in context.stream(request, idle=output.exit_if_reader_gone):
                attempts, has_begun = 0, True
                if item.missed:
                    output.note("note: some events were skipped because the managers no longer store them")
                yield from item.events
                request = _build_resume_request(request, item)
            return
        except SwarmError as error:
            # Retry only a stream that has worked before; an initial failure is reported immediately.
            if not has_begun or error.code not in RETRYABLE_ERROR_CODES or attempts == RESUME_ATTEMPTS_MAX:
                raise
        attempts += 1
        sleep_blocking(RETRY_DELAY_S)


def _build_resume_request(request: FollowEvents, batch: EventBatch) -> FollowEvents:
    """Return the request that resumes the event stream after `batch`. Return `request` unchanged if the batch has no
    journal position, as is the case for events that predate the journal.
    """
    last = max([(batch.index, batch.number), *((event.index, event.number) for event in batch.events)])
    return request if last == (0, 0) else evolve(request, since=None, after_index=last[0], after_number=last[1])


# --- output --------------------------------------------------------------------------------------------------------
def format_event(event: ClusterEvent) -> str:
    """Format an event as a human-readable line."""
    changed = [
        f"{name.removesuffix('.new')} {event.attributes.get(f'{name[:-4]}.old', 'none')} to {value}"
        for name, value in event.attributes.items()
        if name.endswith(".new")
    ]
    details = "; ".join(filter(None, [event.text or ", ".join(changed), f"by {event.by}" if event.by else ""]))
    node = f" on {event.attributes['node']}" if event.subject == "task" and event.attributes.get("node") else ""
    name = "" if event.subject == "cluster" else f" {event.name or event.id}"
    head = f"{output.format_time(event.at)}  {event.subject}{name} {event.action}{node}"
    return output.sanitize(f"{head}: {details}" if details else head)


def format_task_output(event: ClusterEvent) -> str:
    """Format a failed task's last output as indented lines, so that the task cannot imitate an event."""
    lines = [f"| {_COLOR_PATTERN.sub('', line).expandtabs()}" for line in event.output]
    if event.output_note:
        lines.append(f"({event.output_note})")
    return "".join([f"    {output.sanitize(line)}\n" for line in lines])


def build_event_document(event: ClusterEvent) -> dict[str, object]:
    """Convert an event to a JSON object."""
    return {
        "position": f"{event.index}.{event.number}" if event.index else "",
        "at": event.at,
        "type": event.subject,
        "action": event.action,
        "id": event.id,
        "name": event.name,
        "by": event.by,
        "text": event.text,
        "attributes": event.attributes,
        **({"output": event.output} if event.output else {}),
        **({"output_note": event.output_note} if event.output_note else {}),
    }


def _parse_exec_command(text: str | None) -> Sequence[str]:
    if text is None:
        return ()
    try:
        words = shlex.split(text)
    except ValueError as error:
        exit_with_usage_error(f"--exec {text!r} cannot be parsed: {error}")
    if not words:
        exit_with_usage_error("--exec is empty: specify a program")
    return words


def _run_event_hook(hook_command: Sequence[str], event: ClusterEvent) -> None:
    """Run the hook program for one event, and wait for it to exit. The program is run without a shell, because events
    contain untrusted text from users and tasks.
    """
    about = build_event_document(event)
    variables = {
        f"SWARM_EVENT_{key.upper()}": str(value).replace("\0", "")
        for key, value in about.items()
        if key not in ("attributes", "output", "output_note")
    }
    started_at = monotonic_seconds()
    try:
        done = subprocess.run(
            hook_command, input=output.format_json_line(about).encode(), env={**os.environ, **variables}
        )
    except OSError as error:
        exit_with_usage_error(f"--exec: cannot run {hook_command[0]}: {error.strerror}")
    if done.returncode:
        took_s = monotonic_seconds() - started_at
        output.note(
            f"warning: {hook_command[0]} exited with code {done.returncode} after {took_s:.1f} s while handling the "
            f"event {format_event(event)}"
        )
