"""Drives a Raft member's logical clock, waking the member only when a tick can have an effect.

The member sleeps until a tick can have an effect (`Raft.ticks_until_due`). Before it handles any other input, it
delivers the elapsed ticks, so that no timeout includes time from before it started. Waking costs a third of a
millisecond. Most sleeps are extended before they expire and so cost nothing.

Time during which this process was stalled is not counted, because it does not mean that the peers were silent.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import trio

from swarm.raft.core import Raft

TICK_TOLERANCE_FRACTION = 1e-3
"""The fraction of a tick by which a sleep may end early and still count as having reached the tick."""


class RaftTicker:
    """The source of ticks for a Raft core, one every `tick_s` seconds. `wake` makes the member call `catch_up` soon,
    and returns False if that is not possible right now.
    """

    def __init__(self, raft: Raft, tick_s: float, wake: Callable[[], bool]) -> None:
        self._raft = raft
        self._tick_s = tick_s
        self._wake = wake
        self._last_tick_at = trio.current_time()
        """The time of the last tick that was delivered to the core."""
        self._planned_ticks = 0
        """The number of ticks between the last delivered tick and the next tick that can have an effect. If no more
        than this many ticks have elapsed at once, the process is not considered to have stalled.
        """
        self._due_at = self._last_tick_at + tick_s
        self._check_at = inf
        """The time at which the member must check its pending requests and its disk."""
        self._sleep = trio.CancelScope()

    def catch_up(self) -> None:
        """Deliver the elapsed ticks to the core. Call this before anything that starts or resets one of the core's
        timeouts.
        """
        now = trio.current_time()
        ticks = int((now - self._last_tick_at) / self._tick_s + TICK_TOLERANCE_FRACTION)
        if not ticks:
            return
        # More ticks than this mean that the process was stalled. The excess is dropped.
        most = max(self._raft.tick_batch_max, self._planned_ticks)
        self._last_tick_at = self._last_tick_at + ticks * self._tick_s if ticks <= most else now
        self._planned_ticks = 0
        for _ in range(min(ticks, most)):
            self._raft.tick()

    def schedule_wakeup(self, *, check_in_s: float = inf) -> None:
        """Schedule a wakeup for the core's next relevant tick, or after `check_in_s` if that is sooner.

        Incoming messages postpone the core's ticks, but not the `check_in_s` deadline.
        """
        self._planned_ticks = self._raft.ticks_until_due
        self._check_at = min(self._check_at, trio.current_time() + check_in_s) if check_in_s < inf else inf
        self._due_at = min(self._last_tick_at + self._planned_ticks * self._tick_s, self._check_at)
        # Only move the deadline earlier. A later one is picked up by `run` when the current sleep expires.
        if self._due_at < self._sleep.deadline:
            self._sleep.deadline = self._due_at

    async def run(self) -> None:
        """Run the job that wakes the member when a tick or a check is due."""
        while True:
            with trio.CancelScope(deadline=self._due_at) as self._sleep:
                await trio.sleep_forever()
            if trio.current_time() < self._due_at:
                continue
            self._check_at = inf
            self._due_at = inf  # No wakeup is due until the member has caught up and rescheduled.
            if not self._wake():
                self._due_at = trio.current_time() + self._tick_s
