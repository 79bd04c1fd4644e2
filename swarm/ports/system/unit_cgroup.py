"""Moves processes into the cgroup of the node's systemd unit. Only cgroup v2 is supported.

systemd ends a process together with the unit or login session whose cgroup it is in. While the daemon runs, its plain
processes and its proxy therefore belong in the unit's cgroup. While no daemon runs, the unit keeps them in a cgroup
next to its own, because systemd logs each process that it finds in a stopped unit as a possible bug.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from swarm.ports.service_manager import KEPT_CGROUP_SUFFIX, UNIT_NAME, UNIT_VARIABLE
from swarm.ports.system import cgroups, processes


def find_unit_cgroup() -> Path | None:
    """Return the directory of this process's cgroup if it is that of a node's unit."""
    for hierarchy in cgroups.read_hierarchies():
        own = Path(hierarchy.groups[-1])
        # Units of earlier releases do not set the variable.
        if (
            hierarchy.version == 2
            and own.suffix == ".service"
            and (UNIT_VARIABLE in os.environ or own.name == UNIT_NAME)
        ):
            return own
    return None


def read_cgroup(pid: int) -> str:
    """Return the path of the process's cgroup, or an empty string if the process does not exist."""
    lines = processes.read_cgroup_paths(pid).splitlines()
    return next((line.removeprefix("0::") for line in lines if line.startswith("0::")), "")


def list_kept_processes(unit: Path) -> list[int]:
    """Return the processes that the unit moved out of its cgroup when the last daemon exited."""
    try:
        return [int(pid) for pid in Path(f"{unit}{KEPT_CGROUP_SUFFIX}/cgroup.procs").read_text().split()]
    except FileNotFoundError:
        return []


def move_processes(pids: Iterable[int], unit: Path) -> None:
    """Move processes into the unit's cgroup, and remove the cgroup that kept them if it is empty. Raises `OSError`."""
    for pid in pids:
        with suppress(ProcessLookupError):
            (unit / "cgroup.procs").write_text(str(pid))
    with suppress(OSError):
        Path(f"{unit}{KEPT_CGROUP_SUFFIX}").rmdir()
