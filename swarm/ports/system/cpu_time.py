"""Measures the CPU time of the whole machine."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.ports.storage import disk
from swarm.ports.system.task_usage import CLOCK_TICKS_PER_S

_BUSY_FIELDS = (1, 2, 3, 6, 7)
"""The positions of user, nice, system, irq and softirq in the first line of /proc/stat. User time includes guest time."""


@frozen
class CpuTime:
    """The time that all of a machine's cores together have been busy since the boot. Both values are 0 if unknown."""

    busy_s: float = 0.0
    core_count: int = 0


def measure_cpu_time() -> CpuTime:
    """Return the machine's CPU time. The file is in the kernel's memory, so no disk can block the call."""
    try:
        return parse_cpu_time(disk.read_bytes("/proc/stat"))
    except (OSError, ValueError, IndexError):
        return CpuTime()


def parse_cpu_time(stat: bytes) -> CpuTime:
    """Parse the content of /proc/stat. Raises `ValueError` or `IndexError`."""
    total, *cores = [line.split() for line in stat.splitlines() if line.startswith(b"cpu")]
    return CpuTime(sum(int(total[index]) for index in _BUSY_FIELDS) / CLOCK_TICKS_PER_S, len(cores))
