"""Keeps snapshots and imports from filling a disk that running services write to."""

from __future__ import annotations

import errno
import math
import os
from pathlib import Path

RESERVED_BYTES_MAX = 1 << 30
RESERVED_FRACTION = 0.05
"""The fraction of a disk that snapshots and imports leave free for running tasks, capped at `RESERVED_BYTES_MAX`."""


class DiskReserve:
    """Enforces a minimum of free disk space while a snapshot or an import writes to `directory`.

    The methods call `statvfs`, which can block, so do not call them from the event loop.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        space = os.statvfs(directory)
        share_bytes = int(space.f_blocks * space.f_frsize * RESERVED_FRACTION)
        # An operation that needs little space may also run on a disk that is already nearly full.
        self._reserved_bytes = min(RESERVED_BYTES_MAX, share_bytes, space.f_bavail * space.f_frsize // 2)

    def measure_usable_bytes(self) -> float:
        """Return how many more bytes may be written, or infinity if the file system has no size limit."""
        space = os.statvfs(self._directory)
        return space.f_bavail * space.f_frsize - self._reserved_bytes if space.f_blocks else math.inf

    def check(self) -> None:
        """Raise `OSError` with ENOSPC if the free disk space has fallen below the minimum."""
        if self.measure_usable_bytes() < 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
