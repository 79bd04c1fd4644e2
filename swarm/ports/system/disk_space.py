"""Measures the free space of the file systems that hold given directories."""

from __future__ import annotations

import os
from collections.abc import Iterable

from swarm.model.specs import DiskSpace


def measure_disk_space(directories: Iterable[str]) -> list[DiskSpace]:
    """Return one measurement per file system, under the first of its directories. Blocks on disk I/O.

    A directory that cannot be examined is skipped; an engine's directory may be on another host or in a virtual machine.
    """
    disks: dict[int, DiskSpace] = {}
    for directory in directories:
        try:
            device, usage = os.stat(directory).st_dev, os.statvfs(directory)
        except OSError:
            continue
        size_bytes, free_bytes = usage.f_blocks * usage.f_frsize, usage.f_bavail * usage.f_frsize
        disks.setdefault(device, DiskSpace(directory, size_bytes, free_bytes, usage.f_files, usage.f_favail))
    return list(disks.values())
