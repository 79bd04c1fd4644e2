"""Defines an amount of disk space, in bytes and inodes."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.text.quantities import format_size
from swarm.model.visibility import Shown


@frozen(weakref_slot=False)
class DiskUsage:
    """An amount of disk space and of inodes."""

    size_bytes: Shown[int] = 0
    inodes: Shown[int] = 0

    def __add__(self, other: DiskUsage) -> DiskUsage:
        return DiskUsage(self.size_bytes + other.size_bytes, self.inodes + other.inodes)

    def __sub__(self, other: DiskUsage) -> DiskUsage:
        return DiskUsage(self.size_bytes - other.size_bytes, self.inodes - other.inodes)

    def fits_in(self, room: DiskUsage) -> bool:
        return self.size_bytes <= room.size_bytes and self.inodes <= room.inodes


NO_USAGE = DiskUsage()


def describe_shortage(needed: DiskUsage, room: DiskUsage) -> tuple[str, str]:
    """Return the amounts that are needed and available of what is short: space, or else inodes."""
    if needed.size_bytes <= room.size_bytes and needed.inodes > room.inodes:
        return f"{needed.inodes:,} inodes", f"{max(0, room.inodes):,}"
    return format_size(needed.size_bytes), format_size(max(0, room.size_bytes))
