"""Merges several sources of output in order of time, as far as it existed at the start.

The oldest item passes once every other source has shown its next one. A source that has ended, or has reached output
that is being written now, no longer delays the others. New output passes as it arrives, after all old output.
"""

from __future__ import annotations

import heapq
import math
from itertools import count

import trio

from swarm.model.ids import Instant

PATIENCE_S = 1.0
"""A followed source that is silent for this many seconds counts as having no old output, since not every node or
executor reports that."""


class TimeOrder:
    """Orders the output of a fixed number of sources."""

    def __init__(self, sources: int, patience_s: float = PATIENCE_S) -> None:
        self._patience_s = patience_s
        self.settled = trio.Event()
        """Set once all old output has passed."""
        self._running: dict[Source, float] = {}
        """Sources that may still have older output, each with the time since when it is silent; inf while it is
        sending."""
        self._waiting: list[tuple[Instant, int, Source, trio.Event]] = []
        self._numbers = count()
        self.sources = [Source(self) for _ in range(sources)]
        for source in self.sources:
            self._running[source] = trio.current_time()
        self._go_on()

    async def watch(self) -> None:
        """Treat sources as live when they are silent for too long. For sources that are followed."""
        while not self.settled.is_set():
            with trio.move_on_after(self._patience_s / 2):
                await self.settled.wait()
            for source, since in tuple(self._running.items()):
                if trio.current_time() - since >= self._patience_s:
                    source.is_live()

    async def turn(self, source: Source, at: Instant) -> None:
        """Wait until nothing older than `at` can come."""
        if self.settled.is_set():
            return
        if source not in self._running:
            await self.settled.wait()
            return
        del self._running[source]
        event = trio.Event()
        heapq.heappush(self._waiting, (at, next(self._numbers), source, event))
        self._go_on()
        await event.wait()

    def sent(self, source: Source) -> None:
        """Note that the source has sent the item for which it had its turn."""
        if source in self._running:
            self._running[source] = trio.current_time()

    told = sent  # the released name

    def leave(self, source: Source) -> None:
        """Note that the source has no more old output."""
        if self._running.pop(source, None) is not None:
            self._go_on()

    def _go_on(self) -> None:
        if self._running:
            return
        if not self._waiting:
            self.settled.set()
            return
        _, _, source, event = heapq.heappop(self._waiting)
        self._running[source] = math.inf
        event.set()


class Source:
    """One source of a `TimeOrder`."""

    def __init__(self, order: TimeOrder) -> None:
        self._order = order

    async def turn(self, at: Instant) -> None:
        """Wait until output that was written at `at` may pass."""
        await self._order.turn(self, at)

    def sent(self) -> None:
        """Note that the item was sent, however long its reader took."""
        self._order.sent(self)

    told = sent  # the released name

    def is_live(self) -> None:
        """Note that the source has ended, or that its further output is being written now. May be called again."""
        self._order.leave(self)
