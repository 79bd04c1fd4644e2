"""Finds out whether a directory is empty, or holds files or a database (`model/volumes/contents.py`).

Containers control these directories, so the scan reads only names, follows no symbolic link below the root, and stops
after a fixed amount of work. It never reports a directory as empty unless it has seen all of it.
"""

from __future__ import annotations

import os
import stat
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from typing import TypeVar
from weakref import WeakValueDictionary

import trio

from swarm.model.volumes.contents import (
    DATABASE_MARKERS,
    MARKER_DEPTH_MAX,
    PLACEHOLDER_NAMES,
    DirectoryContent,
    recognize_database,
)
from swarm.ports import threads

T = TypeVar("T")

DIRECTORIES_MAX = 200
"""The number of directories that one scan lists. It goes level by level, and databases are near the top."""
NAMES_PER_DIRECTORY_MAX = 500
"""The number of names that are read from one directory. In a larger one, the markers are looked up by name."""
SCAN_TIMEOUT_S = 5.0
"""Seconds after which a directory counts as unreadable, such as a share whose server is down."""

_MARKER_NAMES = sorted(
    {name.rstrip("/") for m in DATABASE_MARKERS for name in (*m.names, *m.backup_names, m.live_name) if name}
)
_OPEN_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC


def scan_directory(root: str, subpath: str = "") -> DirectoryContent:
    """Return the content of `subpath` within `root`. A missing directory is UNKNOWN, because the engine may see other
    file systems than this process. This call blocks.
    """
    pending, has_files, has_errors = deque([""]), False, False
    for _ in range(DIRECTORIES_MAX):
        if not pending:
            break
        path = pending.popleft()
        try:
            names = list_names(root, f"{subpath}/{path}")
        except NotADirectoryError:  # a mounted file, or a symbolic link
            has_files = True
            continue
        except OSError:
            has_errors = True
            continue
        if path.count("/") <= MARKER_DEPTH_MAX and (database := recognize_database(names, path)):
            return database
        names -= PLACEHOLDER_NAMES
        directories = sorted(name for name in names if name.endswith("/"))
        has_files = has_files or len(directories) < len(names)
        if path.count("/") < MARKER_DEPTH_MAX or not has_files:
            pending.extend(path + name for name in directories[:DIRECTORIES_MAX])
    if has_errors:
        return DirectoryContent.UNKNOWN
    return DirectoryContent.FILES if has_files or pending else DirectoryContent.EMPTY


@contextmanager
def open_directory(root: str, path: str) -> Iterator[int]:
    """Open a directory below `root` without following a symbolic link, and yield its descriptor."""
    with ExitStack() as stack:
        stack.callback(os.close, fd := os.open(root, _OPEN_FLAGS))
        for part in filter(None, path.split("/")):
            stack.callback(os.close, fd := os.open(part, _OPEN_FLAGS | os.O_NOFOLLOW, dir_fd=fd))
        yield fd


def list_names(root: str, path: str) -> set[str]:
    """Return the names in a directory below `root`, with a slash after those of subdirectories."""
    with open_directory(root, path) as fd, os.scandir(fd) as listing:
        entries = islice(listing, NAMES_PER_DIRECTORY_MAX)
        names = {f"{entry.name}/" if entry.is_dir(follow_symlinks=False) else entry.name for entry in entries}
        return names if len(names) < NAMES_PER_DIRECTORY_MAX else names.union(_look_up_markers(fd))


def _look_up_markers(fd: int) -> Iterator[str]:
    for name in _MARKER_NAMES:
        with suppress(FileNotFoundError):
            yield f"{name}/" if stat.S_ISDIR(os.lstat(name, dir_fd=fd).st_mode) else name


class ContentScanner:
    """Scans directories in threads. A directory that hangs occupies one thread, and delays no other directory."""

    def __init__(self, scan: Callable[[str, str], DirectoryContent] = scan_directory) -> None:
        self._scan = scan
        # An abandoned thread keeps its limiter alive, and holds the only token until it ends.
        self._limiters: WeakValueDictionary[str, trio.CapacityLimiter] = WeakValueDictionary()

    async def scan(self, root: str, subpath: str = "") -> DirectoryContent:
        """Return the content of `subpath` within `root`, or UNKNOWN if it cannot be read in time."""
        return await self.run(root, lambda: self._scan(root, subpath), DirectoryContent.UNKNOWN)

    async def resolve(self, path: str) -> str:
        """Return a path on the host without symbolic links, as far as they can be read in time."""
        return await self.run(path, lambda: os.path.realpath(path), path)

    async def run(self, root: str, read: Callable[[], T], default: T) -> T:
        """Return the result of a function that reads below `root`, or `default` if it does not return in time."""
        limiter = self._limiters.setdefault(root, trio.CapacityLimiter(1))
        with trio.move_on_after(SCAN_TIMEOUT_S):
            return await threads.run_sync(read, abandon_on_cancel=True, limiter=limiter)
        return default
