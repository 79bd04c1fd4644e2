"""`swarm events`: what changes in the cluster, by whom and why."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from enum import StrEnum

from attrs import evolve, frozen

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, checking_usage, fail, usage
from swarm.commands.common.listing import filtered
from swarm.commands.common.parse import duration_s
from swarm.model.ids import Instant
from swarm.plan.cluster_events import Action, ClusterEvent, Subject
from swarm.plan.volumes.events import VolumeAction
from swarm.ports.clock import monotonic_seconds, pause
from swarm.runtime.errors import SwarmError
from swarm.wire.log_lines import AGAIN
from swarm.wire.messages.events import EventsSeen, FollowEvents

_TIME_OF_DAY = re.compile(r"([01]?[0-9]|2[0-3])(:[0-5][0-9]){1,2}")
_DAY_S = 86_400
ATTEMPTS_MAX = 30
"""Attempts to continue after the leader or this node's daemon was lost, `ATTEMPT_PAUSE_S` apart."""
ATTEMPT_PAUSE_S = 0.5
KEYS: Mapping[str, Callable[[ClusterEvent], Iterable[str]]] = {
    "type": lambda event: (event.subject,),
    "action": lambda event: (event.action,),
    "name": lambda event: (event.name,),
    "id": lambda event: (event.id,),
    "service": lambda event: (event.name if event.subject == "service" else event.attributes.get("service", ""),),
    "node": lambda event: (event.name if event.subject == "node" else event.attributes.get("node", ""),),
    "by": lambda event: (event.by,),
}
"""What `--filter` can name."""
VALUES: Mapping[str, Sequence[StrEnum]] = {"type": [*Subject], "action": [*Action, *VolumeAction]}
"""Keys that have only these values."""


@frozen
class EventsQuery:
    since: str | None = None
    until: str | None = None
    after: str | None = None
    program: str | None = None


def events(context: Context, wanted: EventsQuery, now: float) -> None:
    """Show events until Ctrl-C, or until the time `--until`."""
    request = _request(wanted, now)
    program = _words(wanted.program)
    with checking_usage():
        filtered((), context.filters, KEYS)
        _check_values(context.filters)
    try:
        for event in _followed(context, request):
            if not filtered((event,), context.filters, KEYS):
                continue
            if program:
                _run(program, event)
            else:
                output.write(output.json_line(document(event)) if context.json else f"{line(event)}\n")
            if not output.deliver():
                return
    except SwarmError as error:
        fail(error)
    except KeyboardInterrupt:
        raise SystemExit(int(ExitCode.INTERRUPTED)) from None


def _check_values(filters: Iterable[str]) -> None:
    """Refuse a filter that no event can ever pass."""
    for text in filters:
        key, _, value = text.partition("=")
        if key in VALUES and value.casefold() not in VALUES[key]:
            raise ValueError(f"--filter {text!r}: there is no such {key}; choose {', '.join(VALUES[key])}")


def _request(wanted: EventsQuery, now: float) -> FollowEvents:
    if wanted.after is not None and wanted.since is not None:
        usage("--after and --since both say where to begin: leave one of them out")
    with checking_usage():
        since, until = span_of("--since", wanted.since, wanted.until, now)
        if wanted.after is None:
            return FollowEvents(since=since, until=until)
        index, number = _position(wanted.after)
        return FollowEvents(after_index=index, after_number=number, until=until)


def span_of(flag: str, since: str | None, until: str | None, now: float) -> tuple[Instant | None, Instant | None]:
    """The beginning, which `flag` names, and the end. A time of day ends it the first time that it comes."""
    start = instant_of(flag, since, now)
    if start is not None and until is not None and _TIME_OF_DAY.fullmatch(until):
        now = start + _DAY_S
    return start, instant_of("--until", until, now)


def instant_of(flag: str, text: str | None, now: float) -> Instant | None:
    """Seconds since 1970, from `10m` (ago), `03:00` (the latest), an ISO time, or a number of seconds since 1970."""
    if text is None:
        return None
    if text.isdecimal() and len(text) > 8:
        return Instant(float(text))
    if _TIME_OF_DAY.fullmatch(text):
        return _latest(now, *map(int, text.split(":")))
    try:
        return Instant(datetime.fromisoformat(text).timestamp())
    except ValueError:
        pass
    try:
        return Instant(now - duration_s(text))
    except ValueError as error:
        raise ValueError(f"{flag}: {error}; or a time, as in 03:00 or 2026-01-31T03:00") from None


def _latest(now: float, hour: int, minute: int, second: int = 0) -> Instant:
    """When this machine's clock last showed that time."""
    today = datetime.fromtimestamp(now).replace(hour=hour, minute=minute, second=second, microsecond=0)
    return Instant((today if today.timestamp() <= now else today - timedelta(days=1)).timestamp())


def _position(text: str) -> tuple[int, int]:
    index, _, number = text.partition(".")
    if not (text.isascii() and index.isdecimal() and number.isdecimal()):
        raise ValueError(f"--after {text!r} is not a position, as in the field position of --format json: 4711.1")
    return int(index), int(number)


def _followed(context: Context, request: FollowEvents) -> Iterator[ClusterEvent]:
    """The events, across changes of the leader and restarts of this node's daemon."""
    attempts, has_begun = 0, False
    while True:
        try:
            for item in context.stream(request, idle=output.end_when_unread):
                attempts, has_begun = 0, True
                if item.missed:
                    output.note("note: events are missing here: the managers no longer have them")
                yield from item.events
                request = _continued(request, item)
            return
        except SwarmError as error:
            if not has_begun or error.code not in AGAIN or attempts == ATTEMPTS_MAX:
                raise
        attempts += 1
        pause(ATTEMPT_PAUSE_S)


def _continued(request: FollowEvents, item: EventsSeen) -> FollowEvents:
    """The request for what follows the item. Events from before the journal have no position."""
    last = max([(item.index, item.number), *((event.index, event.number) for event in item.events)])
    return request if last == (0, 0) else evolve(request, since=None, after_index=last[0], after_number=last[1])


# --- output --------------------------------------------------------------------------------------------------------
def line(event: ClusterEvent) -> str:
    """An event for people."""
    changed = [
        f"{name.removesuffix('.new')} {event.attributes.get(f'{name[:-4]}.old', 'none')} to {value}"
        for name, value in event.attributes.items()
        if name.endswith(".new")
    ]
    details = "; ".join(filter(None, [event.text or ", ".join(changed), f"by {event.by}" if event.by else ""]))
    node = f" on {event.attributes['node']}" if event.subject == "task" and event.attributes.get("node") else ""
    name = "" if event.subject == "cluster" else f" {event.name or event.id}"
    head = f"{output.time(event.at)}  {event.subject}{name} {event.action}{node}"
    return output.plain(f"{head}: {details}" if details else head)


def document(event: ClusterEvent) -> dict[str, object]:
    """An event for programs."""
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
    }


def _words(typed: str | None) -> Sequence[str]:
    if typed is None:
        return ()
    try:
        words = shlex.split(typed)
    except ValueError as error:
        usage(f"--exec {typed!r} cannot be read: {error}")
    if not words:
        usage("--exec is empty: name a program")
    return words


def _run(program: Sequence[str], event: ClusterEvent) -> None:
    """Run the program for one event, and wait for it. No shell reads the event, whose texts come from users and tasks."""
    about = document(event)
    named = {
        f"SWARM_EVENT_{key.upper()}": str(value).replace("\0", "")
        for key, value in about.items()
        if key != "attributes"
    }
    began = monotonic_seconds()
    try:
        done = subprocess.run(program, input=output.json_line(about).encode(), env={**os.environ, **named})
    except OSError as error:
        usage(f"--exec: cannot run {program[0]}: {error.strerror}")
    if done.returncode:
        took_s = monotonic_seconds() - began
        output.note(
            f"warning: {program[0]} ended with exit code {done.returncode} after {took_s:.1f} s, for {line(event)}"
        )
