"""Runs trio deterministically: with the same seed, tasks take their steps in the same order in every run.

Only this module patches trio's internals. Trio shuffles the runnable tasks so that no program relies on their order.
Here they are sorted first and the shuffle is seeded, so every order is still possible but a seed reproduces it. Trio
also cancels tasks in the iteration order of sets, and of a heap that breaks ties by memory address. That order matters
because an abort function may wake another task, as when a canceled call wakes the writer that notifies the peer. Here,
both the sets and the heap keep insertion order.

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

from swarm.testing.sim.virtual_time import VirtualTime, call_at, run_virtual_time_loop, sleep, wake

_run: Any = import_module("trio._core._run")
_context: Any = _run.GLOBAL_RUN_CONTEXT

T = TypeVar("T")

GC_THRESHOLDS = (20_000, 20, 100)
"""The garbage collector thresholds during a run. With Python's defaults, collection takes a tenth of the run time."""


class _OrderedSet(dict[Any, None]):
    """An insertion-ordered set, with only the operations that trio needs."""

    def add(self, item: Any) -> None:
        self[item] = None

    remove = dict.__delitem__


_deadline_sequence = count()


def _init_cancel_status(self: Any, scope: Any, effectively_cancelled: bool = False, parent: Any = None) -> None:
    """Initialize a `CancelStatus` whose tasks and children are canceled in insertion order. Replaces
    `CancelStatus.__init__`.
    """
    self._scope, self._parent = scope, parent
    self._children, self._tasks = _OrderedSet(), _OrderedSet()
    self.effectively_cancelled, self.abandoned_by_misnesting = effectively_cancelled, False
    if parent is not None:
        parent._children[self] = None
        if scope._cancel_called or parent.effectively_cancelled:
            self.recalculate()


def _add_deadline(self: Any, deadline: float, cancel_scope: Any) -> None:
    """Add a deadline so that scopes with equal deadlines are canceled in insertion order. Replaces `Deadlines.add`."""
    heappush(self._heap, (deadline, next(_deadline_sequence), cancel_scope))
    self._active += 1


@trio.lowlevel.enable_ki_protection
def _enter_cancel_scope(self: Any) -> Any:
    """Enter a cancel scope, registering its deadline directly instead of through trio's generator-based helpers.
    Replaces `CancelScope.__enter__`.
    """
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
def _close_cancel_scope(self: Any, error: BaseException | None) -> BaseException | None:
    """Close a cancel scope, delegating errors and misnested scopes to trio's original. Replaces `CancelScope._close`."""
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


CURRENT_PROCESS: ContextVar[object] = ContextVar("simulated_process", default=None)
"""The simulated process that a task belongs to, for `stop_process`. A task inherits it from the task that starts it."""
_stopped_processes: dict[object, tuple[list[Any], list[Callable[[], object]]]] = {}
"""The suspended simulated processes. Each maps to the tasks and the scheduled calls that are waiting for it to resume."""


def _wake_or_defer_task(self: Any, task: Any, *next_send: Any) -> None:
    """Wake a task, or defer the wakeup if the task's simulated process is suspended. Replaces `Runner.reschedule` while
    any process is suspended.
    """
    wake(self, task, *next_send)
    if (deferred := _stopped_processes.get(task.context.get(CURRENT_PROCESS))) is not None:
        deferred[0].append(self.runq.pop())


def stop_process(process: object) -> None:
    """Suspend all tasks of a process, as SIGSTOP does. They do not run even if woken, but their deadlines still expire."""
    _stopped_processes.setdefault(process, ([], []))
    _run.Runner.reschedule = _wake_or_defer_task


def is_process_stopped(process: object) -> bool:
    """Return True if `stop_process` has suspended the process."""
    return process in _stopped_processes


def continue_process(process: object) -> None:
    """Resume a process, as SIGCONT does, starting with the tasks that were woken in the meantime.

    Do nothing if the process is not stopped.
    """
    tasks, calls = _stopped_processes.pop(process, ((), ()))
    _context.runner.runq.extend(tasks)
    for function in calls:
        call_at(trio.current_time(), function)
    if not _stopped_processes:
        _run.Runner.reschedule = wake


def call_process_at(time: float, function: Callable[[], object]) -> None:
    """Schedule a call like `call_at`, but in the context of the running task.

    If the task's process is stopped at that time, the call is deferred until the process resumes.
    """
    context = copy_context()

    def run_or_defer() -> None:
        if (deferred := _stopped_processes.get(context.get(CURRENT_PROCESS))) is None:
            context.run(function)
        else:
            deferred[1].append(run_or_defer)

    call_at(time, run_or_defer)


@contextmanager
def _patch_trio(clock: VirtualTime) -> Iterator[None]:
    """Replace trio's functions with those of this module and `virtual_time.py` for the duration of the block.

    Processes that were stopped in earlier runs are forgotten.
    """
    replaced: list[tuple[Any, str, object]] = [
        (_run, "unrolled_run", run_virtual_time_loop),
        (_run, "current_time", clock.read),
        (trio, "current_time", clock.read),
        (trio, "sleep", sleep),
        (_run.Runner, "reschedule", wake),
        (_run.CancelStatus, "__init__", _init_cancel_status),
        (_run.CancelScope, "__enter__", _enter_cancel_scope),
        (_run.CancelScope, "_close", _close_cancel_scope),
        (_run.Deadlines, "add", _add_deadline),
    ]
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in replaced]
    _stopped_processes.clear()
    for owner, name, new in replaced:
        setattr(owner, name, new)
    try:
        yield
    finally:
        for owner, name, old in before:
            setattr(owner, name, old)


def run_seeded(seed: str, function: Callable[..., Awaitable[T]], *args: object) -> T:
    """Run `function` like `trio.run`, but with scheduling determined by `seed` and in virtual time.

    Virtual time jumps to the next deadline whenever no task can run.
    """
    state, thresholds, clock = _run._r.getstate(), gc.get_threshold(), VirtualTime()
    gc.set_threshold(*GC_THRESHOLDS)
    _run._r.seed(seed)
    try:
        with _patch_trio(clock):
            return trio.run(function, *args, clock=clock, strict_exception_groups=True)
    finally:
        _run._r.setstate(state)
        gc.set_threshold(*thresholds)
