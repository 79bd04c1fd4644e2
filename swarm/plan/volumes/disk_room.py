"""Decides how much the cluster may write to a disk that services write to as well. Pure.

Restores, imports, snapshots, replicas and moves all follow these rules:

- Only the space and inodes that an unprivileged process could use count as free. The daemon runs as root and could take
  more, but a database does not.
- A write leaves a reserve, which is fixed when it begins, and stops if the free space falls below that.
- The space that a running restore has claimed and not used yet is not free for other writes.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.disk_usage import DiskUsage
from swarm.model.text.quantities import format_size
from swarm.model.volumes.markers import VolumeDirectory

RESERVED_BYTES_MAX = 1 << 30
RESERVED_INODES_MAX = 100_000
RESERVED_FRACTION = 0.05
"""The fraction of a disk that the reserve takes, up to `RESERVED_BYTES_MAX`."""
RESERVED_INODE_FRACTION = 0.025
"""The same for inodes. Both fractions are half of those at which a disk is nearly full, and idle snapshots give way."""
LAST_RESERVE = DiskUsage(64 << 20, 1000)
"""The part of the reserve that a series of small writes cannot wear down. On a small disk it is a quarter of the reserve."""
NAMED_HOLDERS_MAX = 3
UNLIMITED = 1 << 62


@frozen
class DiskState:
    """A measurement of a file system."""

    capacity: DiskUsage
    """The size of the file system. It has 0 inodes if it allocates them dynamically."""
    free: DiskUsage
    """What an unprivileged process could still use."""
    claimed_bytes: int = 0
    """The space that running restores are about to use."""


def compute_reserve(disk: DiskState) -> DiskUsage:
    """Return what a write that begins now must leave free.

    On a disk that is already nearly full, a write may take half of what is left, so that small volumes are still
    protected there.
    """
    full, last = _compute_full_reserve(disk), compute_last_reserve(disk)
    return DiskUsage(
        min(disk.free.size_bytes, max(last.size_bytes, min(full.size_bytes, disk.free.size_bytes // 2))),
        min(disk.free.inodes, max(last.inodes, min(full.inodes, disk.free.inodes // 2))),
    )


def compute_last_reserve(disk: DiskState) -> DiskUsage:
    """Return the disk's share of `LAST_RESERVE`."""
    full = _compute_full_reserve(disk)
    return DiskUsage(min(LAST_RESERVE.size_bytes, full.size_bytes // 4), min(LAST_RESERVE.inodes, full.inodes // 4))


def compute_room(disk: DiskState, reserve: DiskUsage | None = None) -> DiskUsage:
    """Return how much more may be written, which is negative once the reserve is in use. `reserve` is that of a write
    that has already begun.
    """
    room = disk.free - (compute_reserve(disk) if reserve is None else reserve) - DiskUsage(disk.claimed_bytes)
    return room if disk.capacity.inodes else evolve(room, inodes=UNLIMITED)


def advise_on_full_disk(directories: Sequence[VolumeDirectory], hostname: str, *, is_renamed: bool) -> str:
    """Return the end of the error for a restore that does not fit, given its volumes' measured directories on the node."""
    held = sorted((it for it in directories if it.size_bytes), key=lambda it: -it.size_bytes)
    holders = [f"{_name_directory(it)} holds {format_size(it.size_bytes)}" for it in held[:NAMED_HOLDERS_MAX]]
    remedies = ["free up disk space", "choose another node with --node"]
    if old := next((it for it in held if it.set_aside_as), None):
        remedies.append(f"delete old data with `swarm volume prune {old.volume} {hostname}:{old.set_aside_as}`")
    elif not is_renamed and (current := next((it for it in held if it.is_mounted_path), None)):
        remedies.append(
            f"give up the current data: scale its services to 0, run `swarm volume promote {current.volume} {hostname} "
            "--empty`, and prune the directory that it sets aside"
        )
    return "; ".join(filter(None, (", ".join(holders), ", or ".join(remedies))))


def _name_directory(directory: VolumeDirectory) -> str:
    return directory.set_aside_as or (
        directory.volume if directory.is_mounted_path else f"a copy of {directory.volume}"
    )


def _compute_full_reserve(disk: DiskState) -> DiskUsage:
    return DiskUsage(
        min(RESERVED_BYTES_MAX, int(disk.capacity.size_bytes * RESERVED_FRACTION)),
        min(RESERVED_INODES_MAX, int(disk.capacity.inodes * RESERVED_INODE_FRACTION)),
    )
