"""Runs woken actors and connections inline, in the current step of trio's event loop, instead of waking their tasks.

Waking a task costs one pass of the event loop (about 20 us), and a single write goes through a dozen actors and
connections on three managers. Inside `with step():`, an actor or connection that receives work is added to a queue
instead. The queue is run in order when the outermost `step` exits. Connections, and actors whose turns may be long, run
only when no other actor is waiting, so that a connection can send everything produced up to that point. Work that has
to block, or that is left over after `STEP_BUDGET_S`, goes to its own task as usual.

This module does not decide what may run inline; callers pass it `InlineRunner`s.
"""

from __future__ import annotations

import threading
from collections import deque
from types import TracebackType
from typing import Protocol

import trio

STEP_BUDGET_S = 0.002
"""The time limit of a step, in seconds. Any work that remains after this time is left to each actor's or connection's
own task. The value equals the time limit for an actor's batch of turns.
"""
RUNS_PER_STEP_MAX = 128
"""The maximum number of queue entries that run in one step. This limit is also what ends a step under a virtual clock,
where time does not advance during the step.
"""


class InlineRunner(Protocol):
    """An actor or connection whose pending work can run inline in the current step."""

    def run_inline(self) -> None:
        """Do the pending work now. This must not raise or block."""
        ...

    def wake_task(self) -> None:
        """Wake the runner's own task to do the pending work."""
        ...


class _StepState(threading.local):
    """The state of the current step, if one is open. It is thread-local because each event loop runs in its own thread."""

    def __init__(self) -> None:
        self.is_open = False
        self.first: deque[InlineRunner] = deque()
        self.last: deque[InlineRunner] = deque()


_step = _StepState()


def schedule_in_step(runner: InlineRunner, *, last: bool = False) -> bool:
    """Queue `runner` to run in the current step. Return False if no step is open. A runner must be queued at most once
    at a time.

    Entries queued with `last` run after all others, so that they see everything the others produced.
    """
    if not _step.is_open:
        return False
    (_step.last if last else _step.first).append(runner)
    return True


def is_in_step() -> bool:
    """Return True if a step is open. Inside a step, any actor's turn may run inline, so the current task does not
    identify the running actor.
    """
    return _step.is_open


class step:
    """A context manager that runs woken actors and connections inline when it exits. Do not await inside it."""

    __slots__ = ("_outermost",)

    def __enter__(self) -> None:
        self._outermost = not _step.is_open
        _step.is_open = True

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._outermost:
            try:
                if _step.first or _step.last:
                    _drain_queues(_step.first, _step.last)
            finally:
                _step.is_open = False


def _drain_queues(normal_queue: deque[InlineRunner], last_queue: deque[InlineRunner]) -> None:
    budget_ends_at = trio.current_time() + STEP_BUDGET_S
    for _ in range(RUNS_PER_STEP_MAX):
        (normal_queue or last_queue).popleft().run_inline()
        if not (normal_queue or last_queue):
            return
        if trio.current_time() >= budget_ends_at:
            break
    # The budget is used up, so hand the rest to their own tasks.
    while normal_queue or last_queue:
        (normal_queue or last_queue).popleft().wake_task()
