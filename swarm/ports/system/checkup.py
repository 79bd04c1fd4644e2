"""Measures this machine for `swarm doctor`: its disk, and what `kernel_tables` reads."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.doctor.host_findings import PACKAGES
from swarm.ports.network.engine_net import has_engine
from swarm.ports.network.netlink import INET, has_table
from swarm.ports.network.tools import path_of
from swarm.ports.storage import disk
from swarm.ports.system.kernel_tables import has_mesh, joined_networks, kernel_tables, wrong_settings

FLUSHES = 5
"""Few enough not to delay the Raft log, which is on the same disk."""
FLUSHED_BYTES = 4096
FLUSH_FILE = "doctor.try"


def check_machine(directory: Path) -> MachineFacts:
    """Measure the machine whose state directory this is. Blocks as long as the disk does."""
    room = os.statvfs(directory)
    flush_s, problem = 0.0, ""
    try:
        flush_s = _flush_s(directory / FLUSH_FILE)
    except OSError as error:
        problem = error.strerror or str(error)
    boot_id = ""
    with suppress(OSError):
        boot_id = disk.boot_id()
    return MachineFacts(
        boot_id=boot_id,
        pid=os.getpid(),
        directory=str(directory),
        size_bytes=room.f_blocks * room.f_frsize,
        free_bytes=room.f_bavail * room.f_frsize,
        files=room.f_files,
        free_files=room.f_favail,
        flush_s=flush_s,
        disk_problem=problem,
        tables=kernel_tables(),
        settings=wrong_settings(),
        has_mesh=has_mesh(),
        networks=joined_networks(),
        missing=tuple(tool for tool in PACKAGES if path_of(tool) is None),
        has_engine=has_engine(os.environ),
        has_firewalld=has_table("firewalld", INET),
        has_watchdog=_has_watchdog(),
        load=os.getloadavg()[0] / (os.cpu_count() or 1),
    )


def _has_watchdog() -> bool:
    """Whether a program feeds a watchdog of this machine."""
    states = (path.read_text(errors="replace") for path in Path("/sys/class/watchdog").glob("*/state"))
    with suppress(OSError):
        return any(state.strip() == "active" for state in states)
    return False


def _flush_s(path: Path) -> float:
    """The median time of a write that reaches the disk, as those of the Raft log do."""
    took = []
    descriptor = disk.open_append(str(path))
    try:
        for _ in range(FLUSHES):
            began = time.monotonic()
            os.write(descriptor, bytes(FLUSHED_BYTES))
            os.fdatasync(descriptor)
            took.append(time.monotonic() - began)
    finally:
        os.close(descriptor)
        os.unlink(path)
    return sorted(took)[FLUSHES // 2]
