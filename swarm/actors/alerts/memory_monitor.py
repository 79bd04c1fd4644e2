"""Implements the `memory` actor, which runs on every node and finds out whether the node is short of memory.

The result reaches the leader in the node description.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio
from attrs import define

from swarm.model.specs import MemorySpace
from swarm.plan.conditions.low_memory import select_low_memory
from swarm.runtime.actor import Actor

MEMORY_CHECK_INTERVAL_S = 20.0


@define
class LowMemoryReport:
    """The node's shortage of memory, if any. The `memory` actor writes it, and the node description reads it."""

    memory: MemorySpace | None = None


class MemoryMonitor(Actor):
    """The `memory` actor. It calls `on_change` after it has changed `report`."""

    def __init__(
        self,
        measure: Callable[[], Awaitable[MemorySpace | None]],
        report: LowMemoryReport,
        on_change: Callable[[], None],
    ) -> None:
        self._measure = measure
        self._report = report
        self._on_change = on_change

    async def on_start(self) -> None:
        self.job(self._monitor_memory)

    async def _monitor_memory(self) -> None:
        while True:
            low_memory = select_low_memory(await self._measure(), self._report.memory)
            if low_memory != self._report.memory:
                self._report.memory = low_memory
                self._on_change()
            await trio.sleep(MEMORY_CHECK_INTERVAL_S)
