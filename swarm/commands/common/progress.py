"""Waits for changes to converge and shows progress on stderr: what is pending, why, and for how long.

On a terminal, one status text is rewritten in place, however many rows it takes. Otherwise a line is printed for each
new status, with periodic reminders. Ctrl-C stops only the waiting: the command reports that the change continues and
how to follow it.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import NoReturn, TypeVar

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error, fail
from swarm.model.ids import TaskId
from swarm.model.objects import Node, Service
from swarm.model.reports.progress import DrainProgress, ServiceProgress, compute_stable_period_s
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Subscribe
from swarm.wire.messages.control import (
    ExplainService,
    FollowLogs,
    WatchDrain,
    WatchService,
)

T = TypeVar("T")

STALL_GRACE_S = 30.0
"""Seconds to keep waiting for a stalled service when no timeout was given. The grace period is needed because the
service's dependencies may still be starting.
"""
SHORT_STALL_GRACE_S = 1.0
"""Seconds to keep waiting for a stalled service while other services are still pending. The stalled service may depend
on a pending service, so it is checked again later.
"""
RESUBSCRIBE_ATTEMPTS_MAX = 60
"""The maximum number of attempts to reopen a broken progress stream. Including the retry delays, the attempts take
about half a minute, which is long enough for an upgrade.
"""
RESUBSCRIBE_DELAY_S = 0.5
STREAM_HEALTHY_AFTER_S = 30.0
"""Seconds after which a stream is considered healthy and the attempt counter is reset."""
REMINDER_INTERVAL_S = 10.0
"""Seconds without output after which the last progress line is repeated when there is no terminal. Without the
reminder, the command would appear to hang.
"""
_RETRYABLE_CODES = frozenset(
    {ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.OVERRUN, ErrorCode.ACTOR_DIED, ErrorCode.TIMEOUT}
)
LOG_TAIL_LINES = 5
"""The number of trailing output lines of a failed task to show with the error. This is enough to include an error
message and where it came from.
"""
LOG_TAIL_TIMEOUT_S = 3.0
_VOLATILE_TEXT_PATTERN = re.compile(r"\b\d+ s\b|\b(?=[a-z]*\d)[0-9a-z]{12,}\b")
"""Matches countdowns and IDs. They differ for each task or container, and would make the same error look new each time."""
IMMEDIATE_LINES_MAX = 5
"""The number of progress lines that are printed without delay when there is no terminal. Later lines are printed
`REMINDER_INTERVAL_S` apart, to avoid flooding a log file.
"""


@frozen
class WaitOptions:
    """The options that control how a command waits for convergence. The command can return immediately, wait until a
    timeout, or (with no timeout) wait until the service stalls.
    """

    detach: bool = False
    timeout_s: float | None = None
    quiet: bool = False
    until_s: float | None = None
    """The deadline in monotonic seconds, set once the wait has started."""
    patience_s: float = STALL_GRACE_S
    """Seconds to keep waiting for a stalled service if no timeout was given."""

    def start_timer(self) -> WaitOptions:
        """Return these options with the deadline set. All waits that use the result share one timeout."""
        if self.timeout_s is None or self.until_s is not None:
            return self
        return evolve(self, until_s=monotonic_seconds() + self.timeout_s)

    def get_remaining_s(self) -> float | None:
        """Return the seconds left until the deadline, or None if there is none."""
        return None if self.until_s is None else max(0.0, self.until_s - monotonic_seconds())


class ProgressDisplay:
    """Displays the progress line. `clock` must return monotonic seconds."""

    def __init__(self, quiet: bool, clock: Callable[[], float] = monotonic_seconds) -> None:
        self._quiet = quiet
        self._clock = clock
        self._terminal = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self._last = ""
        self._printed = ""
        """The last line that was printed without a terminal."""
        self._seen: set[str] = set()
        self._began_s = self._printed_at_s = clock()

    def show(self, text: str) -> None:
        """Replace the progress line with `text`. When there is no terminal, print `text` only if it is new. A line that
        differs from an earlier line only in a countdown or an ID is not considered new.
        """
        text = output.sanitize(text)
        if self._quiet or text == self._last:
            return
        before, self._last = self._last, text
        if self._terminal:
            output.write_stderr(f"{_build_erase_sequence(before)}{text}")
        elif (meant := _VOLATILE_TEXT_PATTERN.sub("", text)) not in self._seen and len(
            self._seen
        ) < IMMEDIATE_LINES_MAX:
            self._seen.add(meant)
            self._print_line(text)
        else:
            self.remind()

    def remind(self) -> None:
        """Repeat the last line if there is no terminal and nothing was printed for `REMINDER_INTERVAL_S`."""
        now_s = self._clock()
        if self._last and not self._terminal and now_s - self._printed_at_s >= REMINDER_INTERVAL_S:
            self._print_line(f"{self._last} (after {now_s - self._began_s:.0f} s)")

    def _print_line(self, line: str) -> None:
        self._printed_at_s = self._clock()
        self._printed = self._last
        output.write_stderr(f"{line}\n")

    def reset(self) -> None:
        """Start a new progress line after `end`, leaving the last one in place."""
        self._last = self._printed = ""
        self._seen.clear()

    def end(self) -> None:
        """Finish the display with its last line."""
        if self._terminal and self._last:
            output.write_stderr("\n")
        elif _VOLATILE_TEXT_PATTERN.sub("", self._last) != _VOLATILE_TEXT_PATTERN.sub("", self._printed):
            self._print_line(self._last)


def _build_erase_sequence(text: str) -> str:
    """Return the escape sequence that moves the cursor back to the start of `text` and clears everything after it."""
    rows_up = max(0, len(text) - 1) // shutil.get_terminal_size().columns
    return (f"\x1b[{rows_up}A" if rows_up else "") + "\r\x1b[J"


@frozen
class _ServiceStalled(Exception):
    """Raised when a service is stalled, so that waiting longer will not help."""

    progress: ServiceProgress


def wait_for_service(context: Context, service: Service, wait: WaitOptions, is_removal: bool = False) -> None:
    """Wait until the service has converged or, if `is_removal` is set, until it has been removed.

    If the wait fails, exit with the exit code that matches the cause.
    """
    try:
        _follow_service(context, service, wait, is_removal)
    except _ServiceStalled as it:
        name = service.spec.name
        print_log_tail(context, it.progress.failed_task)
        advice = "" if it.progress.failed_task else fetch_placement_advice(context, service.id)
        hint = f"the cluster keeps trying; see `swarm svc why {name}`, or wait longer with --timeout 10m"
        hint = f"to place it: {advice}\n{hint}" if advice else hint
        exit_with_error(f"{name} has not converged: {it.progress.hopeless}", ExitCode.FAILED, hint)


def fetch_placement_advice(context: Context, name_or_id: str) -> str:
    """Return the smallest change that would let a pending task be scheduled, as `svc why` shows it, or "" if none is known."""
    try:
        explanation = context.ask_or_raise(ExplainService(name_or_id), timeout_s=LOG_TAIL_TIMEOUT_S)
    except SwarmError:
        return ""
    return next((slot.advice for slot in explanation.slots if slot.advice), "")


def _follow_service(context: Context, service: Service, wait: WaitOptions, is_removal: bool) -> None:
    """Wait like `wait_for_service`, but raise `_ServiceStalled` for a stalled service instead of exiting."""
    name = service.spec.name
    display = ProgressDisplay(wait.quiet)
    last: ServiceProgress | None = None
    try:
        patience_s = wait.patience_s if wait.timeout_s is None else 0.0
        request = (
            WatchService(service.id)
            if is_removal
            else WatchService(service.id, compute_stable_period_s(service.spec, wait.timeout_s), patience_s)
        )
        for last in iter_progress(context, request, wait, display):
            display.show(format_service_progress(name, last, is_removal))
            if last.removed:
                break
            if last.failed and not is_removal:
                display.end()
                print_log_tail(context, last.failed_task)
                task_error = "" if last.last_error in last.text else f"; the last task {last.last_error}"
                exit_with_error(
                    f"{name} failed: {last.text}{task_error}", ExitCode.FAILED, _format_failure_hint(name, last)
                )
            if last.hopeless:
                display.end()
                raise _ServiceStalled(last)
            if last.converged and not is_removal:
                break
    except TimeoutError:
        display.end()
        waited = format_service_progress(name, last, is_removal) if last is not None else f"{name}: no status yet"
        hint = f"see `swarm svc why {name}`; the cluster keeps trying"
        print_log_tail(context, last.failed_task if last is not None else TaskId(""))
        exit_with_error(f"not converged after {wait.timeout_s:g} s: {waited}", ExitCode.NOT_CONVERGED, hint)
    except KeyboardInterrupt:
        display.end()
        if is_removal:
            tasks = f"swarm task ls --all --filter service={name}"
            exit_after_interrupt(
                f"the removal of {name} continues", f"run `{tasks}` to list the tasks that have not stopped yet"
            )
        exit_after_interrupt(f"the update of {name} continues", f"run `swarm svc ps {name}` to see the progress")
    display.end()
    output.warn(last.notes if last is not None else ())
    if last is not None and last.removed and not is_removal:
        exit_with_error(f"{name} was removed in the meantime", ExitCode.FAILED)


def _format_failure_hint(name: str, progress: ServiceProgress) -> str:
    """Return the commands that get a failed service going again, or an empty string if none is known."""
    hints = []
    if job := progress.failed_job:
        hints.append(
            f"correct job {job}, or retry it with `swarm svc run {job}`; {name} continues once it has completed"
        )
    if progress.can_return:
        hints.append(f"run `swarm svc rollback {name}` to undo the update")
    return "\n".join(hints)


def wait_for_services(context: Context, services: Sequence[Service], wait: WaitOptions) -> None:
    """Wait until all services have converged. If a service fails, keep waiting for the remaining services, and exit
    with an error at the end.
    """
    if len(services) == 1:
        wait_for_service(context, services[0], wait)
        return
    failed = False
    wait = wait.start_timer()
    stalled: list[Service] = []
    settled: list[Service] = []
    # First pass: skip a stalled service quickly, since it may depend on a later one.
    for service in services:
        try:
            _follow_service(context, service, evolve(wait, patience_s=SHORT_STALL_GRACE_S), is_removal=False)
            settled.append(service)
        except _ServiceStalled:
            stalled.append(service)
        except SystemExit as end:
            failed = _is_service_failure_exit(end)
    others_ended = monotonic_seconds()
    # Second pass: give stalled services the full grace period, and recheck those that have regressed.
    for service in chain(stalled, _iter_regressed_services(context, settled if stalled else settled[:-1], wait)):
        patience_s = max(SHORT_STALL_GRACE_S, others_ended + STALL_GRACE_S - monotonic_seconds())
        try:
            wait_for_service(context, service, evolve(wait, patience_s=patience_s))
        except SystemExit as end:
            failed = _is_service_failure_exit(end)
    if failed:
        raise SystemExit(int(ExitCode.FAILED))


def _iter_regressed_services(
    context: Context, converged_services: Sequence[Service], wait: WaitOptions
) -> Iterator[Service]:
    """Yield the services that converged earlier but regressed while the command was waiting for other services. Stop
    once the timeout has expired.
    """
    for service in converged_services:
        try:
            now = next(iter_progress(context, WatchService(service.id), wait, ProgressDisplay(quiet=True)), None)
        except TimeoutError:
            return
        if now is not None and not now.converged:
            yield service


def _is_service_failure_exit(exit_error: SystemExit) -> bool:
    """Return True if `exit_error` reports a failed service. Re-raise any other `SystemExit`, which stops the whole command."""
    if exit_error.code != ExitCode.FAILED:
        raise exit_error
    return True


def print_log_tail(context: Context, task: TaskId) -> None:
    """Print the last output lines of the most recently failed task, if its node can still provide them."""
    if not task:
        return
    try:
        for item in context.stream(FollowLogs(task, tail=LOG_TAIL_LINES), timeout_s=LOG_TAIL_TIMEOUT_S):
            if item.line is not None:
                source = output.sanitize(f"{item.task_name}@{item.node_name}")
                for text in output.escape_for_terminal(item.line.data).decode().split("\n"):
                    output.write_stderr(f"{source} | {text}\n")
    except SwarmError:
        pass  # The error is still reported without them.


def format_service_progress(name: str, progress: ServiceProgress, is_removal: bool) -> str:
    if is_removal:
        return ", ".join([f"{name}: {progress.text}", *progress.blocked[:2]])
    counts = f"{progress.running}/{progress.desired}" if progress.desired else ""
    if progress.converged and counts:
        return f"{name}: {progress.text}" + (" and stable" if progress.text.endswith("running") else "")
    has_counts = not counts or progress.text.startswith(f"{progress.running} of {progress.desired} ")
    has_error = progress.last_error in progress.text  # Always true for an empty error.
    failure = "" if has_error else f"the last task {progress.last_error}"
    parts = ["" if has_counts else counts, progress.text, *progress.blocked[:2], failure]
    return f"{name}: " + ", ".join(part for part in parts if part)


def wait_for_drain(context: Context, node: Node, wait: WaitOptions) -> None:
    """Wait until the node's tasks and volumes have left and the replacements run, then warn about any data that remains on it."""
    name = node.description.hostname or node.id
    display = ProgressDisplay(wait.quiet)
    last: DrainProgress | None = None
    try:
        for last in iter_progress(context, WatchDrain(node.id), wait, display):
            blocked = "".join(f", {text}" for text in last.blocked[:2])
            status = "drained" if last.converged else _describe_remaining(last, "still here")
            display.show(f"{name}: {status}{blocked}")
            if last.converged:
                break
    except TimeoutError:
        display.end()
        causes = (
            ["all tasks still on the node"]
            if last is None
            else [_describe_remaining(last, "still on the node"), *last.blocked]
        )
        exit_with_error(
            f"{name} not drained after {wait.timeout_s:g} s: {', '.join(causes)}",
            ExitCode.NOT_CONVERGED,
            f"the drain continues; `swarm node activate {name}` ends it, and --stop-pinned stops tasks that cannot move",
        )
    except KeyboardInterrupt:
        display.end()
        exit_after_interrupt(
            f"the drain of {name} continues", f"run `swarm node inspect {name}` to see what still runs on the node"
        )
    display.end()
    if last is not None:
        output.warn(last.left_behind)


def _describe_remaining(progress: DrainProgress, where: str) -> str:
    if progress.remaining:
        return f"{output.format_task_count(progress.remaining)} {where}"
    if progress.migrating:
        return f"{output.format_count(progress.migrating, 'volume')} {where}"
    return "waiting for the replacements"


def exit_after_interrupt(continuing_message: str, follow_hint: str) -> NoReturn:
    """Exit after Ctrl-C, and tell the user that the change continues in the background. The interruption is not
    reported as an error, and nothing is rolled back.
    """
    output.note(f"no longer waiting: {continuing_message}; {follow_hint}")
    raise SystemExit(int(ExitCode.NOT_CONVERGED))


def iter_progress(context: Context, request: Subscribe[T], wait: WaitOptions, display: ProgressDisplay) -> Iterator[T]:
    """Yield a stream's items, reopening it after a leader change. Raises `TimeoutError` when the wait times out."""
    wait = wait.start_timer()
    attempts, last_error = 0, ""
    while True:
        opened = monotonic_seconds()
        try:
            yield from context.stream(request, timeout_s=wait.get_remaining_s(), idle=display.remind)
            return
        except SwarmError as error:
            if error.code is ErrorCode.TIMEOUT and wait.get_remaining_s() == 0.0:
                raise TimeoutError from None
            if monotonic_seconds() >= opened + STREAM_HEALTHY_AFTER_S:
                attempts, last_error = 0, ""
            attempts += 1
            if error.code not in _RETRYABLE_CODES or attempts == RESUBSCRIBE_ATTEMPTS_MAX:
                fail(error)
            if error.text != last_error:
                output.note(f"note: {error.text}; retrying")
            last_error = error.text
            sleep_blocking(RESUBSCRIBE_DELAY_S)
