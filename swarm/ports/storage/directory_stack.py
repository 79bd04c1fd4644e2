"""Traverses directory trees of any depth by descriptor, without recursion and without following symbolic links.

Tasks control the depth of their volumes and working directories. `shutil.rmtree`, `shutil.copytree` and `os.walk`
recurse, paths are limited to PATH_MAX, and one descriptor per level exhausts the process's limit. Like fts(3), this
module therefore closes the descriptors of deep ancestors, returns to them through `..`, and verifies that it has
reached the same inode.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

PATH_BYTES_MAX = 4095
"""PATH_MAX without the terminating NUL."""
OPEN_DIRECTORY_LEVELS_MAX = 128
"""The number of outermost directory levels whose descriptors always stay open. Within these levels, a concurrent rename
cannot disturb the traversal.
"""
_SHOWN_PATH_LENGTH_MAX = 240
_PATH_ONLY_FLAG: int = getattr(os, "O_PATH", os.O_RDONLY)
"""The `O_PATH` open flag, or `O_RDONLY` on systems other than Linux, where `swarm cp` also runs. On those systems,
entering a directory requires read permission.
"""
_DIRECTORY_FLAGS = _PATH_ONLY_FLAG | os.O_DIRECTORY | os.O_NOFOLLOW


class DirectoryStack:
    """The chain of directories from a root to the current position. Only the path of the root may contain symbolic links."""

    def __init__(self, root: str | os.PathLike[str]) -> None:
        self._root = os.fspath(root)
        self._levels: list[int | os.stat_result] = [os.open(root, _PATH_ONLY_FLAG | os.O_DIRECTORY)]
        """The open descriptor of each directory level, or the level's `stat` result if its descriptor has been closed.
        The innermost level is always open.
        """
        self.names: list[str] = []
        """The components of the current position, relative to the root."""

    @property
    def descriptor(self) -> int:
        """The `O_PATH` descriptor of the current position."""
        current = self._levels[-1]
        assert isinstance(current, int), "the innermost directory must have an open descriptor"
        return current

    @property
    def path(self) -> str:
        """A short path to the current directory of the traversal, for functions that do not accept a file descriptor."""
        return f"/proc/self/fd/{self.descriptor}"

    def enter(self, name: str, flags: int = _DIRECTORY_FLAGS) -> None:
        """Descend into the directory entry `name`. With the default flags, raise `NotADirectoryError` if the entry is a
        symbolic link.
        """
        self._levels.append(os.open(name, flags, dir_fd=self.descriptor))
        self.names.append(name)
        # The parent stays open: the new level may be a file or lack search permission, so its `..` may be unusable.
        grandparent = len(self._levels) - 3
        if grandparent >= OPEN_DIRECTORY_LEVELS_MAX and isinstance(descriptor := self._levels[grandparent], int):
            self._levels[grandparent] = os.fstat(descriptor)
            os.close(descriptor)

    def leave(self) -> str:
        """Ascend one level, and return the name of the level that was left."""
        if not isinstance(expected := self._levels[-2], int):
            parent = os.open("..", _DIRECTORY_FLAGS, dir_fd=self.descriptor)
            if not os.path.samestat(os.fstat(parent), expected):
                os.close(parent)
                raise OSError(errno.ESTALE, "the directory was moved while it was in use", self._format_path())
            self._levels[-2] = parent
        os.close(self.descriptor)
        self._levels.pop()
        return self.names.pop()

    def close(self) -> None:
        """Close all descriptors."""
        while self._levels:
            if isinstance(level := self._levels.pop(), int):
                os.close(level)

    @contextmanager
    def annotate_errors(self, name: str = "") -> Iterator[None]:
        """Rewrite an `OSError` from the block to show the entry's full path, instead of a descriptor or a bare name."""
        try:
            yield
        except OSError as error:
            if error.errno is None:
                raise
            raise OSError(error.errno, error.strerror, self._format_path(name)) from None

    def _format_path(self, name: str = "") -> str:
        return shorten_path(os.path.join(self._root, "/".join(filter(None, (*self.names, name)))))


def shorten_path(path: str) -> str:
    """Shorten a long path for an error message by removing its middle."""
    half = _SHOWN_PATH_LENGTH_MAX // 2
    return path if len(path) <= _SHOWN_PATH_LENGTH_MAX else f"{path[:half]}...{path[-half:]}"


def remove_entry(path: str | os.PathLike[str]) -> None:
    """Remove a file, a symbolic link or a directory tree. Entries that no longer exist are ignored."""
    parent, name = os.path.split(os.fspath(path).rstrip("/"))
    if name in ("", ".", ".."):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), os.fspath(path))
    try:
        stack = DirectoryStack(parent or ".")
    except FileNotFoundError:
        return
    try:
        pending = [[name]]  # for each level, the entries that are still to be removed
        while stack.names or pending[0]:
            if pending[-1]:
                name = pending[-1].pop()
                with stack.annotate_errors(name), suppress(FileNotFoundError):
                    _unlink_or_enter(stack, name, pending)
            else:
                pending.pop()
                name = stack.leave()
                with stack.annotate_errors(name), suppress(FileNotFoundError):
                    os.rmdir(name, dir_fd=stack.descriptor)
    finally:
        stack.close()


def _unlink_or_enter(stack: DirectoryStack, name: str, pending_names: list[list[str]]) -> None:
    try:
        stack.enter(name)
    except NotADirectoryError:
        os.unlink(name, dir_fd=stack.descriptor)
    else:
        pending_names.append([])  # append first, so that the levels still match if the directory disappears now
        pending_names[-1] += os.listdir(stack.path)
