"""Thin, stateless wrappers around file system calls.

Paths are strings. Errors are plain `OSError`s that name the path; callers explain what they mean.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from functools import cache

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.ports.storage.directory_stack import remove_entry

_PUNCH_HOLE_FLAGS = 0x03
"""The fallocate(2) flags FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE, which Python does not define."""
_STAT_BLOCK_BYTES = 512


@frozen
class FileUsage:
    """A file's size, its actual disk usage, and its modification time."""

    size_bytes: int
    disk_bytes: int
    modified_at: Instant


@contextlib.contextmanager
def open_descriptor(path: str, flags: int) -> Iterator[int]:
    """Open a file descriptor that is closed when the block exits. A newly created file is accessible only to its owner."""
    descriptor = os.open(path, flags, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync_directory(path: str) -> None:
    """Make a directory's entries durable."""
    with open_descriptor(path, os.O_RDONLY | os.O_DIRECTORY) as directory:
        os.fsync(directory)


def sync_file_system(path: str | int) -> None:
    """Flush all data and metadata of the file system that contains `path` (syncfs(2)).

    This is the only way to make a whole tree durable without an fsync of every entry: on btrfs, an fsync does not commit
    changes to other files. It also waits for the dirty pages of every other writer on that file system.

    `path` may be an open descriptor. The call then fails if any write to the file system has failed since the descriptor was
    opened (Linux 5.8). With a path, it misses a failure that an earlier syncfs has already reported to any process.
    """
    with contextlib.nullcontext(path) if isinstance(path, int) else open_descriptor(path, os.O_RDONLY) as descriptor:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor) != 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), None if isinstance(path, int) else path)


def sync_parent_directory(path: str) -> None:
    """Make the directory entry for `path` durable.

    Does nothing if this user can write to the parent directory but not read it, since it cannot be opened in that case.
    """
    with contextlib.suppress(PermissionError):
        sync_directory(os.path.dirname(os.path.abspath(path)))


def read_bytes(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read()


def read_boot_id() -> str:
    """Return the ID of the current boot. Processes and unflushed writes from earlier boots are gone."""
    return read_bytes("/proc/sys/kernel/random/boot_id").decode().strip()


def read_at(path: str, offset: int, size: int) -> bytes:
    """Read up to `size` bytes at `offset`. Fewer are returned at the end of the file."""
    with open_descriptor(path, os.O_RDONLY) as descriptor:
        return os.pread(descriptor, size, offset)


def read_after_hole(path: str, offset: int, size: int) -> tuple[int, bytes]:
    """Read like `read_at`. Return the offset at which the file's data starts (after any leading hole), and the bytes
    that were read.

    Any returned bytes before that offset may have been zeroed by a concurrent hole punch.
    """
    with open_descriptor(path, os.O_RDONLY) as descriptor:
        data = os.pread(descriptor, size, offset)
        return _seek_data_start(descriptor), data


def find_data_start(path: str) -> int:
    """Return the offset of a file's first data, after any leading hole."""
    with open_descriptor(path, os.O_RDONLY) as descriptor:
        return _seek_data_start(descriptor)


def _seek_data_start(descriptor: int) -> int:
    try:
        return os.lseek(descriptor, 0, os.SEEK_DATA)
    except OSError as error:
        if error.errno in (errno.ENXIO, errno.EINVAL):
            return 0
        raise


def write_bytes(path: str, data: bytes) -> None:
    """Write to a file, usually in /proc or /sys, with a single system call. The file is created if it is missing."""
    with open_descriptor(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC) as descriptor:
        os.write(descriptor, data)


def write_new_file(path: str, data: bytes, mode: int) -> None:
    """Create a file that must not exist yet. On return its content is durable, but its directory entry is not."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def replace_bytes(path: str, data: bytes, *, mode: int = 0o600, is_durable: bool = True) -> None:
    """Replace a file atomically, so that readers never see a partial write, and by default durably.

    A file that is not durable can be old, empty or filled with zeros after a power loss. Pass `is_durable=False` only if
    the file's reader treats such content as a missing file, and nothing is lost by that.
    """
    with open(os.open(path + ".new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        os.fchmod(file.fileno(), mode)
        file.write(data)
        file.flush()
        if is_durable:
            os.fsync(file.fileno())
    os.replace(path + ".new", path)
    if is_durable:
        sync_parent_directory(path)


def append_bytes(path: str, data: bytes) -> None:
    """Append to a file with a single system call. The file is created if it is missing."""
    descriptor = open_append(path)
    try:
        os.write(descriptor, data)
    finally:
        os.close(descriptor)


def open_append(path: str) -> int:
    """Open a file for appending and return its descriptor. A missing file is created, accessible only to its owner."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)


def close(descriptors: Sequence[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)


def try_lock(descriptor: int) -> bool:
    """Try to take an exclusive lock on an open file. Return False if it is already held.

    The lock belongs to the open file description, so a child that inherits the descriptor holds it until the child
    exits.
    """
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def stat_file(path: str) -> FileUsage | None:
    """Return a file's size and modification time, or None if it does not exist."""
    try:
        info = os.stat(path)
    except FileNotFoundError:
        return None
    return FileUsage(info.st_size, info.st_blocks * _STAT_BLOCK_BYTES, Instant(info.st_mtime))


def get_file_identity(path: str) -> str:
    """Return a string that identifies the file. Two paths give the same string if they refer to the same file on the
    same host.
    """
    info = os.stat(path)
    return f"{read_boot_id()}/{info.st_dev}/{info.st_ino}"


def is_directory(path: str) -> bool:
    """Return True if the path is a directory or a link to one."""
    return os.path.isdir(path)


def has_entry(path: str) -> bool:
    """Return True if the path exists, even as a dangling symbolic link."""
    return os.path.lexists(path)


def is_device(path: str) -> bool:
    """Return True if the path itself is a character or block device."""
    try:
        return stat.S_IFMT(os.lstat(path).st_mode) in (stat.S_IFCHR, stat.S_IFBLK)
    except OSError:
        return False


def read_link_target(path: str) -> str:
    """Return the absolute path that a symbolic link points to, or an empty string if the path is not a link. Only the
    last component of the result can be another link.
    """
    try:
        target = os.readlink(path)
    except OSError:
        return ""
    directory, name = os.path.split(os.path.join(os.path.dirname(path), target))
    return os.path.normpath(os.path.join(os.path.realpath(directory), name))


def can_enter_directory(path: str) -> bool:
    """Return True if this process can use the directory as its working directory."""
    return os.access(path, os.X_OK)


def is_world_searchable(path: str) -> bool:
    """Return True if every user has search (execute) permission on the directory."""
    return bool(os.stat(path).st_mode & 0o001)


def is_executable(path: str) -> bool:
    """Return True if the path is a file that this process can execute."""
    return os.path.isfile(path) and os.access(path, os.X_OK)


def is_file(path: str) -> bool:
    """Return True if the path is a regular file or a link to one."""
    return os.path.isfile(path)


def list_directory(path: str) -> list[str]:
    """Return the names in a directory, or an empty list if it does not exist."""
    try:
        return os.listdir(path)
    except FileNotFoundError:
        return []


def make_directory(path: str, mode: int = 0o700) -> None:
    """Create a directory and its parents. Succeeds if it exists."""
    os.makedirs(path, mode=mode, exist_ok=True)


def change_owner(path: str, user_id: int, group_id: int) -> None:
    """Change a file's owner and group; -1 leaves either unchanged.

    Raises `PermissionError` if that is not allowed, including for an ID that is not mapped in this process's user
    namespace.
    """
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
    """Remove an empty directory. Return False if it is busy or not empty, and True if it no longer exists."""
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
    """Deallocate a range of a file without changing its size. Return False if the file system does not support that."""
    with open_descriptor(path, os.O_RDWR) as descriptor:
        if _load_fallocate()(descriptor, _PUNCH_HOLE_FLAGS, offset, size) == 0:
            return True
        code = ctypes.get_errno()
    if code in (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL):
        return False
    raise OSError(code, os.strerror(code), path)


@cache
def _load_fallocate() -> Callable[..., int]:
    function = ctypes.CDLL(None, use_errno=True).fallocate
    function.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    function.restype = ctypes.c_int
    return function
