"""Measures a task's CPU and memory usage, from its cgroups if it has any, otherwise from /proc."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.cgroups import TaskCgroups
from swarm.ports.system.processes import ProcessId

CLOCK_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
"""The number of clock ticks per second, the unit of process times in /proc."""
_STAT_TIME_FIELDS = slice(11, 15)
"""The positions of utime, stime, cutime and cstime in /proc/PID/stat, counted from the field after the program name.
The last two cover children that have exited.
"""
_CPU_USAGE_FILES = (
    ("cpu.stat", re.compile(rb"^usage_usec (\d+)", re.MULTILINE), 1e6),
    ("cpuacct.usage", re.compile(rb"(\d+)"), 1e9),
)
"""The cgroup files that report CPU usage, for cgroup v2 and v1. Each entry has the file name, a pattern that extracts
the value, and the number of units per second.
"""
_MEMORY_USAGE_FILES = (
    ("memory.current", rb"^inactive_file (\d+)"),
    ("memory.usage_in_bytes", rb"^total_inactive_file (\d+)"),
)
"""The cgroup files that report memory usage, for cgroup v2 and v1. Each entry has the file name, and a pattern that
finds the inactive page cache in `memory.stat`.
"""


def find_container_cgroups(cgroup_paths: str, container_id: str, root: str = "/sys/fs/cgroup") -> TaskCgroups:
    """Return the cgroups that account for a container, given /proc/PID/cgroup of one of its processes.

    The result has no directories unless all of them are visible to this process. If the container's process has moved
    to a child cgroup, as systemd does, the container's own cgroup is still returned.
    """
    hierarchies: dict[str, str] = {}
    for line in cgroup_paths.splitlines():
        _, controllers, path = line.split(":", 2)
        if match := re.match(rf".*?{re.escape(container_id)}[^/]*", path):
            hierarchies |= dict.fromkeys(controllers.split(","), os.path.join(root, controllers) + match[0])
    # Version 1 has a hierarchy for each controller. Version 2 has one, without a name.
    names = ("cpuacct", "memory") if "cpuacct" in hierarchies else ("",)
    directories = tuple([os.path.normpath(hierarchies[name]) for name in names if name in hierarchies])
    return TaskCgroups(directories=directories if all(map(disk.is_directory, directories)) else ())


def read_cpu_s(groups: TaskCgroups, task_processes: Iterable[ProcessId]) -> float:
    """Return the CPU time, in seconds, that the task has used since it started."""
    for directory in groups.directories:
        for name, number, units in _CPU_USAGE_FILES:
            if match := number.search(_read_bytes_or_empty(f"{directory}/{name}")):
                return int(match[1]) / units
    return (
        sum(sum(map(int, _read_stat_fields(process.pid)[_STAT_TIME_FIELDS])) for process in task_processes)
        / CLOCK_TICKS_PER_S
    )


def read_memory_bytes(groups: TaskCgroups, task_processes: Iterable[ProcessId]) -> int:
    """Return the task's memory usage, excluding the inactive page cache."""
    for directory in groups.directories:
        for name, files in _MEMORY_USAGE_FILES:
            if used := _read_bytes_or_empty(f"{directory}/{name}").strip():
                idle = re.search(files, _read_bytes_or_empty(f"{directory}/memory.stat"), re.MULTILINE)
                return max(0, int(used) - (int(idle[1]) if idle else 0))
    return processes.measure_memory(task_processes, threshold_bytes=1 << 62)


def read_process_age_s(process: ProcessId) -> float:
    """Return the number of seconds since the process started."""
    up = _read_bytes_or_empty("/proc/uptime").split()
    return max(0.0, float(up[0]) - process.started / CLOCK_TICKS_PER_S) if up else 0.0


def _read_stat_fields(pid: int) -> list[str]:
    return processes.read_stat_line(pid).rpartition(")")[2].split()


def _read_bytes_or_empty(path: str) -> bytes:
    try:
        return disk.read_bytes(path)
    except OSError:  # the file belongs to the other cgroup version, or the cgroup was removed
        return b""
