"""Small functions for files, each one system call or little more.

Paths are text. Errors are the system's `OSError`, which names the path; callers explain what it means. This module
makes no decisions and keeps no state.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
from collections.abc import Callable, Iterator, Sequence
from functools import cache

from attrs import frozen

from swarm.model.ids import Instant
from swarm.ports.storage.directory_stack import remove_entry

_PUNCH_KEEPING_SIZE = 0x03
"""FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE (fallocate(2)); Python has no name for them."""
_STAT_BLOCK_BYTES = 512


@frozen
class FileFacts:
    """A file's size, the disk space that it really takes, and the time of its last write."""

    size_bytes: int
    disk_bytes: int
    modified_at: Instant


@contextlib.contextmanager
def opened(path: str, flags: int) -> Iterator[int]:
    """A descriptor that is closed after the block. A file that this creates is readable only by its owner."""
    descriptor = os.open(path, flags, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync_directory(path: str) -> None:
    """Make the names of the files in a directory durable."""
    with opened(path, os.O_RDONLY | os.O_DIRECTORY) as directory:
        os.fsync(directory)


def sync_file_system(path: str) -> None:
    """Flush all data and metadata of the file system that contains `path` (syncfs(2)).

    This is the only way to make a whole tree durable without an fsync of every entry: on btrfs, an fsync does not commit
    changes to other files. It also waits for the dirty pages of every other writer on that file system.
    """
    with opened(path, os.O_RDONLY) as descriptor:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor) != 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), path)


def sync_name(path: str) -> None:
    """Make the name of the file or directory at `path` survive a loss of power.

    Does nothing if this user may write to the directory above it but not read it, since it cannot be opened then.
    """
    with contextlib.suppress(PermissionError):
        sync_directory(os.path.dirname(os.path.abspath(path)))


def read_bytes(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read()


def boot_id() -> str:
    """Identifies this boot of the machine. Processes and unflushed writes of earlier boots are gone."""
    return read_bytes("/proc/sys/kernel/random/boot_id").decode().strip()


def read_at(path: str, offset: int, size: int) -> bytes:
    """Up to `size` bytes from `offset`; fewer at the end of the file."""
    with opened(path, os.O_RDONLY) as descriptor:
        return os.pread(descriptor, size, offset)


def read_after_hole(path: str, offset: int, size: int) -> tuple[int, bytes]:
    """Like `read_at`, and the offset at which the file's content begins. Data read before that offset may have been
    cleared in the meantime."""
    with opened(path, os.O_RDONLY) as descriptor:
        data = os.pread(descriptor, size, offset)
        return _first_data(descriptor), data


def first_data(path: str) -> int:
    """The offset at which a file's content begins, after the hole at its start if there is one."""
    with opened(path, os.O_RDONLY) as descriptor:
        return _first_data(descriptor)


def _first_data(descriptor: int) -> int:
    try:
        return os.lseek(descriptor, 0, os.SEEK_DATA)
    except OSError as error:
        if error.errno in (errno.ENXIO, errno.EINVAL):
            return 0
        raise


def write_bytes(path: str, data: bytes) -> None:
    """Write to a file in one system call (usually in /proc or /sys). Creates it if it is missing."""
    with opened(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC) as descriptor:
        os.write(descriptor, data)


def write_new(path: str, data: bytes, mode: int) -> None:
    """Create a file that must not exist yet. Its content is durable on return, its name is not."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def replace_bytes(path: str, data: bytes) -> None:
    """Replace a file's content atomically: readers see the old or the new content, never a part. Not synced."""
    write_bytes(path + ".new", data)
    os.replace(path + ".new", path)


def append_bytes(path: str, data: bytes) -> None:
    """Append to a file in one system call. Creates it if it is missing."""
    descriptor = open_append(path)
    try:
        os.write(descriptor, data)
    finally:
        os.close(descriptor)


def open_append(path: str) -> int:
    """A descriptor that writes at the end of a file. Creates the file if it is missing, readable only by its owner."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)


def close(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)


def try_lock(descriptor: int) -> bool:
    """Take the exclusive lock of an open file. False if it is held already.

    The lock belongs to the open file, so a child that inherits the descriptor holds it until the child ends.
    """
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def facts(path: str) -> FileFacts | None:
    """The size and time of a file, or None when there is none."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return None
    return FileFacts(found.st_size, found.st_blocks * _STAT_BLOCK_BYTES, Instant(found.st_mtime))


def identity(path: str) -> str:
    """What two paths have in common if they are the same file of one machine."""
    found = os.stat(path)
    return f"{boot_id()}/{found.st_dev}/{found.st_ino}"


def is_directory(path: str) -> bool:
    """Whether the path is a directory, or a link to one."""
    return os.path.isdir(path)


def may_enter(path: str) -> bool:
    """Whether this process may make the directory its working directory."""
    return os.access(path, os.X_OK)


def lets_others_pass(path: str) -> bool:
    """Whether every user may pass through the directory to what is below it."""
    return bool(os.stat(path).st_mode & 0o001)


def is_executable(path: str) -> bool:
    """Whether the path is a file that this process may execute."""
    return os.path.isfile(path) and os.access(path, os.X_OK)


def is_file(path: str) -> bool:
    """Whether the path is a regular file, or a link to one."""
    return os.path.isfile(path)


def list_directory(path: str) -> list[str]:
    """The names in a directory; empty when it does not exist."""
    try:
        return os.listdir(path)
    except FileNotFoundError:
        return []


def make_directory(path: str, mode: int = 0o700) -> None:
    """Create a directory and its parents. Succeeds if it exists."""
    os.makedirs(path, mode=mode, exist_ok=True)


def give_to(path: str, user_id: int, group_id: int) -> None:
    """Change a file's owner; -1 leaves the user or the group as it is. Raises `PermissionError`, also for an ID that this
    process's user namespace does not have."""
    try:
        os.chown(path, user_id, group_id)
    except OSError as error:
        if error.errno == errno.EINVAL:
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM), path) from None
        raise


def set_mode(path: str, mode: int) -> None:
    """Set a file's mode, regardless of this process's umask."""
    os.chmod(path, mode)


def remove_empty_directory(path: str) -> bool:
    """Remove an empty directory. False when it is busy or not empty; True when it is gone."""
    try:
        os.rmdir(path)
    except FileNotFoundError:
        return True
    except OSError as error:
        if error.errno in (errno.EBUSY, errno.ENOTEMPTY):
            return False
        raise
    return True


def remove_tree(path: str) -> None:
    """Remove a directory and everything in it. Succeeds if it does not exist."""
    remove_entry(path)


def truncate(path: str, size: int) -> None:
    os.truncate(path, size)


def punch_hole(path: str, offset: int, size: int) -> bool:
    """Free the disk space of a range while the file keeps its size. False if the file system cannot do that."""
    with opened(path, os.O_RDWR) as descriptor:
        if _fallocate()(descriptor, _PUNCH_KEEPING_SIZE, offset, size) == 0:
            return True
        code = ctypes.get_errno()
    if code in (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL):
        return False
    raise OSError(code, os.strerror(code), path)


@cache
def _fallocate() -> Callable[..., int]:
    function = ctypes.CDLL(None, use_errno=True).fallocate
    function.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    function.restype = ctypes.c_int
    return function
