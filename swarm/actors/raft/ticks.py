"""The clock of one Raft member: tells the core about ticks when they matter.

A member sleeps until a tick can change something (`Raft.due_in`). Before it handles anything else, it passes on the
ticks that have gone by, so that no timeout includes time from before it began. Waking costs a third of a millisecond.
Most sleeps are extended before they end and then cost nothing.

Time that this process itself was stalled is not counted: it does not mean that others were silent.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import trio

from swarm.raft.core import Raft

EARLY = 1e-3
"""Fraction of a tick. A sleep that ends this much early counts as having reached the tick."""


class RaftTime:
    """`raft` counts ticks of `tick_s` seconds. `wake` makes the member call `catch_up` soon; it returns False when that
    is impossible now."""

    def __init__(self, raft: Raft, tick_s: float, wake: Callable[[], bool]) -> None:
        self._raft = raft
        self._tick_s = tick_s
        self._wake = wake
        self._seen_at = trio.current_time()
        """Time of the last tick that the core was told about."""
        self._planned = 0
        """Ticks from then to the next one that matters. That many at once are not a stall."""
        self._due_at = self._seen_at + tick_s
        self._check_at = inf
        """When the member has to check on its own requests and its disk."""
        self._sleep = trio.CancelScope()

    def catch_up(self) -> None:
        """Pass on the ticks that have gone by. Called before anything that starts or ends a timeout of the core."""
        now = trio.current_time()
        ticks = int((now - self._seen_at) / self._tick_s + EARLY)
        if not ticks:
            return
        most = max(self._raft.ticks_at_once, self._planned)
        self._seen_at = self._seen_at + ticks * self._tick_s if ticks <= most else now
        self._planned = 0
        for _ in range(min(ticks, most)):
            self._raft.tick()

    def plan(self, *, check_in_s: float = inf) -> None:
        """Sleep until the core's next tick that matters, or for `check_in_s` at most if the member itself waits for
        something.

        Incoming messages postpone the core's ticks, but not this deadline.
        """
        self._planned = self._raft.due_in
        self._check_at = min(self._check_at, trio.current_time() + check_in_s) if check_in_s < inf else inf
        self._due_at = min(self._seen_at + self._planned * self._tick_s, self._check_at)
        if self._due_at < self._sleep.deadline:
            self._sleep.deadline = self._due_at

    async def run(self) -> None:
        """The job that wakes the member."""
        while True:
            with trio.CancelScope(deadline=self._due_at) as self._sleep:
                await trio.sleep_forever()
            if trio.current_time() < self._due_at:
                continue
            self._check_at = inf
            self._due_at = inf  # until the member has caught up and planned again
            if not self._wake():
                self._due_at = trio.current_time() + self._tick_s
