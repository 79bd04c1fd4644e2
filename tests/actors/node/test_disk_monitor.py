"""Tests the actor that reports a node's nearly full disks."""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.alerts.disk_monitor import DISK_CHECK_INTERVAL_S, DiskMonitor, LowDiskReport
from swarm.model.specs import DiskSpace

NEARLY_FULL = DiskSpace("/state", 100 << 30, 5 << 30)
FULL = DiskSpace("/engine", 100 << 30, 0)


async def test_first_report_after_a_restart_includes_the_disk_of_the_engine(autojump_clock: Any) -> None:
    report, published = LowDiskReport(), []

    async def measure():
        return (NEARLY_FULL, FULL) if report.all_disks else (NEARLY_FULL,)

    monitor = DiskMonitor(measure, report, lambda: published.append(report.disks))
    with trio.move_on_after(3 * DISK_CHECK_INTERVAL_S):
        await monitor._monitor_disks()
    assert published == [(NEARLY_FULL, FULL)]
