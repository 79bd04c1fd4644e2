"""Checks whether a directory can fit on another node's disk before `tree_copy.py` sends it.

A transfer is refused only if it certainly does not fit. The check therefore counts only the data that the receiver must
write in any case: no holes, zero blocks or directories, and hard-linked files only once. All space that the receiver's
directory currently occupies counts as available.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import closing
from pathlib import Path

from swarm.classes import frozen
from swarm.plan.volumes.disk_room import compute_room
from swarm.ports.volumes import tree_files
from swarm.ports.volumes.disk_reserve import measure_disk
from swarm.ports.volumes.tree_copy import BLOCK_BYTES, BYTES_READ_PER_CHUNK_MAX, encode_no_space_refusal
from swarm.ports.volumes.tree_files import TreeEntry, TreeScan
from swarm.ports.volumes.tree_receiver import TreeReceiver

MOUNTINFO_PATH = Path("/proc/self/mountinfo")
NON_COMPRESSING_FS_TYPES = frozenset({"ext2", "ext3", "ext4", "xfs", "tmpfs"})
"""The file systems that store data uncompressed. Others may fit more data than their free space suggests."""
FILES_PER_KEEPALIVE = 1000
"""The number of files that the sender scans between two keepalive messages to the receiver."""
_ST_BLOCKS_UNIT_BYTES = 512
"""The unit of `st_blocks`."""
_READ_CHUNK_BYTES = 32 * BLOCK_BYTES
_ZERO_BLOCK = bytes(BLOCK_BYTES)


@frozen
class ReceiverSpace:
    """The disk space that a receiver has available for its next copy pass."""

    free_bytes: int = 0
    """The space that the pass may use, by the rules of `plan/volumes/disk_room.py`."""
    held_bytes: int = 0
    """The disk space that data from earlier copy passes already occupies."""

    @property
    def size_bytes(self) -> int:
        return self.free_bytes + self.held_bytes


def measure_receiver_space(receiver: TreeReceiver) -> ReceiverSpace | None:
    """Return the disk space available to the receiver, or None if the file system's free space does not predict how
    much data fits (for example, because of compression). If the receiver has no complete copy pass, its directory is
    emptied first, as the next pass would do anyway.
    """
    if not is_space_predictable(receiver.root):
        return None
    if not receiver.number:
        tree_files.clear_directory(receiver.root)
    with closing(TreeScan(receiver.root)) as tree:
        held_bytes = sum(info.st_blocks for info in _scan_regular_files(tree)) * _ST_BLOCKS_UNIT_BYTES
    free_bytes = read_free_bytes(receiver.root)
    return None if free_bytes is None else ReceiverSpace(free_bytes, held_bytes)


def read_free_bytes(folder: Path) -> int | None:
    """Return how much may be written to a folder, or None if its free space does not predict how much data fits."""
    disk = measure_disk(folder)
    return max(0, compute_room(disk).size_bytes) if disk is not None and is_space_predictable(folder) else None


def is_space_predictable(folder: Path) -> bool:
    """Return whether a folder's free space predicts how much data fits."""
    return _is_on_non_compressing_fs(folder)


def _is_on_non_compressing_fs(folder: Path) -> bool:
    return read_file_system_type(folder) in NON_COMPRESSING_FS_TYPES


def read_file_system_type(folder: Path) -> str:
    """Return the type of a folder's file system, or an empty string if the mount table does not have its device."""
    device = folder.stat().st_dev
    for line in MOUNTINFO_PATH.read_text(errors="replace").split("\n"):
        mount, _, file_system = line.partition(" - ")
        if mount.split(" ")[2:3] == [f"{os.major(device)}:{os.minor(device)}"]:
            return file_system.partition(" ")[0]
    return ""


def generate_chunks_with_space_check(root: Path, available_bytes: int, chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks of a copy pass, or a refusal message if the data does not fit into `available_bytes`. The check
    reads file contents only if the files occupy more than `available_bytes` on the sender.
    """
    taken_bytes = 0
    with closing(TreeScan(root)) as tree:
        for count, info in enumerate(_scan_regular_files(tree), 1):
            taken_bytes += info.st_blocks * _ST_BLOCKS_UNIT_BYTES
            if count % FILES_PER_KEEPALIVE == 0:
                yield b" "
    if taken_bytes > available_bytes and (yield from _tree_exceeds_size(root, available_bytes)):
        yield encode_no_space_refusal(taken_bytes)
    else:
        yield from chunks


def _tree_exceeds_size(root: Path, limit_bytes: int) -> Generator[bytes, None, bool]:
    """Return True if the tree has more than `limit_bytes` of nonzero data. While reading, yield space characters as
    keepalives.
    """
    data_bytes = read_bytes = 0
    with closing(TreeScan(root)) as tree:
        for _ in _scan_regular_files(tree):
            if (entry := tree.open_entry()) is None or not stat.S_ISREG(entry.info.st_mode):
                continue  # it has just been removed or replaced
            for piece in _read_data_extents(entry):
                blocks = (piece[offset : offset + BLOCK_BYTES] for offset in range(0, len(piece), BLOCK_BYTES))
                data_bytes += sum(len(block) for block in blocks if block != _ZERO_BLOCK)
                if data_bytes > limit_bytes:
                    return True
                read_bytes += _READ_CHUNK_BYTES  # a small file counts as a full read, since opening it takes time too
                if read_bytes % BYTES_READ_PER_CHUNK_MAX == 0:
                    yield b" "
    return False


def _scan_regular_files(tree: TreeScan) -> Iterator[os.stat_result]:
    """Yield the `lstat` result of each regular file once, even if it has several hard links."""
    seen: set[tuple[int, int]] = set()
    for _, info in tree:
        key = info.st_dev, info.st_ino
        if stat.S_ISREG(info.st_mode) and key not in seen:
            if info.st_nlink > 1:
                seen.add(key)
            yield info


def _read_data_extents(entry: TreeEntry) -> Iterator[bytes]:
    """Yield a file's contents, skipping large holes. Each piece starts at a block boundary."""
    with open(entry.fd_path, "rb", buffering=0) as opened:
        offset = 0
        while True:
            try:
                offset = max(offset, os.lseek(opened.fileno(), offset, os.SEEK_DATA) // BLOCK_BYTES * BLOCK_BYTES)
            except OSError as error:
                if error.errno == errno.ENXIO:  # no more data follows
                    return
                raise
            piece = os.pread(opened.fileno(), _READ_CHUNK_BYTES, offset)
            yield piece
            if len(piece) < _READ_CHUNK_BYTES:
                return
            offset += _READ_CHUNK_BYTES
