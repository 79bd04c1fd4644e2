"""Waits for an operation and shows its progress on stderr: what is pending, why, and for how long.

A command makes its change once, and then calls `wait_for` with a source of states (`stream` or `poll`) and a function
that describes each state. Reconnecting, `--timeout` and Ctrl-C are handled here, for every command.

On a terminal, one status text is rewritten in place, however many rows it takes. Otherwise a line is printed for each
new status, with periodic reminders. Ctrl-C stops only the waiting: the command reports that the change continues and
how to follow it.
"""

from __future__ import annotations

import math
import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Generic, Protocol, TypeVar, cast

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, ExitCode, exit_with_error, fail
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe

T = TypeVar("T")

STALL_GRACE_S = 30.0
"""Seconds to keep waiting for a stalled service when no timeout was given. The grace period is needed because the
service's dependencies may still be starting.
"""
POLL_INTERVAL_S = 0.5
POLL_TIMEOUT_S_MIN = 2.0
"""Seconds that a poll's request may take even at the deadline, so that the last poll can still succeed."""
SILENCE_S_MAX = 2.0
"""Seconds after which a wait that has no progress to show names its goal."""
RESUBSCRIBE_ATTEMPTS_MAX = 60
"""The maximum number of attempts to reconnect during a wait. Including the retry delays, the attempts take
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

    def apply_default_timeout(self, timeout_s: float) -> WaitOptions:
        """Return these options with `timeout_s`, unless they already have a timeout."""
        return evolve(self, timeout_s=timeout_s) if self.timeout_s is None else self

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

    def remind(self, fallback: str = "") -> None:
        """Repeat the last line if there is no terminal and nothing was printed for `REMINDER_INTERVAL_S`. If there has
        been no line for `SILENCE_S_MAX`, show `fallback`.
        """
        now_s = self._clock()
        if not self._last and now_s - self._printed_at_s >= SILENCE_S_MAX:
            self.show(fallback)
        elif self._last and not self._terminal and now_s - self._printed_at_s >= REMINDER_INTERVAL_S:
            self._print_line(f"{self._last} (after {now_s - self._began_s:.0f} s)")

    def _print_line(self, line: str) -> None:
        self._printed_at_s = self._clock()
        self._printed = self._last
        output.write_stderr(f"{line}\n")

    def end(self) -> None:
        """Finish the progress line and leave it in place. The next `show` starts a new one."""
        if self._terminal and self._last:
            output.write_stderr("\n")
        elif _VOLATILE_TEXT_PATTERN.sub("", self._last) != _VOLATILE_TEXT_PATTERN.sub("", self._printed):
            self._print_line(self._last)
        self._last = self._printed = ""
        self._seen.clear()
        self._printed_at_s = self._clock()


def _build_erase_sequence(text: str) -> str:
    """Return the escape sequence that moves the cursor back to the start of `text` and clears everything after it."""
    rows_up = max(0, len(text) - 1) // shutil.get_terminal_size().columns
    return (f"\x1b[{rows_up}A" if rows_up else "") + "\r\x1b[J"


@frozen
class Pending:
    """The wait continues. `text` says what is still missing; if it is empty, the progress line stays as it is."""

    text: str = ""


@frozen
class Done:
    """The wait is over. `text`, if any, is the last progress line."""

    text: str = ""


@frozen
class Failed:
    """The operation cannot succeed, so the command exits with this error."""

    error: str


Status = Pending | Done | Failed


@frozen
class Goal:
    """What a command is waiting for, as its messages name it."""

    subject: str
    """A noun phrase, such as `the drain of w1`."""
    hint: str = ""
    """How to follow the operation if the wait ends early."""
    prefix: str = ""
    """The start of each progress line. Errors omit it, because they name the subject."""
    survives_interrupt: bool = True
    """False to let `KeyboardInterrupt` through, because Ctrl-C undoes the operation or leaves it unfinished."""
    retries_forever: bool = False
    """True if only the timeout limits the attempts to reconnect."""


Source = Callable[[WaitOptions, Callable[[], None]], Iterator[T]]
"""Yields an operation's states, and raises `AskTimeout` at the deadline. It calls its second argument while idle.

A source is called again after each outage, so every request that it sends must be safe to repeat.
"""


class Ask(Protocol):
    """Sends a request and returns the reply. Raises `SwarmError`."""

    def __call__(self, request: Request[T], /) -> T: ...


def bind_ask(context: Context, wait: WaitOptions) -> Ask:
    """Return a function for a source's requests, which gives up on a silent daemon at about the wait's deadline."""

    def ask(request: Request[T]) -> T:
        remaining_s = wait.get_remaining_s()
        limit_s = math.inf if remaining_s is None else max(remaining_s, POLL_TIMEOUT_S_MIN)
        return context.ask_or_raise(request, min(limit_s, DAEMON_REQUEST_TIMEOUT_S))

    return ask


def ask_or_none(ask: Ask, request: Request[T]) -> T | None:
    """Return the reply, or None if the requested object does not exist."""
    try:
        return ask(request)
    except SwarmError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return None


def stream(context: Context, request: Subscribe[T]) -> Source[T]:
    """Return a source that subscribes to `request`."""
    return lambda wait, idle: context.stream(request, timeout_s=wait.get_remaining_s(), idle=idle)


def poll(context: Context, fetch: Callable[[Ask], T], interval_s: float = POLL_INTERVAL_S) -> Source[T]:
    """Return a source that calls `fetch` repeatedly. `fetch` must not use `context.ask`, which exits on an error."""
    return lambda wait, idle: poll_locally(lambda: fetch(bind_ask(context, wait)), interval_s)(wait, idle)


def poll_locally(check: Callable[[], T], interval_s: float) -> Source[T]:
    """Return a source that calls `check` repeatedly, and at least once. Use `poll` for requests to the daemon."""

    def iter_states(wait: WaitOptions, idle: Callable[[], None]) -> Iterator[T]:
        yield check()
        while wait.get_remaining_s() != 0:
            idle()
            sleep_blocking(interval_s)
            yield check()
        raise AskTimeout("the wait timed out")

    return iter_states


@frozen
class WaitResult(Generic[T]):
    """How a wait ended: it is done, it was ended by `error`, or it timed out."""

    goal: Goal
    timeout_s: float | None
    state: T | None = None
    """The last state that arrived."""
    text: str = ""
    """The last progress line."""
    is_done: bool = False
    error: SwarmError | None = None

    @property
    def has_timed_out(self) -> bool:
        return not self.is_done and self.error is None

    def get_or_exit(self, timeout_text: str = "", timeout_hint: str = "") -> T:
        """Return the final state, or exit with an error. The arguments replace the goal's wording for a timeout."""
        if self.error is not None:
            fail(self.error)
        if not self.is_done:
            problem = timeout_text or f"{self.goal.subject} has not finished"
            text = f"{problem} after {self.timeout_s:g} s" + (f": {self.text}" if self.text else "")
            exit_with_error(text, ExitCode.NOT_CONVERGED, timeout_hint or self.goal.hint)
        return cast("T", self.state)


def wait_for(source: Source[T], describe: Callable[[T], Status], wait: WaitOptions, goal: Goal) -> T:
    """Show an operation's progress until `describe` returns `Done`, and return that state. Otherwise exit."""
    return try_wait_for(source, describe, wait, goal).get_or_exit()


def try_wait_for(
    source: Source[T],
    describe: Callable[[T], Status],
    wait: WaitOptions,
    goal: Goal,
    display: ProgressDisplay | None = None,
) -> WaitResult[T]:
    """Wait like `wait_for`, but return after a timeout or an error. Pass `display` if `describe` also prints."""
    display = display or ProgressDisplay(wait.quiet)
    result: WaitResult[T] = WaitResult(goal, wait.timeout_s)
    try:
        for state in _iter_states(source, wait.start_timer(), goal, display):
            status = describe(state)
            if isinstance(status, Failed):
                raise SwarmError(ErrorCode.PRECONDITION, status.error, {"hint": goal.hint})
            if status.text:
                display.show(goal.prefix + status.text)
            result = evolve(result, state=state, text=status.text or result.text)
            if isinstance(status, Done):
                return evolve(result, is_done=True)
        raise SwarmError(ErrorCode.PRECONDITION, f"{goal.subject} was canceled before it finished", {"hint": goal.hint})
    except TimeoutError as timeout:
        text = f"no status of {goal.subject} yet" if result.state is None else result.text
        return evolve(result, text="; ".join(filter(None, (text, str(timeout)))))
    except SwarmError as error:
        return evolve(result, error=error)
    except KeyboardInterrupt:
        if not goal.survives_interrupt:
            raise
        display.end()
        output.note(f"no longer waiting: {goal.subject} continues; {goal.hint}")
        raise SystemExit(int(ExitCode.NOT_CONVERGED)) from None
    finally:
        display.end()


def _iter_states(source: Source[T], wait: WaitOptions, goal: Goal, display: ProgressDisplay) -> Iterator[T]:
    """Yield the source's states, and reopen it after a daemon restart or a leader change.

    Raises `TimeoutError` at the deadline, with the text of the current outage if there is one. Raises `SwarmError` if
    a request is refused or the outage lasts too long.
    """
    attempts, is_connected = 0, True
    idle = partial(display.remind, f"waiting for {goal.subject}")
    while True:
        opened_s = monotonic_seconds()
        try:
            for state in source(wait, idle):
                is_connected = True
                yield state
            return
        except SwarmError as error:
            if error.code not in _RETRYABLE_CODES:
                raise
            if wait.get_remaining_s() == 0:
                raise TimeoutError("" if error.code is ErrorCode.TIMEOUT else error.text) from None
            was_healthy = is_connected and monotonic_seconds() >= opened_s + STREAM_HEALTHY_AFTER_S
            attempts = 1 if was_healthy else attempts + 1
            if attempts == RESUBSCRIBE_ATTEMPTS_MAX and not goal.retries_forever:
                hint = f"{goal.subject} may still finish; {goal.hint}" if goal.survives_interrupt else ""
                raise SwarmError(error.code, error.text, {"hint": hint, **error.details}) from None
        if is_connected:
            display.end()
            output.note(f"note: lost contact with the cluster while waiting for {goal.subject}; retrying")
        is_connected = False
        idle()
        sleep_blocking(RESUBSCRIBE_DELAY_S)
