"""Checks whether this host has capacity for more processes. Linux only.

The kernel limits processes and threads together, both for the host and for cgroups such as those of containers. Some
capacity is kept in reserve, since without it the node could not even stop the tasks that exhaust the host.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.ports.storage import disk
from swarm.ports.system.cgroups import CgroupHierarchy

RESERVED_PIDS_FRACTION = 0.1
RESERVED_PIDS_MAX = 500
"""The maximum number of PIDs reserved for the node, its health checks and an operator's login shell. The reserve is a
tenth of the PID limit, up to this maximum.
"""


@frozen
class PidCapacity:
    """The PID limits that apply to this process."""

    groups: tuple[str, ...] = ()
    """The directories of this process's cgroups and their ancestors."""
    proc: str = "/proc"

    def describe_shortage(self) -> str:
        """Return the reason no more processes should be started now, or an empty string if there is capacity."""
        for used, limit in self._read_usage():
            if 0 < limit < used + min(RESERVED_PIDS_MAX, RESERVED_PIDS_FRACTION * limit):
                return f"this node is too close to its process limit: {used:,} of {limit:,} PIDs are in use"
        return ""

    def _read_usage(self) -> list[tuple[int, int]]:
        """Return a (used, limit) pair for each limit on processes and threads. A limit of 0 means unlimited."""
        words = _read_words(f"{self.proc}/loadavg")
        threads = words[3].partition("/")[2] if len(words) > 3 else ""
        running = int(threads) if threads.isdecimal() else 0
        counts = [(running, _read_number(f"{self.proc}/sys/kernel/{name}")) for name in ("pid_max", "threads-max")]
        return counts + [
            (_read_number(f"{group}/pids.current"), _read_number(f"{group}/pids.max")) for group in self.groups
        ]


def make_pid_capacity(hierarchies: tuple[CgroupHierarchy, ...]) -> PidCapacity:
    """Return a checker for the PID limits of this host and of the cgroups in these hierarchies."""
    return PidCapacity(
        tuple(group for hierarchy in hierarchies for group in hierarchy.groups if disk.is_file(f"{group}/pids.max"))
    )


def _read_number(path: str) -> int:
    words = _read_words(path)
    return int(words[0]) if words and words[0].isdecimal() else 0


def _read_words(path: str) -> list[str]:
    return disk.read_bytes(path).decode("utf-8", "replace").split() if disk.is_file(path) else []
