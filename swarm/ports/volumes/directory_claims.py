"""Lets the daemon tell the transfer process that it is using a directory, and how much it is going to write there.

A claim is a shared byte-range lock on the directory, whose length encodes the number of bytes. Unlike a file, a lock
needs no disk space, and ends with its process. It does not interact with `flock`, and blocks nobody.
"""

from __future__ import annotations

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path

from swarm.ports.storage import disk

CLAIMED_BYTES_MAX = (1 << 47) - 2
_SLOT_BYTES = 1 << 48
"""The distance between the ranges of two claims. Each uses the slot with the number of its descriptor."""
_SLOTS = 1 << 14
_FLOCK = struct.Struct("hhqqi4x")


class DirectoryClaim:
    """A claim that lasts until `close`. It has no effect on a file system without such locks."""

    def __init__(self, directory: Path) -> None:
        self._descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        self.resize(0)

    def resize(self, size_bytes: int) -> None:
        """Set the number of bytes that the owner is still going to write."""
        start, length = self._descriptor % _SLOTS * _SLOT_BYTES, 1 + min(max(size_bytes, 0), CLAIMED_BYTES_MAX)
        with suppress(OSError):
            _call(self._descriptor, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, start, length)
            _call(self._descriptor, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, start + length, _SLOT_BYTES - length)

    def close(self) -> None:
        os.close(self._descriptor)


def list_claims(directory: Path) -> list[int]:
    """Return the size in bytes of each claim on a directory."""
    sizes, ranges = [], [(0, _SLOTS * _SLOT_BYTES)]
    with suppress(OSError), disk.open_descriptor(str(directory), os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        # The kernel reports any one lock in a range, so the ranges on both of its sides are searched next.
        while ranges:
            low, high = ranges.pop()
            kind, start, length = _call(descriptor, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, low, high - low)
            if kind != fcntl.F_UNLCK and length > 0:
                sizes.append(length - 1)
                ranges += [(left, right) for left, right in ((low, start), (start + length, high)) if left < right]
    return sizes


def _call(descriptor: int, command: int, kind: int, start: int, length: int) -> tuple[int, int, int]:
    reply = fcntl.fcntl(descriptor, command, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0))
    kind, _, start, length, _ = _FLOCK.unpack(reply)
    return kind, start, length
