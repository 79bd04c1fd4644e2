"""Runs trio with a seed: the same tasks take their steps in the same order in every run.

Only this file replaces trio's internals. Trio shuffles the tasks that are ready, so that no program relies on their
order. Here they are sorted first, and the shuffle is seeded: every order is still possible, but a seed reproduces it.
Trio also cancels tasks in the order of sets, and of a heap that breaks ties by address. That order matters, since an
abort function may wake another task, as when a cancelled call wakes the writer that tells the peer. Here, both keep the
order in which they were filled.

All of this is private to trio. Its version is pinned, and `tests/testing/test_deterministic.py` fails if it changes.
"""

from __future__ import annotations

import gc
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from heapq import heappush
from importlib import import_module
from itertools import count
from math import inf
from typing import Any, TypeVar

import trio

from swarm.testing.sim.virtual_time import VirtualTime, call_at, loop, sleep, wake

_run: Any = import_module("trio._core._run")
_context: Any = _run.GLOBAL_RUN_CONTEXT

T = TypeVar("T")

GARBAGE = (20_000, 20, 100)
"""Thresholds of the garbage collector during a run. With Python's own, it takes a tenth of the time."""


class _Ordered(dict[Any, None]):
    """The operations that trio needs of a set, in the order of insertion."""

    def add(self, one: Any) -> None:
        self[one] = None

    remove = dict.__delitem__


_numbers = count()


def _make_status(self: Any, scope: Any, effectively_cancelled: bool = False, parent: Any = None) -> None:
    """Replaces `CancelStatus.__init__`, so that its tasks and children are cancelled in order."""
    self._scope, self._parent = scope, parent
    self._children, self._tasks = _Ordered(), _Ordered()
    self.effectively_cancelled, self.abandoned_by_misnesting = effectively_cancelled, False
    if parent is not None:
        parent._children[self] = None
        if scope._cancel_called or parent.effectively_cancelled:
            self.recalculate()


def _add_deadline(self: Any, deadline: float, cancel_scope: Any) -> None:
    """Replaces `Deadlines.add`, so that scopes with the same deadline are cancelled in order of insertion."""
    heappush(self._heap, (deadline, next(_numbers), cancel_scope))
    self._active += 1


@trio.lowlevel.enable_ki_protection
def _enter_scope(self: Any) -> Any:
    """Replaces `CancelScope.__enter__`, without the generators that the original uses to register its deadline."""
    if self._has_been_entered:
        raise RuntimeError("Each CancelScope may only be used for a single 'with' block")
    self._has_been_entered = True
    task, now = _context.task, _context.runner.clock.now
    if self._relative_deadline != inf:
        self._deadline, self._relative_deadline = now + self._relative_deadline, inf
    if now >= self._deadline:
        self._cancel(_run.CancelReason(source="deadline"))
    self._cancel_status = _run.CancelStatus(self, parent=task._cancel_status)
    task._activate_cancel_status(self._cancel_status)
    if self._deadline != inf and not self._cancel_called:
        self._registered_deadline = self._deadline
        _context.runner.deadlines.add(self._deadline, self)
    return self


_close_scope = _run.CancelScope._close


@trio.lowlevel.enable_ki_protection
def _leave_scope(self: Any, error: BaseException | None) -> BaseException | None:
    """Replaces `CancelScope._close`. Leaves unusual cases to the original: errors, and scopes closed out of order."""
    status, task = self._cancel_status, _context.task
    if error is not None or status is None or status is not task._cancel_status or status._parent is None:
        return _close_scope(self, error)  # type: ignore[no-any-return]
    if status._children or len(status._tasks) > 1:
        return _close_scope(self, error)  # type: ignore[no-any-return]
    task._activate_cancel_status(status._parent)
    status._parent._children.remove(status)
    self._cancel_status = status._parent = None
    if self._registered_deadline != inf:
        _context.runner.deadlines.remove(self._registered_deadline, self)
        self._registered_deadline = inf
    return None


PROCESS: ContextVar[object] = ContextVar("simulated_process", default=None)
"""The process that a task belongs to, for `stop_process`. Tasks inherit it from the task that starts them."""
_stopped: dict[object, tuple[list[Any], list[Callable[[], object]]]] = {}
"""Stopped processes, each with its tasks that are ready to run and its calls that are due."""


def _wake_or_hold(self: Any, task: Any, *next_send: Any) -> None:
    """Replaces `Runner.reschedule` while a process is stopped: its woken tasks wait."""
    wake(self, task, *next_send)
    if (held := _stopped.get(task.context.get(PROCESS))) is not None:
        held[0].append(self.runq.pop())


def stop_process(process: object) -> None:
    """Stop all tasks of a process, whatever wakes them. Their deadlines still pass (SIGSTOP)."""
    _stopped.setdefault(process, ([], []))
    _run.Runner.reschedule = _wake_or_hold


def is_process_stopped(process: object) -> bool:
    """Return whether `stop_process` has stopped it."""
    return process in _stopped


def continue_process(process: object) -> None:
    """Continue a process (SIGCONT), starting with the tasks that were woken in the meantime.

    Does nothing if it is not stopped.
    """
    tasks, calls = _stopped.pop(process, ((), ()))
    _context.runner.runq.extend(tasks)
    for function in calls:
        call_at(trio.current_time(), function)
    if not _stopped:
        _run.Runner.reschedule = wake


def call_process_at(time: float, function: Callable[[], object]) -> None:
    """As `call_at`, in the context of the running task.

    If its process is stopped then, the call waits until it continues.
    """
    context = copy_context()

    def due() -> None:
        if (held := _stopped.get(context.get(PROCESS))) is None:
            context.run(function)
        else:
            held[1].append(due)

    call_at(time, due)


@contextmanager
def _in_place(clock: VirtualTime) -> Iterator[None]:
    """Replace trio's functions with those of this file and `virtual_time.py`.

    Forgets processes stopped in earlier runs.
    """
    replaced: list[tuple[Any, str, object]] = [
        (_run, "unrolled_run", loop),
        (_run, "current_time", clock.read),
        (trio, "current_time", clock.read),
        (trio, "sleep", sleep),
        (_run.Runner, "reschedule", wake),
        (_run.CancelStatus, "__init__", _make_status),
        (_run.CancelScope, "__enter__", _enter_scope),
        (_run.CancelScope, "_close", _leave_scope),
        (_run.Deadlines, "add", _add_deadline),
    ]
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in replaced]
    _stopped.clear()
    for owner, name, new in replaced:
        setattr(owner, name, new)
    try:
        yield
    finally:
        for owner, name, old in before:
            setattr(owner, name, old)


def run_seeded(seed: str, function: Callable[..., Awaitable[T]], *args: object) -> T:
    """As `trio.run`, scheduled by `seed`, in virtual time, which jumps to the next deadline when no task can run."""
    state, thresholds, clock = _run._r.getstate(), gc.get_threshold(), VirtualTime()
    gc.set_threshold(*GARBAGE)
    _run._r.seed(seed)
    try:
        with _in_place(clock):
            return trio.run(function, *args, clock=clock, strict_exception_groups=True)
    finally:
        _run._r.setstate(state)
        gc.set_threshold(*thresholds)
