"""Measures how much memory new work on this host can get without swapping."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from swarm.model.specs import MemorySpace
from swarm.ports.storage import disk
from swarm.ports.system import cgroups

_CGROUP_FILES = (("memory.max", "memory.current", ""), ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"))
"""For cgroup v2 and v1: the files with the limit and the usage, and the prefix of the statistics that include children."""


def measure_memory() -> MemorySpace | None:
    """Return the size and the available part of the memory that this process may use, or None if they are unknown."""
    try:
        return read_memory("/proc", [group for it in cgroups.read_hierarchies() for group in it.groups])
    except (OSError, LookupError):
        return None


def read_memory(proc: str, groups: Iterable[str]) -> MemorySpace:
    """Read the host's memory, capped by the limits of the cgroup directories `groups`. The node's capacity is capped
    likewise.
    """
    host = _read_counters(f"{proc}/meminfo")
    size_bytes, available_bytes = host["MemTotal:"] << 10, host["MemAvailable:"] << 10
    # ZFS gives its cache back on demand, but the kernel does not count it as available.
    with suppress(OSError, LookupError):
        cache = _read_counters(f"{proc}/spl/kstat/zfs/arcstats", column=2)
        available_bytes += max(0, cache["size"] - cache["c_min"])
    for limit in _read_limits(groups):
        size_bytes, available_bytes = min(size_bytes, limit.size_bytes), min(available_bytes, limit.available_bytes)
    return MemorySpace(size_bytes, min(available_bytes, size_bytes))


def _read_limits(groups: Iterable[str]) -> Iterator[MemorySpace]:
    """Yield the limit of each cgroup that has one, and how much of it is free or holds caches that can be dropped."""
    for group in groups:
        for limit_file, usage_file, prefix in _CGROUP_FILES:
            with suppress(OSError, ValueError):  # the other version's files, or the limit `max`
                limit, usage = (int(disk.read_bytes(f"{group}/{name}")) for name in (limit_file, usage_file))
                stat = _read_counters(f"{group}/memory.stat")
                cached = sum(stat.get(prefix + it, 0) for it in ("active_file", "inactive_file", "slab_reclaimable"))
                yield MemorySpace(limit, max(0, limit - usage + cached))


def _read_counters(path: str, column: int = 1) -> dict[str, int]:
    """Return the numbers in one column of a kernel table, by the first word of their lines."""
    rows = (line.split() for line in disk.read_bytes(path).decode(errors="replace").splitlines())
    return {row[0]: int(row[column]) for row in rows if len(row) > column and row[column].isdecimal()}
