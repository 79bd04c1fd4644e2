"""Tells whether this machine has room for more processes. Linux only.

The kernel limits processes and threads together: for the machine, and for control groups such as those of containers.
The last of them are kept free, since without any the node could not even stop what fills the machine.
"""

from __future__ import annotations

from attrs import frozen

from swarm.ports.storage import disk
from swarm.ports.system.cgroups import Hierarchy

SPARE_SHARE = 0.1
SPARE_MAX = 500
"""Kept free for the node, its health checks and a login: a tenth of the limit, and no more than these."""


@frozen
class ProcessRoom:
    """The limits that hold for this process."""

    groups: tuple[str, ...] = ()
    """The directories of its control groups and of those above."""
    proc: str = "/proc"

    def shortage(self) -> str:
        """Why nothing more should be started now; empty while there is room."""
        for used, limit in self._counts():
            if 0 < limit < used + min(SPARE_MAX, SPARE_SHARE * limit):
                return f"no room for more processes on this node: {used:,} of {limit:,} are in use"
        return ""

    def _counts(self) -> list[tuple[int, int]]:
        """Processes and threads, each with a limit; 0 for none."""
        words = _words(f"{self.proc}/loadavg")
        threads = words[3].partition("/")[2] if len(words) > 3 else ""
        running = int(threads) if threads.isdecimal() else 0
        counts = [(running, _number(f"{self.proc}/sys/kernel/{name}")) for name in ("pid_max", "threads-max")]
        return counts + [(_number(f"{group}/pids.current"), _number(f"{group}/pids.max")) for group in self.groups]


def process_room(found: tuple[Hierarchy, ...]) -> ProcessRoom:
    """The limits of this machine and of the hierarchies' groups."""
    return ProcessRoom(tuple(group for each in found for group in each.groups if disk.is_file(f"{group}/pids.max")))


def _number(path: str) -> int:
    words = _words(path)
    return int(words[0]) if words and words[0].isdecimal() else 0


def _words(path: str) -> list[str]:
    return disk.read_bytes(path).decode("utf-8", "replace").split() if disk.is_file(path) else []
