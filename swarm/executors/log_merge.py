"""Merges the preexisting output of several log sources in timestamp order.

The oldest item is released once every other source has offered its next item. A source that has ended, or has caught up
with live output, no longer delays the others. Live output is released as it arrives, after all preexisting output.
"""

from __future__ import annotations

import heapq
import math
from itertools import count

import trio

from swarm.model.ids import Instant

SOURCE_IDLE_TIMEOUT_S = 1.0
"""Seconds of silence after which a followed log source is assumed to have sent all of its existing output. The timeout
is needed because some nodes and executors do not report when they have caught up.
"""


class LogMerger:
    """Merges the output of a fixed number of log sources in timestamp order."""

    def __init__(self, sources: int, patience_s: float = SOURCE_IDLE_TIMEOUT_S) -> None:
        self._idle_timeout_s = patience_s
        self.settled = trio.Event()
        """The event that is set once all preexisting output has been released."""
        self._pending_sources: dict[LogMergeSource, float] = {}
        """The log sources that may still have existing output to send. Each maps to the time at which it went silent,
        or to infinity while it is sending.
        """
        self._waiting: list[tuple[Instant, int, LogMergeSource, trio.Event]] = []
        self._sequence_numbers = count()
        self.sources = [LogMergeSource(self) for _ in range(sources)]
        for source in self.sources:
            self._pending_sources[source] = trio.current_time()
        self._release_oldest_item()

    async def expire_idle_sources(self) -> None:
        """Treat each log source that has been silent for too long as having caught up with live output. Run this method
        when following logs.
        """
        while not self.settled.is_set():
            with trio.move_on_after(self._idle_timeout_s / 2):
                await self.settled.wait()
            for source, since in tuple(self._pending_sources.items()):
                if trio.current_time() - since >= self._idle_timeout_s:
                    source.mark_live()

    async def wait_for_turn(self, source: LogMergeSource, at: Instant) -> None:
        """Wait until no source can produce an item older than `at`."""
        if self.settled.is_set():
            return
        # A live source waits until all preexisting output has been released.
        if source not in self._pending_sources:
            await self.settled.wait()
            return
        del self._pending_sources[source]
        event = trio.Event()
        heapq.heappush(self._waiting, (at, next(self._sequence_numbers), source, event))
        self._release_oldest_item()
        await event.wait()

    def mark_sent(self, source: LogMergeSource) -> None:
        """Record that the log source has sent its pending log entry."""
        if source in self._pending_sources:
            self._pending_sources[source] = trio.current_time()

    told = mark_sent  # the released name

    def remove_source(self, source: LogMergeSource) -> None:
        """Record that the source has no more preexisting output."""
        if self._pending_sources.pop(source, None) is not None:
            self._release_oldest_item()

    def _release_oldest_item(self) -> None:
        # A source that has not offered its next item may still have an older one.
        if self._pending_sources:
            return
        if not self._waiting:
            self.settled.set()
            return
        _, _, source, event = heapq.heappop(self._waiting)
        self._pending_sources[source] = math.inf
        event.set()


class LogMergeSource:
    """The handle through which one log source takes part in a `LogMerger`."""

    def __init__(self, order: LogMerger) -> None:
        self._merger = order

    async def wait_for_turn(self, at: Instant) -> None:
        """Wait until an item with timestamp `at` may be sent."""
        await self._merger.wait_for_turn(self, at)

    def mark_sent(self) -> None:
        """Record that the pending log entry has been sent, so that time spent waiting for a slow reader does not count
        toward the idle timeout.
        """
        self._merger.mark_sent(self)

    told = mark_sent  # the released name

    def mark_live(self) -> None:
        """Record that the source has ended or has caught up with live output. This method is idempotent."""
        self._merger.remove_source(self)
