"""Tracks the times at which a planner wants its keys replanned, regardless of store changes. The module does not read a
clock.
"""

from __future__ import annotations

from heapq import heappop, heappush

from swarm.model.ids import Instant

CLOCK_JUMP_THRESHOLD_S = 1.0
"""The threshold for detecting that the wall clock was set back: the number of seconds by which it must have fallen
behind the monotonic clock.
"""
STALE_HEAP_ENTRIES_MARGIN = 64
"""The margin that triggers a rebuild of the wakeup heap. The heap is rebuilt when its stale entries outnumber its valid
entries by this amount.
"""


class WakeupQueue:
    """A queue with at most one wakeup time per key. `clock_offset_s` is the offset of the wall clock from the monotonic
    clock.
    """

    def __init__(self, clock_offset_s: float) -> None:
        self._ahead_s = clock_offset_s
        self._at: dict[str, Instant] = {}
        self._heap: list[tuple[Instant, str]] = []
        """A min-heap of wakeups with lazy deletion. An entry that does not match `_at` is stale."""

    def set(self, key: str, due_at: Instant) -> None:
        """Schedule the key's wakeup, replacing any existing one."""
        self._at[key] = due_at
        heappush(self._heap, (due_at, key))
        if len(self._heap) > 2 * len(self._at) + STALE_HEAP_ENTRIES_MARGIN:
            self._heap = sorted((due_at, key) for key, due_at in self._at.items())

    def get(self, key: str) -> Instant | None:
        """Return the key's wakeup time, or None if it has none."""
        return self._at.get(key)

    def cancel(self, key: str) -> None:
        """Cancel the key's wakeup, if it has one."""
        self._at.pop(key, None)

    def clear(self) -> None:
        self._at.clear()
        self._heap.clear()

    def get_earliest(self) -> Instant | None:
        """Return the earliest wakeup time, or None if the queue is empty."""
        while self._heap and self._is_stale(self._heap[0]):
            heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def take_due(self, now: Instant, clock_offset_s: float) -> list[str]:
        """Remove the wakeups that are due and return their keys. If the wall clock was set back, all of them are due."""
        was_ahead_s, self._ahead_s = self._ahead_s, clock_offset_s
        is_set_back = clock_offset_s < was_ahead_s - CLOCK_JUMP_THRESHOLD_S
        due = []
        while (due_at := self.get_earliest()) is not None and (is_set_back or due_at <= now):
            _, key = heappop(self._heap)
            del self._at[key]
            due.append(key)
        return due

    def _is_stale(self, entry: tuple[Instant, str]) -> bool:
        due_at, key = entry
        return self._at.get(key) != due_at
