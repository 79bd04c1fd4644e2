"""Keeps snapshots and imports from filling a disk that running services write to."""

from __future__ import annotations

import errno
import math
import os
from pathlib import Path

RESERVED_BYTES_MAX = 1 << 30
RESERVED_FRACTION = 0.05
"""The share of a file system, up to `RESERVED_BYTES_MAX`, that stays free for the services."""


class DiskReserve:
    """The free space in a directory's file system that one operation must not use. Every method blocks."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        space = os.statvfs(directory)
        share_bytes = int(space.f_blocks * space.f_frsize * RESERVED_FRACTION)
        # An operation that needs little space may also run on a disk that is already nearly full.
        self._reserved_bytes = min(RESERVED_BYTES_MAX, share_bytes, space.f_bavail * space.f_frsize // 2)

    def measure_usable_bytes(self) -> float:
        """Return the free space beyond the reserve, or infinity if the file system has no size limit."""
        space = os.statvfs(self._directory)
        return space.f_bavail * space.f_frsize - self._reserved_bytes if space.f_blocks else math.inf

    def check(self) -> None:
        """Raise ENOSPC if the reserved space is being used."""
        if self.measure_usable_bytes() < 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
