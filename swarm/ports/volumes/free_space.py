"""Whether a directory can fit on another machine's disk, before `tree_copy.py` sends it.

Only what surely does not fit is refused. So the data count that a receiver has to write in any case: no holes, no blocks of
zeros, a file with several names once, and nothing for directories. All that the receiver's directory takes now counts as room.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import closing
from pathlib import Path

from attrs import frozen

from swarm.ports.volumes import tree_files
from swarm.ports.volumes.tree_copy import BLOCK_BYTES, QUIET_BYTES, refusal
from swarm.ports.volumes.tree_files import Found, walk
from swarm.ports.volumes.tree_receiver import Receiver

MOUNTS = Path("/proc/self/mountinfo")
PLAIN = frozenset({"ext2", "ext3", "ext4", "xfs", "tmpfs"})
"""File systems on which a byte takes a byte. Others may compress, so that more fits than is free."""
QUIET_FILES = 1000
"""After so many, the receiver hears that the sender still counts."""
_UNIT_BYTES = 512
"""Of `st_blocks`."""
_READ_BYTES = 32 * BLOCK_BYTES
_ZEROS = bytes(BLOCK_BYTES)


@frozen
class Room:
    """What a receiver has for its next pass."""

    free_bytes: int = 0
    """With what is reserved for root, as which the daemon runs."""
    held_bytes: int = 0
    """What earlier passes have brought."""

    @property
    def size_bytes(self) -> int:
        return self.free_bytes + self.held_bytes


def room_of(receiver: Receiver) -> Room | None:
    """None if its file system does not tell what fits. Deletes what is of no use, as the next pass would."""
    if not _is_plain(receiver.root):
        return None
    if not receiver.number:
        tree_files.empty(receiver.root)
    held_bytes = sum(found.info.st_blocks for found in _files(receiver.root)) * _UNIT_BYTES
    space = os.statvfs(receiver.root)
    return Room(space.f_bfree * space.f_frsize, held_bytes) if space.f_blocks else None  # else it has no limit


def _is_plain(folder: Path) -> bool:
    device = folder.stat().st_dev
    for line in MOUNTS.read_text(errors="replace").split("\n"):
        mount, _, file_system = line.partition(" - ")
        if mount.split(" ")[2:3] == [f"{os.major(device)}:{os.minor(device)}"]:
            return file_system.partition(" ")[0] in PLAIN
    return False


def if_it_fits(root: Path, room_bytes: int, parts: Iterator[bytes]) -> Iterator[bytes]:
    """The parts of a pass, or a refusal in their place. Files are read only if they take more than that room here."""
    taken_bytes = 0
    for count, found in enumerate(_files(root), 1):
        taken_bytes += found.info.st_blocks * _UNIT_BYTES
        if count % QUIET_FILES == 0:
            yield b" "
    if taken_bytes > room_bytes and (yield from _has_more_data(root, room_bytes)):
        yield refusal(taken_bytes)
    else:
        yield from parts


def _has_more_data(root: Path, most_bytes: int) -> Generator[bytes, None, bool]:
    """Yields spaces, which tell the receiver that the sender still reads."""
    data_bytes = read_bytes = 0
    with closing(_files(root)) as files:
        for found in files:
            for piece in _pieces(found):
                blocks = (piece[at : at + BLOCK_BYTES] for at in range(0, len(piece), BLOCK_BYTES))
                data_bytes += sum(len(block) for block in blocks if block != _ZEROS)
                if data_bytes > most_bytes:
                    return True
                read_bytes += _READ_BYTES  # a small file takes its time, too
                if read_bytes % QUIET_BYTES == 0:
                    yield b" "
    return False


def _files(root: Path) -> Generator[Found, None, None]:
    """Each regular file once."""
    seen: set[tuple[int, int]] = set()
    with closing(walk(root)) as tree:
        for found in tree:
            key = found.info.st_dev, found.info.st_ino
            if stat.S_ISREG(found.info.st_mode) and key not in seen:
                if found.info.st_nlink > 1:
                    seen.add(key)
                yield found


def _pieces(found: Found) -> Iterator[bytes]:
    """A file's content without its large holes. Each piece begins with a block."""
    with open(found.place, "rb", buffering=0) as opened:
        at = 0
        while True:
            try:
                at = max(at, os.lseek(opened.fileno(), at, os.SEEK_DATA) // BLOCK_BYTES * BLOCK_BYTES)
            except OSError as error:
                if error.errno == errno.ENXIO:  # no data follow
                    return
                raise
            piece = os.pread(opened.fileno(), _READ_BYTES, at)
            yield piece
            if len(piece) < _READ_BYTES:
                return
            at += _READ_BYTES
