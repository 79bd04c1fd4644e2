"""Keeps each pass (iteration) of trio's event loop short when a lot of work is ready at once.

In each pass, the loop runs every ready task and only then polls its sockets. Anything that arrives in the meantime,
such as a heartbeat, waits for all of those tasks. There are three mechanisms:

- **Low-priority actors** (`Actor.is_patient`), namely the planners and the dispatcher, have long turns. A burst of
  changes wakes all of them, so they share a time budget per pass. Once it is used up, the rest run in later passes in
  FIFO order. Trio's own ordering would be unfair: it runs the tasks of a pass either forward or backward, so those in
  the middle would never go first.
- **`PassQueue`** admits one task per pass, in FIFO order. It is used for cryptography, because a signature takes
  milliseconds and thousands of nodes may connect at once.
- **`PassGate`** is open for the first part of each pass. After that it admits a few tasks in each later pass, in FIFO
  order. It is used when messages from thousands of nodes arrive at once.

Under a virtual clock, turns take no time and the budget is never used up.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

import trio

LOW_PRIORITY_BUDGET_S = 0.005
"""The time, in seconds, that all low-priority actors together may run in one event loop pass. The turn that exceeds
this budget can overrun it by up to 10 ms.
"""
PASS_GATE_OPEN_S = 0.005
"""The time, in seconds from the start of an event loop pass, after which a `PassGate` closes."""
GATE_TASKS_PER_PASS = 32
"""The number of tasks that a closed `PassGate` admits per pass. Handling a message from a node takes 0.1 to 0.3 ms."""


class _LoopPassTracker(trio.abc.Instrument):
    """A trio instrument that tracks the current pass of one event loop."""

    def __init__(self) -> None:
        self.began = 0.0
        self.patient_s = 0.0
        self.waiting: deque[object] = deque()
        """The low-priority actors that are waiting for budget, in FIFO order."""

    def after_io_wait(self, timeout: float) -> None:
        """Reset the budget at the start of a new pass."""
        self.patient_s = 0.0
        self.began = trio.current_time()


class _ThreadLocalPassTracker(threading.local):
    """The pass tracker of the current thread. Each event loop runs in its own thread."""

    def __init__(self) -> None:
        self.current = _LoopPassTracker()


_passes = _ThreadLocalPassTracker()


def track_event_loop_passes() -> None:
    """Start tracking the passes of the running event loop. Calling this again has no effect."""
    trio.lowlevel.add_instrument(_passes.current)


def is_low_priority_budget_exhausted() -> bool:
    """Return True if low-priority actors must wait for a later pass."""
    return bool(_passes.current.waiting) or _passes.current.patient_s >= LOW_PRIORITY_BUDGET_S


async def wait_for_low_priority_budget(run_urgent_turns: Callable[[], None]) -> None:
    """Wait for an event loop pass with budget left for this low-priority actor. Return immediately if the current pass
    has budget left.

    While waiting, call `run_urgent_turns` once per pass.
    """
    if not is_low_priority_budget_exhausted():
        return
    current, waiter = _passes.current, object()
    current.waiting.append(waiter)
    try:
        while current.waiting[0] is not waiter or current.patient_s >= LOW_PRIORITY_BUDGET_S:
            run_urgent_turns()
            await trio.lowlevel.checkpoint()
    finally:
        current.waiting.remove(waiter)


def charge_low_priority_budget(seconds: float) -> None:
    """Subtract the time that a low-priority actor has spent handling messages from the budget of the current event loop
    pass.
    """
    _passes.current.patient_s += seconds


class PassQueue:
    """A FIFO queue that admits one task per event loop pass."""

    def __init__(self) -> None:
        self._fifo_lock = trio.StrictFIFOLock()

    async def wait_for_turn(self) -> None:
        """Wait until the queue admits this task. The caller's code up to its next `await` runs in the event loop pass
        in which the task was admitted.
        """
        async with self._fifo_lock:
            pass  # Releasing hands the lock to the next task, which runs in the next pass.


class PassGate:
    """A FIFO gate that keeps event loop passes short when thousands of tasks become readable at once."""

    def __init__(self) -> None:
        self._slots = trio.Semaphore(GATE_TASKS_PER_PASS)
        self._waiting = 0

    async def wait_for_turn(self) -> None:
        """Wait for an event loop pass that has time left for this task. Return immediately if the current pass has time
        left and no other task is waiting.
        """
        if not self._waiting and trio.current_time() - _passes.current.began < PASS_GATE_OPEN_S:
            return
        self._waiting += 1
        try:
            async with self._slots:
                pass  # Releasing hands the slot to the next task, which runs in the next pass.
        finally:
            self._waiting -= 1
