"""Reports which files were written, in the order of the writes, through Linux's inotify.

Consecutive writes to one file are reported once. A change from one file to another is always reported.
"""

from __future__ import annotations

import os
import struct

import trio

from swarm.ports.system.syscalls import checked, library

_MODIFIED = 0x2
_NONBLOCKING_CLOSED_AT_EXEC = 0o2004000
_EVENT = struct.Struct("iIII")
READ_BYTES = 256 << 10
"""Size of the kernel's queue for a slow reader: 16,384 entries of 16 bytes."""


class FileWatch:
    """One inotify watch for many files."""

    def __init__(self) -> None:
        """Raises `OSError` when the system's limit is reached."""
        self._system = library()
        self._descriptor = checked(self._system.inotify_init1(_NONBLOCKING_CLOSED_AT_EXEC))

    def close(self) -> None:
        os.close(self._descriptor)

    def add(self, path: str) -> int:
        """Watch a file. Returns the number that `written` uses for it. `OSError` when the limit of watched files is
        reached."""
        return checked(self._system.inotify_add_watch(self._descriptor, os.fsencode(path), _MODIFIED))

    def remove(self, number: int) -> None:
        """Stop watching the file. For one that was deleted, the kernel has stopped already."""
        self._system.inotify_rm_watch(self._descriptor, number)

    def written(self) -> list[int]:
        """The files written since the last call. If there were more writes than the kernel's queue holds, the newest
        are missing."""
        try:
            data = os.read(self._descriptor, READ_BYTES)
        except BlockingIOError:
            return []
        found: list[int] = []
        at = 0
        while at < len(data):
            number, mask, _, length = _EVENT.unpack_from(data, at)
            if mask & _MODIFIED:
                found.append(number)
            at += _EVENT.size + length
        return found

    async def wait(self) -> None:
        """Wait until a file was written."""
        await trio.lowlevel.wait_readable(self._descriptor)
