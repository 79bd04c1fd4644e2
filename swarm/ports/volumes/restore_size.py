"""Predicts the disk space that restic needs to restore a tree, and measures what a restore has used so far.

restic restores hard links as links. Before version 0.15 it fills every hole of a sparse file. Later versions leave the
holes, except for the zeros that share a chunk with the preceding data.
"""

from __future__ import annotations

import errno
import os
import stat
from contextlib import closing
from pathlib import Path

from attrs import define, field

from swarm.model.disk_usage import DiskUsage
from swarm.ports.storage import disk
from swarm.ports.volumes.tree_files import scan

RESTIC_CHUNK_BYTES_MIN = 512 << 10
"""The size of restic's smallest chunk, which is the most that it writes of a hole."""
_BLOCK_BYTES_MAX = 4096
"""ZFS and network file systems report larger blocks than a small file takes."""
_ST_BLOCKS_UNIT_BYTES = 512


@define
class RestoreSizeCounter:
    """Adds up the entries of trees, in whole blocks of their own file system."""

    dense_bytes: int = 0
    """The space that the entries need if holes are filled."""
    sparse_bytes: int = 0
    inodes: int = 0
    _block_bytes: int = 0
    _linked: set[tuple[int, int]] = field(factory=set, repr=False)

    def add(self, path: str, info: os.stat_result) -> None:
        """Count an entry. Raises `OSError` if a sparse file cannot be read."""
        if info.st_nlink > 1 and not stat.S_ISDIR(info.st_mode):
            if (info.st_dev, info.st_ino) in self._linked:
                return
            self._linked.add((info.st_dev, info.st_ino))
        dense_bytes = sparse_bytes = allocated_bytes = info.st_blocks * _ST_BLOCKS_UNIT_BYTES
        if stat.S_ISREG(info.st_mode):
            self._block_bytes = self._block_bytes or min(os.statvfs(path).f_frsize, _BLOCK_BYTES_MAX)
            dense_bytes = sparse_bytes = -(-info.st_size // self._block_bytes) * self._block_bytes
            if allocated_bytes + RESTIC_CHUNK_BYTES_MIN < dense_bytes:
                sparse_bytes = _measure_sparse_file(path, info.st_size)
        self.dense_bytes += dense_bytes
        self.sparse_bytes += sparse_bytes
        self.inodes += 1


def _measure_sparse_file(path: str, size_bytes: int) -> int:
    """Return the size of a file's data, and of the beginning of each hole that follows data."""
    total_bytes = counted_to = hole = 0
    with disk.open_descriptor(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK) as descriptor:
        while True:
            try:
                data = os.lseek(descriptor, hole, os.SEEK_DATA)
            except OSError as error:
                if error.errno == errno.ENXIO:  # no more data follows
                    return total_bytes
                raise
            hole = os.lseek(descriptor, data, os.SEEK_HOLE)
            end = min(hole + RESTIC_CHUNK_BYTES_MIN, size_bytes)
            total_bytes, counted_to = total_bytes + end - max(data, counted_to), end


def measure_allocated(root: Path) -> DiskUsage:
    """Return the blocks and inodes that a tree occupies. The tree may change meanwhile."""
    blocks = inodes = 0
    linked = set[int]()
    with closing(scan(root)) as tree:
        for _, info in tree:
            if info.st_ino not in linked:
                blocks, inodes = blocks + info.st_blocks, inodes + 1
                if info.st_nlink > 1:
                    linked.add(info.st_ino)
    return DiskUsage(blocks * _ST_BLOCKS_UNIT_BYTES, inodes)
