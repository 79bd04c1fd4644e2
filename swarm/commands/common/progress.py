"""Waits and shows progress: what has not converged yet, what it waits for, and for how long. Everything goes to stderr.

On a terminal one text is rewritten in place, however many rows it takes. Elsewhere a line is printed for everything
new, and a reminder now and then. Ctrl-C ends only the wait: the command says that the change continues, and how to
follow it.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import NoReturn, TypeVar

from attrs import evolve, frozen

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, fail, stop
from swarm.model.ids import TaskId
from swarm.model.objects import Node, Service
from swarm.model.specs import UpdateConfig
from swarm.plan.progress.reports import DrainProgress, ServiceProgress
from swarm.ports.clock import monotonic_seconds, pause
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Subscribe
from swarm.wire.messages.control import (
    ExplainService,
    FollowLogs,
    WatchDrain,
    WatchService,
)

T = TypeVar("T")

HOLD_S_MIN = 1.0
"""Seconds that all wanted tasks must have run, whatever the service's settings: programs that cannot start end within
it."""
PATIENCE_S = 30.0
"""Seconds, without a timeout, that a service must have been hopeless before the wait ends: what it needs may still come
up."""
GLANCE_S = 1.0
"""The same while other services are still to be waited for. The service may need one of them, so it is checked again
later."""
RESUBSCRIBE_MAX = 60
"""How often a broken progress stream is opened again before giving up. With the pauses that is half a minute, enough
for an upgrade."""
RESUBSCRIBE_PAUSE_S = 0.5
STEADY_S = 30.0
"""Seconds after which a stream counts as having worked: the attempts are counted from zero again."""
REMIND_S = 10.0
"""Seconds without output after which, without a terminal, the last line is repeated: a log that stands still looks like
a hang."""
_AGAIN = frozenset(
    {ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.OVERRUN, ErrorCode.ACTOR_DIED, ErrorCode.TIMEOUT}
)
LAST_LINES = 5
"""Output lines of a failed task that are shown with the verdict: an error and where it came from."""
LAST_LINES_TIMEOUT_S = 3.0
_PASSING = re.compile(r"\b\d+ s\b|\b(?=[a-z]*\d)[0-9a-z]{12,}\b")
"""Countdowns and IDs. They differ for each task or container, and would make the same error a new line each time."""
AT_ONCE_MAX = 5
"""Lines that are printed at once without a terminal. Later ones are `REMIND_S` apart, since a log keeps them all."""


@frozen
class Wait:
    """How a command waits: not at all, until the timeout, or (None) for as long as it may help."""

    detach: bool = False
    timeout_s: float | None = None
    quiet: bool = False
    until_s: float | None = None
    """When the timeout ends, in monotonic seconds; set once the wait has begun."""
    patience_s: float = PATIENCE_S
    """Seconds that a service may be hopeless when there is no timeout."""

    def begun(self) -> Wait:
        """The wait with its end set. Everything that is waited for with the result shares one timeout."""
        if self.timeout_s is None or self.until_s is not None:
            return self
        return evolve(self, until_s=monotonic_seconds() + self.timeout_s)

    def left_s(self) -> float | None:
        """The seconds left of the timeout; None without one."""
        return None if self.until_s is None else max(0.0, self.until_s - monotonic_seconds())


class Display:
    """The progress line. `clock` returns seconds that only increase."""

    def __init__(self, quiet: bool, clock: Callable[[], float] = monotonic_seconds) -> None:
        self._quiet = quiet
        self._clock = clock
        self._terminal = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self._last = ""
        self._printed = ""
        """The last line that was printed without a terminal."""
        self._said: set[str] = set()
        self._began_s = self._printed_at_s = clock()

    def show(self, text: str) -> None:
        """Replace the line. Without a terminal, print it only if it differs from earlier ones in more than a countdown
        or an ID."""
        text = output.plain(text)
        if self._quiet or text == self._last:
            return
        before, self._last = self._last, text
        if self._terminal:
            output.tell(f"{_back_over(before)}{text}")
        elif (meant := _PASSING.sub("", text)) not in self._said and len(self._said) < AT_ONCE_MAX:
            self._said.add(meant)
            self._tell(text)
        else:
            self.remind()

    def remind(self) -> None:
        """Without a terminal, repeat the last line once nothing was printed for `REMIND_S`."""
        now_s = self._clock()
        if self._last and not self._terminal and now_s - self._printed_at_s >= REMIND_S:
            self._tell(f"{self._last} (after {now_s - self._began_s:.0f} s)")

    def _tell(self, line: str) -> None:
        self._printed_at_s = self._clock()
        self._printed = self._last
        output.tell(f"{line}\n")

    def end(self) -> None:
        """Finish the display with its last line."""
        if self._terminal and self._last:
            output.tell("\n")
        elif _PASSING.sub("", self._last) != _PASSING.sub("", self._printed):
            self._tell(self._last)


def _back_over(text: str) -> str:
    """What moves a terminal's cursor back to where `text` began, and clears everything from there on."""
    rows_up = max(0, len(text) - 1) // shutil.get_terminal_size().columns
    return (f"\x1b[{rows_up}A" if rows_up else "") + "\r\x1b[J"


@frozen
class _Hopeless(Exception):
    """Waiting alone will not help the service."""

    progress: ServiceProgress


def wait_for_service(context: Context, service: Service, wait: Wait, removal: bool = False) -> None:
    """Wait until the service has converged, or with `removal` until it is gone.

    If that does not happen, the command ends with the exit code that says why.
    """
    try:
        _follow(context, service, wait, removal)
    except _Hopeless as it:
        name = service.spec.name
        _tell_last_lines(context, it.progress.failed_task)
        advice = "" if it.progress.failed_task else _advice(context, service)
        hint = f"the cluster keeps trying; see swarm svc why {name}, or wait longer with --timeout 10m"
        hint = f"to place it: {advice}\n{hint}" if advice else hint
        stop(f"{name} has not converged: {it.progress.hopeless}", ExitCode.FAILED, hint)


def _advice(context: Context, service: Service) -> str:
    """The smallest change that would let a waiting task be placed, as `svc why` shows it; empty when none is known."""
    try:
        why = context.ask_quietly(ExplainService(service.id), timeout_s=LAST_LINES_TIMEOUT_S)
    except SwarmError:
        return ""
    return next((slot.advice for slot in why.slots if slot.advice), "")


def _follow(context: Context, service: Service, wait: Wait, removal: bool) -> None:
    """Wait as `wait_for_service` does, but raise `_Hopeless` instead of explaining it."""
    name = service.spec.name
    display = Display(wait.quiet)
    last: ServiceProgress | None = None
    try:
        patience_s = wait.patience_s if wait.timeout_s is None else 0.0
        request = WatchService(service.id) if removal else WatchService(service.id, _hold_s(service, wait), patience_s)
        for last in items(context, request, wait, display):
            display.show(_service_line(name, last, removal))
            if last.removed:
                break
            if last.failed and not removal:
                display.end()
                _tell_last_lines(context, last.failed_task)
                why = "" if last.last_error in last.text else f"; the last task {last.last_error}"
                back = f"swarm svc rollback {name} undoes the update" if last.can_return else ""
                stop(f"{name} failed: {last.text}{why}", ExitCode.FAILED, back)
            if last.hopeless:
                display.end()
                raise _Hopeless(last)
            if last.converged and not removal:
                break
    except TimeoutError:
        display.end()
        waited = _service_line(name, last, removal) if last is not None else f"{name}: no status yet"
        hint = f"see swarm svc why {name}; the cluster keeps trying"
        _tell_last_lines(context, last.failed_task if last is not None else TaskId(""))
        stop(f"not converged after {wait.timeout_s:g} s: {waited}", ExitCode.NOT_CONVERGED, hint)
    except KeyboardInterrupt:
        display.end()
        if removal:
            tasks = f"swarm task ls --all --filter service={name}"
            interrupted(f"the removal of {name} continues", f"{tasks} shows what still has to stop")
        interrupted(f"the change of {name} continues", f"swarm svc ps {name} shows its progress")
    display.end()
    output.warn(last.notes if last is not None else ())
    if last is not None and last.removed and not removal:
        stop(f"{name} was removed in the meantime", ExitCode.FAILED)


def _hold_s(service: Service, wait: Wait) -> float:
    """The seconds that tasks must have run: as long as an update monitors them, but at most half of the timeout."""
    monitor_s = (service.spec.update or UpdateConfig()).monitor_s
    return max(HOLD_S_MIN, monitor_s if wait.timeout_s is None else min(monitor_s, wait.timeout_s / 2))


def wait_for_services(context: Context, services: Sequence[Service], wait: Wait) -> None:
    """Wait until all have converged. A failure does not end the wait for the others; the command fails at the end."""
    if len(services) == 1:
        wait_for_service(context, services[0], wait)
        return
    failed = False
    wait = wait.begun()
    hopeless: list[Service] = []
    settled: list[Service] = []
    for service in services:
        try:
            _follow(context, service, evolve(wait, patience_s=GLANCE_S), removal=False)
            settled.append(service)
        except _Hopeless:
            hopeless.append(service)
        except SystemExit as end:
            failed = _is_failure(end)
    others_ended = monotonic_seconds()
    for service in chain(hopeless, _fallen(context, settled if hopeless else settled[:-1], wait)):
        patience_s = max(GLANCE_S, others_ended + PATIENCE_S - monotonic_seconds())
        try:
            wait_for_service(context, service, evolve(wait, patience_s=patience_s))
        except SystemExit as end:
            failed = _is_failure(end)
    if failed:
        raise SystemExit(int(ExitCode.FAILED))


def _fallen(context: Context, settled: Sequence[Service], wait: Wait) -> Iterator[Service]:
    """Yield the services that converged and fell back while others were waited for; none once the timeout is over."""
    for service in settled:
        try:
            now = next(items(context, WatchService(service.id), wait, Display(quiet=True)), None)
        except TimeoutError:
            return
        if now is not None and not now.converged:
            yield service


def _is_failure(end: SystemExit) -> bool:
    """True for a failed service; any other exit is raised again and ends the whole command."""
    if end.code != ExitCode.FAILED:
        raise end
    return True


def _tell_last_lines(context: Context, task: TaskId) -> None:
    """Print the last output lines of the task that failed last, if its node can still provide them."""
    if not task:
        return
    try:
        for item in context.stream(FollowLogs(task, tail=LAST_LINES), timeout_s=LAST_LINES_TIMEOUT_S):
            if item.line is not None:
                said = item.line.data.decode(errors="replace")  # with its colours
                output.tell(f"{item.task_name}@{output.plain(item.node_name)} | {said}\n")
    except SwarmError:
        pass  # the verdict stands without them


def _service_line(name: str, progress: ServiceProgress, removal: bool) -> str:
    if removal:
        return ", ".join([f"{name}: {progress.text}", *progress.blocked[:2]])
    counts = f"{progress.running}/{progress.desired}" if progress.desired else ""
    if progress.converged and counts:
        return f"{name}: {progress.text}" + (" and stable" if progress.text.endswith("running") else "")
    has_counts = not counts or progress.text.startswith(f"{progress.running} of {progress.desired} ")
    has_error = progress.last_error in progress.text  # always true for an empty one
    failure = "" if has_error else f"the last one {progress.last_error}"
    parts = ["" if has_counts else counts, progress.text, *progress.blocked[:2], failure]
    return f"{name}: " + ", ".join(part for part in parts if part)


def wait_for_drain(context: Context, node: Node, wait: Wait) -> None:
    """Wait until the node has no tasks and no migrating volumes, then warn of the data that stays on it."""
    name = node.description.hostname or node.id
    display = Display(wait.quiet)
    last: DrainProgress | None = None
    try:
        for last in items(context, WatchDrain(node.id), wait, display):
            blocked = "".join(f", {text}" for text in last.blocked[:2])
            what = "drained" if last.converged else f"{_count_remaining(last)} still here"
            display.show(f"{name}: {what}{blocked}")
            if last.converged:
                break
    except TimeoutError:
        display.end()
        remaining = _count_remaining(last) if last is not None else "all tasks"
        stop(f"{name} not drained after {wait.timeout_s:g} s: {remaining} still there", ExitCode.NOT_CONVERGED)
    except KeyboardInterrupt:
        display.end()
        interrupted(f"the drain of {name} continues", f"swarm node inspect {name} shows what still runs there")
    display.end()
    if last is not None:
        output.warn(last.left_behind)


def _count_remaining(progress: DrainProgress) -> str:
    return output.tasks(progress.remaining) if progress.remaining else output.counted(progress.migrating, "volume")


def interrupted(what_goes_on: str, how_to_follow: str) -> NoReturn:
    """End the command after Ctrl-C, which is not an error and undoes nothing."""
    output.note(f"no longer waiting: {what_goes_on}; {how_to_follow}")
    raise SystemExit(int(ExitCode.NOT_CONVERGED))


def items(context: Context, request: Subscribe[T], wait: Wait, display: Display) -> Iterator[T]:
    """Yield the stream's items, opening it again after a change of leader. Raises `TimeoutError` when the wait is
    over."""
    wait = wait.begun()
    attempts, said = 0, ""
    while True:
        opened = monotonic_seconds()
        try:
            yield from context.stream(request, timeout_s=wait.left_s(), idle=display.remind)
            return
        except SwarmError as error:
            if error.code is ErrorCode.TIMEOUT and wait.left_s() == 0.0:
                raise TimeoutError from None
            if monotonic_seconds() >= opened + STEADY_S:
                attempts, said = 0, ""
            attempts += 1
            if error.code not in _AGAIN or attempts == RESUBSCRIBE_MAX:
                fail(error)
            if error.text != said:
                output.note(f"note: {error.text}; asking again")
            said = error.text
            pause(RESUBSCRIBE_PAUSE_S)
