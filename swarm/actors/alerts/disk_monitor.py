"""Implements the `disks` actor, which runs on every node and finds the disks that are nearly full.

The result reaches the leader in the node description. Measuring is separate from describing the node, because a hung
disk blocks the measurement and must not delay the node's registration.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio
from attrs import define

from swarm.model.specs import DiskSpace
from swarm.plan.conditions.disks import select_low_disks
from swarm.runtime.actor import Actor

DISK_CHECK_INTERVAL_S = 20.0
"""Seconds between measurements. After a restart, the second one, which is the first to include the engine's disk, comes
well before the leader would resolve an alert.
"""


@define
class LowDiskReport:
    """The node's nearly full disks. The `disks` actor writes them, and the node description reads them."""

    disks: tuple[DiskSpace, ...] = ()
    all_disks: Sequence[DiskSpace] = ()
    """The last measurement of every disk, which `swarm stats` shows."""


class DiskMonitor(Actor):
    """The `disks` actor. It calls `on_change` after it has changed `report`."""

    def __init__(
        self,
        measure: Callable[[], Awaitable[Sequence[DiskSpace]]],
        report: LowDiskReport,
        on_change: Callable[[], None],
    ) -> None:
        self._measure = measure
        self._report = report
        self._on_change = on_change

    async def on_start(self) -> None:
        self.job(self._monitor_disks)

    async def _monitor_disks(self) -> None:
        # The first measurement lacks the engine's disk. Reporting it could replace that disk's alert with a milder one.
        self._report.all_disks = await self._measure()
        while True:
            await trio.sleep(DISK_CHECK_INTERVAL_S)
            self._report.all_disks = await self._measure()
            low_disks = select_low_disks(self._report.all_disks, self._report.disks)
            if low_disks != self._report.disks:
                self._report.disks = low_disks
                self._on_change()
