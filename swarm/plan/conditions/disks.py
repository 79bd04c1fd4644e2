"""Decides which of a node's disks are nearly full. Pure.

A node reports only its nearly full disks, with the figures from the time at which each became nearly full or full.
Reporting every measurement would write to the Raft log, and wake the scheduler, whenever a task writes a file.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.specs import DiskSpace
from swarm.model.text.quantities import format_size
from swarm.plan.volumes.disk_room import DiskState

FREE_SPACE_RATIO_MIN = 0.1
FREE_BYTES_SUFFICIENT = 10 << 30
"""The free space at which a disk is never nearly full, however large it is."""
FREE_INODE_RATIO_MIN = 0.05
FULL_BYTES, FULL_RATIO, FULL_INODES = 64 << 20, 0.01, 100
"""A disk is full if its free space is below both `FULL_BYTES` and `FULL_RATIO` of its size, or if its free inodes are
below both `FULL_INODES` and `FULL_RATIO` of all inodes.
"""
RECOVERY_FACTOR = 1.25
"""The factor by which a nearly full disk must exceed the thresholds to recover, so that it does not flap around them."""
FULL_RECOVERY_FACTOR = 4.0
"""The equivalent of `RECOVERY_FACTOR` for a full disk. It is larger, because deleting a few files crosses the threshold."""


def select_low_disks(measured: Iterable[DiskSpace], reported: Iterable[DiskSpace]) -> tuple[DiskSpace, ...]:
    """Return the disks to report as nearly full, given new measurements and the previous report."""
    previous = {disk.path: disk for disk in reported}
    low = []
    for disk in measured:
        before = previous.get(disk.path)
        factor = 1.0 if before is None else RECOVERY_FACTOR
        if lacks_space(disk, factor) or lacks_inodes(disk, factor):
            was_full = before is not None and is_full(before)
            has_crossed = was_full != is_full(disk, FULL_RECOVERY_FACTOR if was_full else 1.0)
            low.append(disk if before is None or has_crossed else before)
    return tuple(low)


def describe_low_disk(disk: DiskSpace) -> str:
    """Describe what a nearly full disk is short of: space, or else inodes."""
    if lacks_space(disk):
        return f"{disk.path} has {format_size(disk.free_bytes)} of {format_size(disk.size_bytes)} free"
    return f"{disk.path} has {disk.free_inodes:,} of {disk.inodes:,} inodes free"


def is_nearly_full(disk: DiskState) -> bool:
    """Return whether a disk is short of space or inodes, so that the caches on it must give way."""
    space = DiskSpace("", disk.capacity.size_bytes, disk.free.size_bytes, disk.capacity.inodes, disk.free.inodes)
    return lacks_space(space) or lacks_inodes(space)


def is_full(disk: DiskSpace, factor: float = 1.0) -> bool:
    """Return whether so little is left on a disk that programs fail to write."""
    is_out_of_inodes = disk.inodes > 0 and disk.free_inodes < factor * min(FULL_INODES, FULL_RATIO * disk.inodes)
    return is_out_of_inodes or disk.free_bytes < factor * min(FULL_BYTES, FULL_RATIO * disk.size_bytes)


def lacks_inodes(disk: DiskSpace, factor: float = 1.0) -> bool:
    return disk.free_inodes < factor * FREE_INODE_RATIO_MIN * disk.inodes


def lacks_space(disk: DiskSpace, factor: float = 1.0) -> bool:
    return disk.free_bytes < factor * min(FREE_SPACE_RATIO_MIN * disk.size_bytes, FREE_BYTES_SUFFICIENT)
