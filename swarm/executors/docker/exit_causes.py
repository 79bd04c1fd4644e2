"""Decides whether a container's exit is its program's own result, or a stop from outside. Pure.

Inspecting a container does not tell: a program that is asked to stop may well exit with 0, and the engine's API hides
its own flag for a manual stop. Timestamps do not tell either, since a job may finish just before the engine restarts.
The engine's events do (moby: daemon/kill.go, daemon/monitor.go, and `restore` in daemon/daemon.go):

- Each signal that the engine sends is logged as `kill`, before the container counts as exited. That covers
  `docker stop` and `docker kill`, an engine that shuts down, and one that stops what a crashed engine left running.
- Each exit that the engine sees is logged as `die`. A container that it finds gone when it starts gets no such event,
  and the exit code 255.

A bare SIGKILL is the exception: `docker kill` is how operators rehearse a crash, so it is a failure that names its cause.
Without such evidence, the exit code is believed, because running a finished migration again can do harm too.
"""

from __future__ import annotations

import json
import signal
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from attrs import evolve

from swarm.classes import frozen
from swarm.executors.base import Exit
from swarm.executors.docker.inspection import SIGKILL_EXIT_CODE, get_stop_signal
from swarm.ports.system.processes import parse_signal

LOST_EXIT_CODE = 255
"""The exit code that the engine gives a container whose process it cannot find."""
STOP_SIGNALS = frozenset({signal.SIGINT, signal.SIGTERM})
"""The signals that ask any program to stop. Others, such as SIGHUP for a reload, leave it to finish its work."""
RELOAD_SIGNALS = frozenset({signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2})
"""The signals that do not count as a stop if the container is gone, so that its stop signal is unknown."""
STOPPED_DETAIL = "stopped from outside, by `docker stop` or a restart of the Docker Engine or the machine"
LOST_DETAIL = "the machine lost power or crashed, or its container runtime did"
REMOVED_DETAIL = "the container was removed outside of swarm"
ENGINE_KILL_DETAIL = "killed from outside, by `docker kill`"
KILLED_DETAIL = "killed (SIGKILL) by a process on the machine"
LEASE_HINT = ", probably because its lease expired while the daemon was not running (--at-most-one)"


@frozen
class ContainerEvent:
    """An event of one container."""

    action: str
    at_s: float
    """The engine's Unix time."""
    number: int | None = None
    """The signal of a `kill` event or the exit code of a `die` event, or None if the engine does not report it."""


def parse_events(data: bytes) -> list[ContainerEvent]:
    """Parse the engine's JSON events, one per line. Torn and unknown lines are skipped."""
    events = []
    for line in data.splitlines():
        with suppress(ValueError, LookupError, TypeError, AttributeError):
            event = json.loads(line)
            attributes = event["Actor"]["Attributes"]
            number = attributes.get("signal" if event["Action"] == "kill" else "exitCode")
            events.append(ContainerEvent(event["Action"], event["timeNano"] / 1e9, int(number) if number else None))
    return events


def select_last_run(events: Iterable[ContainerEvent], found: Mapping[str, Any]) -> list[ContainerEvent]:
    """Return the events since an inspected container was last started."""
    started_s = datetime.fromisoformat(found["State"]["StartedAt"]).timestamp()
    return [event for event in events if event.at_s >= started_s]


def has_exit_event(events: Iterable[ContainerEvent]) -> bool:
    return any(event.action == "die" for event in events)


def explain_exit(exit: Exit, found: Mapping[str, Any], events: Sequence[ContainerEvent], *, has_lease: bool) -> Exit:
    """Return the exit status of an inspected container with its cause. `events` are those of its last run."""
    if exit.is_out_of_memory:
        return exit
    stop_signals: set[int] = set(STOP_SIGNALS)
    with suppress(ValueError):
        stop_signals.add(parse_signal(get_stop_signal(found)))
    if any(event.action == "kill" and (event.number is None or event.number in stop_signals) for event in events):
        return Exit(exit.code, STOPPED_DETAIL, is_interrupted=True)
    if exit.code == LOST_EXIT_CODE and not has_exit_event(events):
        return Exit(None, LOST_DETAIL, is_interrupted=True)
    if exit.code == SIGKILL_EXIT_CODE and not exit.detail:
        if any(event.action == "kill" and event.number == signal.SIGKILL for event in events):
            return evolve(exit, detail=ENGINE_KILL_DETAIL)
        return evolve(exit, detail=KILLED_DETAIL + (LEASE_HINT if has_lease else ""))
    return exit


def explain_removal(events: Sequence[ContainerEvent]) -> Exit:
    """Return the exit status of a container that no longer exists, from all of its events."""
    if any(event.action == "kill" and event.number not in {*RELOAD_SIGNALS, signal.SIGKILL} for event in events):
        return Exit(None, REMOVED_DETAIL, is_interrupted=True)
    exits = [event for event in events if event.action == "die"]
    # A job may have finished before `docker container prune` removed it.
    is_finished = bool(exits) and exits[-1].number == 0
    return Exit(0) if is_finished else Exit(None, REMOVED_DETAIL)
