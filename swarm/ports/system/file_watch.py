"""Reports which files were written, in write order, using Linux's inotify.

Consecutive writes to the same file are reported once. A switch from one file to another is always reported.
"""

from __future__ import annotations

import os
import struct

import trio

from swarm.ports.system.syscalls import check_libc_result, load_libc

_IN_MODIFY = 0x2
_IN_NONBLOCK_CLOEXEC = 0o2004000
_INOTIFY_EVENT = struct.Struct("iIII")
READ_BUFFER_BYTES = 256 << 10
"""The read size, which matches the kernel's full event queue: 16,384 entries of 16 bytes."""


class FileWatch:
    """An inotify instance that watches many files."""

    def __init__(self) -> None:
        """Create the inotify instance. Raises `OSError` if the system's limit is reached."""
        self._libc = load_libc()
        self._descriptor = check_libc_result(self._libc.inotify_init1(_IN_NONBLOCK_CLOEXEC))

    def close(self) -> None:
        os.close(self._descriptor)

    def add(self, path: str) -> int:
        """Watch a file, and return the watch descriptor that `read_events` reports for it. Raises `OSError` if the watch
        limit is reached.
        """
        return check_libc_result(self._libc.inotify_add_watch(self._descriptor, os.fsencode(path), _IN_MODIFY))

    def remove(self, watch_descriptor: int) -> None:
        """Stop watching a file. If the file was deleted, the kernel has already removed the watch."""
        self._libc.inotify_rm_watch(self._descriptor, watch_descriptor)

    def read_events(self) -> list[int]:
        """Return the watch descriptors of the files written since the last call. If the kernel's queue overflowed, the
        newest writes are missing.
        """
        try:
            data = os.read(self._descriptor, READ_BUFFER_BYTES)
        except BlockingIOError:
            return []
        watch_descriptors: list[int] = []
        offset = 0
        while offset < len(data):
            number, mask, _, length = _INOTIFY_EVENT.unpack_from(data, offset)
            if mask & _IN_MODIFY:
                watch_descriptors.append(number)
            offset += _INOTIFY_EVENT.size + length
        return watch_descriptors

    async def wait(self) -> None:
        """Wait until a watched file is written."""
        await trio.lowlevel.wait_readable(self._descriptor)
