"""Provides virtual time: a clock that jumps to the next deadline or alarm when no task can run, and a stripped-down
trio run loop.

Trio's own loop polls for I/O, supports guest mode and instruments, and wakes its tasks through objects that only
threads need. That takes a sixth of a simulation's time. `run_virtual_time_loop` takes the same steps in the same order,
so a simulation has the same hash with either loop (`tests/testing/test_deterministic.py` runs both). `deterministic.py`
installs it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from heapq import heappop, heappush
from importlib import import_module
from itertools import count
from math import inf
from operator import attrgetter
from typing import Any

import trio

_run: Any = import_module("trio._core._run")
LOOP_PASSES_PER_IO_POLL = 1000
"""The number of loop passes between two I/O polls, about 50 ms. Polling is needed to notice Ctrl-C."""
_get_task_counter = attrgetter("_counter")
_context: Any = _run.GLOBAL_RUN_CONTEXT


class VirtualTime(trio.abc.Clock):
    """A trio clock that advances only when no task can run."""

    def __init__(self) -> None:
        self.now = 0.0
        self.alarms: list[tuple[float, int, Callable[[], object]]] = []
        self.numbers = count()
        self.read: Callable[[], float] = partial(getattr, self, "now")
        """A fast replacement for `trio.current_time` that needs no Python frame."""

    def start_clock(self) -> None:
        """Do nothing; the clock starts at 0."""

    def current_time(self) -> float:
        return self.now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Advance the clock to the next deadline or alarm, and run the alarms that are due. Return 0, or infinity if no
        deadline or alarm is pending.

        Deadlines expire before alarms run. A task that sleeps exactly until the deadline of its enclosing cancel scope
        is therefore canceled, as it is with trio's own clocks.
        """
        due = min(deadline, self.alarms[0][0]) if self.alarms else deadline
        if due == inf:
            return inf
        self.now = max(self.now, due)
        if deadline <= self.now:
            _context.runner.deadlines.expire(self.now)
        while self.alarms and self.alarms[0][0] <= self.now:
            heappop(self.alarms)[2]()
        return 0.0


def call_at(time: float, function: Callable[[], object]) -> None:
    """Schedule a function to run at this virtual time, between task steps. This is like a deadline, but needs no cancel
    scope.

    It works only inside `run_seeded`.
    """
    clock = _context.runner.clock
    assert isinstance(clock, VirtualTime), "`call_at` must be called inside `run_seeded`"
    heappush(clock.alarms, (time, next(clock.numbers), function))


sleep_by_deadline = trio.sleep


async def sleep(seconds: float) -> None:
    """Sleep by scheduling an alarm on the virtual clock. Replaces `trio.sleep`, whose cancel scope with a deadline
    costs four times as much.
    """
    if seconds <= 0 or seconds == inf:
        await sleep_by_deadline(seconds)
        return
    task = trio.lowlevel.current_task()
    asleep = True

    def wake() -> None:
        if asleep:
            trio.lowlevel.reschedule(task)

    def abort_sleep(_: object) -> trio.lowlevel.Abort:
        nonlocal asleep
        asleep = False
        return trio.lowlevel.Abort.SUCCEEDED

    call_at(trio.current_time() + seconds, wake)
    await trio.lowlevel.wait_task_rescheduled(abort_sleep)


class _NoneOutcome:
    """A reusable outcome for waking tasks that expect no value."""

    __slots__ = ()

    def unwrap(self) -> None:
        """Return None, like `outcome.Value(None).unwrap`, but allow any number of calls."""


_NONE_OUTCOME = _NoneOutcome()


def wake(runner: Any, task: Any, next_send: Any = _NONE_OUTCOME) -> None:
    """Make a task runnable. Replaces `Runner.reschedule`."""
    assert task._next_send_fn is None, f"{task!r} was woken twice"
    task._next_send_fn = task.coro.send
    task._next_send = _NONE_OUTCOME if next_send is _run._NO_SEND else next_send
    task._abort_func = task.custom_sleep_data = None
    runner.runq.append(task)


def _step_task(runner: Any, task: Any) -> None:
    """Run a task until it blocks again or exits."""
    _context.task = task
    send, value = task._next_send_fn, task._next_send
    task._next_send_fn = task._next_send = None
    try:
        trap = task.context.run(send, value)
    except StopIteration as stop:
        final = _run.Value(stop.value)
    except BaseException as error:
        final = _run.Error(error.with_traceback(error.__traceback__.tb_next if error.__traceback__ else None))
    else:
        task._schedule_points += 1
        if trap is _run.CancelShieldedCheckpoint:
            runner.reschedule(task)
            return
        if type(trap) is not _run.WaitTaskRescheduled:
            runner.reschedule(
                task,
                TypeError(f"unrecognized yield value {trap!r}: only trio awaitables are supported in a simulation"),
            )
            task._next_send_fn = task.coro.throw
            return
        task._cancel_points += 1
        task._abort_func = trap.abort_func
        if runner.ki_pending and task is runner.main_task:
            task._attempt_delivery_of_pending_ki()
        if task._cancel_status.effectively_cancelled:
            task._attempt_delivery_of_any_pending_cancel()
        return
    runner.task_exited(task, final)


@trio.lowlevel.enable_ki_protection
def run_virtual_time_loop(runner: Any, main: Any, args: Any) -> Generator[float, Any, None]:
    """Run all tasks in virtual time. Replaces trio's `unrolled_run`.

    Each yield asks the caller to poll for I/O for that many seconds, and receives the events.
    """
    clock, runq, deadlines, shuffle = runner.clock, runner.runq, runner.deadlines, _run._r.shuffle
    sees_passes, sees_steps = "before_io_wait" in runner.instruments, "before_task_step" in runner.instruments
    try:
        runner.entry_queue.wakeup.wakeup_on_signals()
        runner.init_task = runner.spawn_impl(runner.init, (main, args), None, "<init>", system_task=True)
        for number in count(1):
            if not runner.tasks:
                break
            wait_s = 0.0
            if runq:
                pass
            elif runner.waiting_for_idle:
                for key in [key for key in runner.waiting_for_idle if key[0] == runner.waiting_for_idle.keys()[0][0]]:
                    runner.reschedule(runner.waiting_for_idle.pop(key))
            else:
                wait_s = clock.deadline_to_sleep_time(deadlines.next_deadline())
            if sees_passes:
                runner.instruments.call("before_io_wait", wait_s)
            if wait_s or not number % LOOP_PASSES_PER_IO_POLL:
                runner.io_manager.process_events((yield min(wait_s, _run._MAX_TIMEOUT)))
            if deadlines._heap and deadlines._heap[0][0] <= clock.now:
                deadlines.expire(clock.now)
            batch = list(runq)
            runq.clear()
            if len(batch) > 1:
                batch.sort(key=_get_task_counter)
                shuffle(batch)
            while batch:
                task = batch.pop()
                if sees_steps:
                    runner.instruments.call("before_task_step", task)
                _step_task(runner, task)
            vars(_context).pop("task", None)
    except BaseException as error:
        raise trio.TrioInternalError("internal error in the simulated run loop") from error
    finally:
        runner.close()
        _context.__dict__.clear()
        if runner.ki_pending:
            runner.main_task_outcome = _run.Error(KeyboardInterrupt())
