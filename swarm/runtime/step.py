"""Runs woken actors and connections within the current step of trio's loop, instead of waking their tasks.

Waking a task costs a pass of trio's loop, some 20 us, and one write passes through a dozen actors and connections on
three managers. Inside `with step():`, each actor or connection that gets work joins a queue instead. When the outermost
`step` ends, the queue runs in order. Connections, and actors whose turns may be long, run only when no other actor
waits, so that a connection sends everything that was produced by then. Work that has to wait, and what is left after
`STEP_S`, goes to its own task as usual.

This module does not decide what may run this way; callers hand it `Prompt`s.
"""

from __future__ import annotations

import threading
from collections import deque
from types import TracebackType
from typing import Protocol

import trio

STEP_S = 0.002
"""Seconds after which the rest of the queue is left to its tasks. As long as an actor's batch of turns."""
STEP_ROUNDS = 128
"""Most entries that run in one step. It also bounds a step under a virtual clock, which stands still."""


class Prompt(Protocol):
    """An actor or a connection with work to do."""

    def now(self) -> None:
        """Do the work at hand. Must not raise and must not wait."""
        ...

    def later(self) -> None:
        """Wake its task to do the work."""
        ...


class _Step(threading.local):
    """The current step, if one is open. Each loop has its own thread."""

    def __init__(self) -> None:
        self.is_open = False
        self.first: deque[Prompt] = deque()
        self.last: deque[Prompt] = deque()


_step = _Step()


def in_this_step(woken: Prompt, *, last: bool = False) -> bool:
    """Queue `woken` for the current step, at most once at a time. False when no step is open.

    Entries with `last` run when no others are left, so that they see everything the others produced.
    """
    if not _step.is_open:
        return False
    (_step.last if last else _step.first).append(woken)
    return True


def is_in_step() -> bool:
    """Return whether a step is open. The running code may then be a turn of any actor, whichever task it runs in."""
    return _step.is_open


class step:
    """A context in which woken actors and connections run before it ends. Await nothing inside it."""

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
                    _finish(_step.first, _step.last)
            finally:
                _step.is_open = False


def _finish(first: deque[Prompt], last: deque[Prompt]) -> None:
    over = trio.current_time() + STEP_S
    for _ in range(STEP_ROUNDS):
        (first or last).popleft().now()
        if not (first or last):
            return
        if trio.current_time() >= over:
            break
    while first or last:
        (first or last).popleft().later()
