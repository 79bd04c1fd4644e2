"""The instants at which a planner wants its keys planned again, whatever happens in the store. No clock of its own."""

from __future__ import annotations

from heapq import heappop, heappush

from swarm.model.ids import Instant

CLOCK_STEP_S = 1.0
"""The wall clock counts as set back if it has lost more than this against the monotonic clock."""
HEAP_SLACK = 64
"""Void heap entries beyond the number of valid ones before the heap is rebuilt."""


class Wakes:
    """One wake per key at most. `ahead_s` is how far the wall clock is ahead of the monotonic clock."""

    def __init__(self, ahead_s: float) -> None:
        self._ahead_s = ahead_s
        self._at: dict[str, Instant] = {}
        self._heap: list[tuple[Instant, str]] = []
        """Entries that differ from `_at` are void."""

    def set(self, key: str, at: Instant) -> None:
        """Wake the key then, instead of when it was to be woken."""
        self._at[key] = at
        heappush(self._heap, (at, key))
        if len(self._heap) > 2 * len(self._at) + HEAP_SLACK:
            self._heap = sorted((at, key) for key, at in self._at.items())

    def get(self, key: str) -> Instant | None:
        """When the key is woken; None if it is not."""
        return self._at.get(key)

    def cancel(self, key: str) -> None:
        """Do not wake the key."""
        self._at.pop(key, None)

    def clear(self) -> None:
        self._at.clear()
        self._heap.clear()

    def first(self) -> Instant | None:
        """The earliest wake."""
        while self._heap and self._is_void(self._heap[0]):
            heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def take_due(self, now: Instant, ahead_s: float) -> list[str]:
        """Remove the wakes that are due, and return their keys. All are due when the wall clock was set back."""
        was_ahead_s, self._ahead_s = self._ahead_s, ahead_s
        is_set_back = ahead_s < was_ahead_s - CLOCK_STEP_S
        due = []
        while (at := self.first()) is not None and (is_set_back or at <= now):
            _, key = heappop(self._heap)
            del self._at[key]
            due.append(key)
        return due

    def _is_void(self, entry: tuple[Instant, str]) -> bool:
        at, key = entry
        return self._at.get(key) != at
