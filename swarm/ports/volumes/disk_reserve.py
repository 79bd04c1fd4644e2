"""Measures a disk, and keeps a write from filling it. `plan/volumes/disk_room.py` has the rules."""

from __future__ import annotations

import errno
import math
import os
from collections.abc import Callable
from pathlib import Path

from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.plan.volumes import disk_room
from swarm.plan.volumes.disk_room import UNLIMITED, DiskState, compute_reserve, compute_room
from swarm.ports.volumes.directory_claims import list_claims

RESERVED_BYTES_MAX, RESERVED_FRACTION = disk_room.RESERVED_BYTES_MAX, disk_room.RESERVED_FRACTION


def measure_disk(directory: Path) -> DiskState | None:
    """Return the state of a directory's file system, or None if it has no size limit."""
    space = os.statvfs(directory)
    if not space.f_blocks:
        return None
    return DiskState(
        DiskUsage(space.f_blocks * space.f_frsize, space.f_files),
        DiskUsage(space.f_bavail * space.f_frsize, space.f_favail),
        sum(list_claims(find_claims_directory(directory))),
    )


def find_claims_directory(directory: Path) -> Path:
    """Return the directory that holds the claims for writes to `directory`: the parent of the volumes' folders.

    The names of the directories in a volume's folder start with an underscore, which a volume's name cannot.
    """
    return next((path.parent.parent for path in (directory, directory.parent) if path.name.startswith("_")), directory)


class DiskReserve:
    """Enforces the reserve during one write to `directory`. `make_room` is called before the write is stopped, and may
    free some space.

    The methods call `statvfs`, which can block, so do not call them from the event loop.
    """

    def __init__(self, directory: Path, make_room: Callable[[], object] = lambda: None) -> None:
        self._directory = directory
        self._make_room = make_room
        disk = measure_disk(directory)
        self._reserve = NO_USAGE if disk is None else compute_reserve(disk)

    def measure_room(self) -> DiskUsage:
        """Return how much more may be written."""
        disk = measure_disk(self._directory)
        return DiskUsage(UNLIMITED, UNLIMITED) if disk is None else compute_room(disk, self._reserve)

    def measure_usable_bytes(self) -> float:
        """Return how many more bytes may be written, or infinity if the file system has no size limit."""
        size_bytes = self.measure_room().size_bytes
        return math.inf if size_bytes == UNLIMITED else size_bytes

    def check(self, size_bytes: int = 0) -> None:
        """Raise `OSError` with ENOSPC if the reserve is in use, or would be after `size_bytes` more."""
        needed = DiskUsage(size_bytes)
        if not needed.fits_in(self.measure_room()):
            self._make_room()
            if not needed.fits_in(self.measure_room()):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
