"""Finds SQLite files by their header (https://www.sqlite.org/fileformat2.html, section 1.3). Every function blocks.

As in `content_scan.py`, no symbolic link below the root is followed, and a search stops after a fixed amount of work.
"""

from __future__ import annotations

import os
import stat
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from posixpath import join, split

from swarm.model.volumes.contents import MARKER_DEPTH_MAX
from swarm.ports.volumes.content_scan import DIRECTORIES_MAX, list_names, open_directory
from swarm.ports.volumes.directory_probe import SQLITE_HEADER

FILES_MAX = 200
"""The number of files that one search examines. Those with a usual name come first."""
PAGE_BYTES_MIN = 512
"""SQLite's smallest page size. The size of every SQLite file is a multiple of it."""
OWN_FILE_NAMES = frozenset({"log.db", "tasks.db"})
"""The daemon's own databases, which a container may mount. Closing any descriptor of a file would release the process's
locks on it (see fcntl_locking(2)), so they are never opened.
"""
_USUAL_SUFFIXES = (".db", ".db3", ".sqlite", ".sqlite3")


def holds_sqlite_file(root: str, subpath: str = "") -> bool:
    """Return True if a mount's source has a SQLite file, or is one."""
    return any(find_sqlite_files(root, subpath)) or is_sqlite_file(*((root, subpath) if subpath else split(root)))


def find_sqlite_files(root: str, subpath: str = "") -> Iterator[str]:
    """Yield the SQLite files in `subpath` of `root`, relative to that directory."""
    files = sorted(_list_files(root, subpath), key=lambda path: not path.endswith(_USUAL_SUFFIXES))
    return (path for path in islice(files, FILES_MAX) if is_sqlite_file(root, join(subpath, path)))


def _list_files(root: str, subpath: str) -> Iterator[str]:
    pending = deque([""])
    for _ in range(DIRECTORIES_MAX):
        if not pending:
            return
        path = pending.popleft()
        with suppress(OSError):
            names = sorted(name for name in list_names(root, f"{subpath}/{path}") if name.isprintable())
            yield from (path + name for name in names if not name.endswith("/"))
            if path.count("/") < MARKER_DEPTH_MAX:
                pending.extend(path + name for name in names if name.endswith("/"))


def is_sqlite_file(root: str, path: str) -> bool:
    info = _stat(root, path)
    has_pages = info is not None and info.st_size > 0 and info.st_size % PAGE_BYTES_MIN == 0
    return has_pages and read_file_start(root, path, len(SQLITE_HEADER)) == SQLITE_HEADER


def has_changed_since(root: str, path: str, since: float) -> bool:
    """Return True if a SQLite file, or its write-ahead log, was modified after this time on the wall clock."""
    return any(info.st_mtime >= since for name in (path, f"{path}-wal") if (info := _stat(root, name)))


def has_changed_sqlite_file(root: str, known: Collection[str], since: float) -> bool:
    """Return True if `root`, or a file below it, is a SQLite file that was modified since the Unix time `since`.

    `known` lists the paths below `root` at which SQLite files were seen before. If one is gone, it counts as modified.
    """
    if is_sqlite_file(*split(root)):
        return has_changed_since(*split(root), since)
    is_missing = any(not is_sqlite_file(root, path) for path in known)
    return is_missing or any(has_changed_since(root, path, since) for path in (*known, *find_sqlite_files(root)))


def read_file_start(root: str, path: str, size: int) -> bytes:
    """Return the first bytes of a regular file below `root`, or no bytes if the path is not a readable regular file."""
    directory, name = split(path)
    with suppress(OSError), open_directory(root, directory) as parent:
        # Opening a device can have effects, so the file is opened for reading only once its type is known.
        handle = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=parent)
        try:
            info = os.fstat(handle)
            if stat.S_ISREG(info.st_mode) and not (name in OWN_FILE_NAMES and _is_open_here(info, handle)):
                with open(f"/proc/self/fd/{handle}", "rb", buffering=0) as file:
                    return file.read(size)
        finally:
            os.close(handle)
    return b""


def _is_open_here(file: os.stat_result, handle: int) -> bool:
    for descriptor in set(map(int, os.listdir("/proc/self/fd"))) - {handle}:
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), file):
                return True
    return False


def _stat(root: str, path: str) -> os.stat_result | None:
    directory, name = split(path)
    with suppress(OSError), open_directory(root, directory) as parent:
        return os.lstat(name, dir_fd=parent)
    return None
