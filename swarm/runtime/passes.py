"""Keeps a pass of trio's loop short when much work is ready at once.

In each pass, the loop runs every task that is ready, and then looks at its sockets. Whatever arrives in the meantime, such
as a heartbeat, waits for all of them.

- **Patient actors** have long turns: the planners and the dispatcher. A burst of changes wakes all of them, so they share a
  budget for each pass. Those that find it spent run in the next passes, first come, first served. Trio's own order would
  not do: it runs the tasks of a pass forwards or backwards, so those in the middle would never be the first.
- **A line** lets one task through in each pass, in order. It is for cryptography: a signature takes milliseconds, and
  thousands of nodes may connect at once.
- **A gate** is open for the first part of each pass, and then lets a few tasks through in each of the next ones, in order. It
  is for messages of thousands of nodes that arrive at once.

Under a virtual clock, turns take no time and the budget is never spent.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

import trio

PATIENT_S = 0.005
"""Seconds of one pass that patient actors share. The turn that goes beyond it adds up to 10 ms."""
GATE_S = 0.005
"""Seconds of a pass after which gates are closed."""
GATE_TASKS = 32
"""Tasks that a closed gate lets through in each pass. A message of a node takes 0.1 to 0.3 ms."""


class _Pass(trio.abc.Instrument):
    """The current pass of one loop."""

    def __init__(self) -> None:
        self.began = 0.0
        self.patient_s = 0.0
        self.waiting: deque[object] = deque()
        """Patient actors that have found the budget spent, in order."""

    def after_io_wait(self, timeout: float) -> None:
        """A new pass begins."""
        self.patient_s = 0.0
        self.began = trio.current_time()


class _Passes(threading.local):
    """Each loop has its own thread."""

    def __init__(self) -> None:
        self.current = _Pass()


_passes = _Passes()


def watch_passes() -> None:
    """Begin to follow the passes of the running loop. Repeating it does nothing."""
    trio.lowlevel.add_instrument(_passes.current)


def is_spent() -> bool:
    """Whether patient actors have to wait for a later pass."""
    return bool(_passes.current.waiting) or _passes.current.patient_s >= PATIENT_S


async def wait_for_budget(urgent: Callable[[], None]) -> None:
    """Wait for a pass that has time for this patient actor. Returns at once if the present one has.

    `urgent` runs in each pass until then.
    """
    if not is_spent():
        return
    current, place = _passes.current, object()
    current.waiting.append(place)
    try:
        while current.waiting[0] is not place or current.patient_s >= PATIENT_S:
            urgent()
            await trio.lowlevel.checkpoint()
    finally:
        current.waiting.remove(place)


def spend(seconds: float) -> None:
    """Take the time of a patient actor's turns from the budget."""
    _passes.current.patient_s += seconds


class PassQueue:
    """Lets one task through in each pass of the loop, first come, first served."""

    def __init__(self) -> None:
        self._first = trio.StrictFIFOLock()

    async def turn(self) -> None:
        """Wait for this task's pass. What follows until the next `await` runs in it."""
        async with self._first:
            pass  # the next task gets the lock now, and runs in the next pass


class PassGate:
    """Keeps a pass short when thousands of tasks have something to read at once, first come, first served."""

    def __init__(self) -> None:
        self._places = trio.Semaphore(GATE_TASKS)
        self._waiting = 0

    async def turn(self) -> None:
        """Wait for a pass with time for this task. Returns at once if the present one has, and no other task waits."""
        if not self._waiting and trio.current_time() - _passes.current.began < GATE_S:
            return
        self._waiting += 1
        try:
            async with self._places:
                pass  # the next task gets the place now, and runs in the next pass
        finally:
            self._waiting -= 1
