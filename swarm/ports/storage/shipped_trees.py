"""Writes the files and directories that were shipped to a task, and prepares them for its container.

A tree holds links that a deployer chose, so nothing here follows a link on the host. Nobody can swap an entry
meanwhile: other users cannot enter the task's directory, and the container mounts the tree read-only.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Sequence
from contextlib import suppress

from swarm.model.shipped_files import Entry, EntryKind, is_valid_path, resolve_in_tree

MOUNT_POINT_MODE = 0o755
_CREATE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


def write_tree(root: str, entries: Sequence[Entry], *, is_durable: bool) -> None:
    """Create `root`, which must not exist, from the result of `unpack_archives`."""
    for entry in entries:
        path = os.fsencode(root) + (b"/" + entry.path if entry.path else b"")
        if entry.kind is EntryKind.LINK:
            os.symlink(entry.data, path)
        elif entry.kind is EntryKind.DIRECTORY:
            _make_directory(path, entry.mode | stat.S_IRWXU)  # a daemon that is not root must fill and remove it
        else:
            with open(os.open(path, _CREATE_FLAGS, 0o600), "wb") as file:
                file.write(entry.data)
                file.flush()
                os.fchmod(file.fileno(), entry.mode | stat.S_IRUSR)
                if is_durable:
                    os.fsync(file.fileno())


def _make_directory(path: bytes, mode: int) -> None:
    os.mkdir(path, 0o700)
    os.chmod(path, mode)  # regardless of the umask


def make_mount_point(root: str, path: str, *, is_directory: bool) -> None:
    """Create an empty directory or file at the relative `path` in a tree, unless something is there already.

    The engine cannot do so, because the tree is read-only. A path that leaves the tree is left to the engine.
    """
    current = os.fsencode(root)

    def read_link(relative_path: bytes) -> bytes | None:
        with suppress(OSError):
            return os.readlink(os.fsencode(root) + b"/" + relative_path)
        return None

    names = resolve_in_tree(os.fsencode(path), read_link)
    if not names or not is_valid_path(b"/".join(names)):
        return
    for depth, name in enumerate(names, 1):
        if not stat.S_ISDIR(os.lstat(current).st_mode):
            return  # the engine reports the conflict
        current += b"/" + name
        with suppress(FileExistsError):
            if is_directory or depth < len(names):
                _make_directory(current, MOUNT_POINT_MODE)
            else:
                os.close(os.open(current, _CREATE_FLAGS, 0o444))


def change_tree_owner(root: str, user_id: int, group_id: int) -> None:
    """Give a tree and everything in it to a user and a group."""
    os.lchown(root, user_id, group_id)
    for directory, directories, files in os.walk(root):
        for name in (*directories, *files):
            os.lchown(os.path.join(directory, name), user_id, group_id)


def is_mounted_as_directory(source: str) -> bool:
    """Return whether a mount's source on the host is a directory. The engine creates a missing source as one."""
    return os.path.isdir(source) or not os.path.exists(source)
