"""What a task's processes use of the machine: from their control groups where they have one, else from /proc."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.cgroups import TaskGroups
from swarm.ports.system.processes import ProcessId

TICKS = os.sysconf("SC_CLK_TCK")
"""Units of processes' times in a second."""
_TIMES = slice(11, 15)
"""utime, stime, cutime and cstime in /proc/PID/stat, counted from the field after the program's name. The last two are those
of ended children."""
_CPU_TIMES = (
    ("cpu.stat", re.compile(rb"^usage_usec (\d+)", re.MULTILINE), 1e6),
    ("cpuacct.usage", re.compile(rb"(\d+)"), 1e9),
)
"""Of versions 2 and 1: file, number, and units in a second."""
_MEMORY = (
    ("memory.current", rb"^inactive_file (\d+)"),
    ("memory.usage_in_bytes", rb"^total_inactive_file (\d+)"),
)
"""Of versions 2 and 1: file, and what `memory.stat` calls files that the kernel drops first."""


def cpu_s(groups: TaskGroups, family: Iterable[ProcessId]) -> float:
    """Processor time that the task has used since its start."""
    for directory in groups.directories:
        for name, number, units in _CPU_TIMES:
            if found := number.search(_read(f"{directory}/{name}")):
                return int(found[1]) / units
    return sum(sum(map(int, _stat(process.pid)[_TIMES])) for process in family) / TICKS


def memory_bytes(groups: TaskGroups, family: Iterable[ProcessId]) -> int:
    """Memory that the task uses, without files that the kernel only keeps while there is room."""
    for directory in groups.directories:
        for name, files in _MEMORY:
            if used := _read(f"{directory}/{name}").strip():
                idle = re.search(files, _read(f"{directory}/memory.stat"), re.MULTILINE)
                return max(0, int(used) - (int(idle[1]) if idle else 0))
    return processes.memory_of(family, enough=1 << 62)


def age_s(process: ProcessId) -> float:
    """Seconds since the process started."""
    up = _read("/proc/uptime").split()
    return max(0.0, float(up[0]) - process.started / TICKS) if up else 0.0


def _stat(pid: int) -> list[str]:
    return processes.stat_line(pid).rpartition(")")[2].split()


def _read(path: str) -> bytes:
    try:
        return disk.read_bytes(path)
    except OSError:  # not of this version, or gone
        return b""
