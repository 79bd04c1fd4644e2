"""Defines the port for a node's small files. Each file is written atomically, and is durable once `write` returns.

It stores identity and settings, a few kilobytes per file. Calls block for a few milliseconds of disk I/O, and are only
made at startup, on join and on renewal. The Raft log has its own port.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
from pathlib import Path
from typing import Any, BinaryIO, Protocol

from swarm.ports.storage.directory_stack import remove_entry
from swarm.ports.storage.disk import sync_directory, sync_parent_directory, write_new_file
from swarm.ports.storage.paths import format_state_dir_flag
from swarm.runtime.errors import ErrorCode, SwarmError

LOCK_FILE_NAME = "lock"
TEMPORARY_SUFFIX = ".new"
"""The suffix of a file that is being written."""
DIRECTORY_MODE = 0o700


class StateDirError(SwarmError):
    """The state directory cannot be used. The message gives the path, the reason and a remedy."""


def parse_json(data: bytes) -> Any:
    """Parse the content of a JSON file. Raises `ValueError` if it is invalid or nested too deeply."""
    try:
        return json.loads(data)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


class Files(Protocol):
    """A set of named files under a root directory that only this process uses. `/` separates directories in names."""

    @property
    def root(self) -> Path:
        """The root directory."""
        ...

    def read(self, name: str) -> bytes | None:
        """Return the content of a file, or None if it does not exist."""
        ...

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        """Replace a file atomically. After a crash it has either the old or the new content, never a mixture."""
        ...

    def remove(self, name: str) -> None:
        """Remove a file, or a directory and everything in it. Does nothing if it does not exist."""
        ...

    def list_names(self) -> list[str]:
        """Return the sorted names in the root directory."""
        ...

    def close(self) -> None:
        """Release the directory for other processes."""
        ...


class DiskFiles:
    """Files in a directory of mode 0700, which is locked while this object is open."""

    def __init__(self, root: Path, lock_descriptor: int) -> None:
        self._root = root
        self._lock = lock_descriptor

    @property
    def root(self) -> Path:
        return self._root

    def read(self, name: str) -> bytes | None:
        try:
            return (self._root / name).read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _make_state_dir_error(self._root / name, "read", error) from None

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        """Write a temporary file, sync it, rename it, and sync the directory."""
        path = self._root / name
        temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
        try:
            self._ensure_directory(path.parent)
            temporary.unlink(missing_ok=True)
            write_new_file(str(temporary), data, mode)
            temporary.rename(path)
            sync_directory(str(path.parent))
        except OSError as error:
            with contextlib.suppress(OSError):
                temporary.unlink()
            raise _make_state_dir_error(path, "written", error) from None

    def remove(self, name: str) -> None:
        path = self._root / name
        try:
            remove_entry(path)  # the state includes the working directories of tasks, which may be of any depth
            if path.parent.is_dir():
                sync_directory(str(path.parent))
        except OSError as error:
            raise _make_state_dir_error(path, "removed", error) from None

    def list_names(self) -> list[str]:
        return sorted(entry.name for entry in self._root.iterdir())

    def close(self) -> None:
        """Unlock the directory."""
        if self._lock >= 0:
            with contextlib.suppress(OSError):
                os.ftruncate(self._lock, 0)
            os.close(self._lock)
            self._lock = -1

    def _ensure_directory(self, path: Path) -> None:
        if path.is_dir():
            return
        self._ensure_directory(path.parent)
        path.mkdir(mode=DIRECTORY_MODE)
        sync_directory(str(path.parent))


def _create_state_dir(root: Path) -> None:
    """Create a state directory if it is missing, and make it and any new parents durable."""
    missing = [path for path in (root, *root.parents) if not path.exists()]
    root.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)
    for path in missing:
        sync_parent_directory(str(path))


def lock_directory(root: Path) -> DiskFiles:
    """Create the directory if it is missing, lock it for this process, and make it inaccessible to other users."""
    try:
        _create_state_dir(root)
        lock = os.open(root / LOCK_FILE_NAME, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise _make_state_dir_error(root, "used as a state directory", error) from None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        holder = os.pread(lock, 32, 0).decode("ascii", "replace").strip()
        os.close(lock)
        if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
            raise _make_state_dir_error(root / LOCK_FILE_NAME, "locked", error) from None
        lock_owner = f"process {holder}" if holder else "another process"
        raise StateDirError(
            ErrorCode.EXISTS,
            f"a node is already running with the state directory {root} ({lock_owner}): keep using that node, "
            f"stop it with `swarm stop{format_state_dir_flag(root)}`, or specify another directory with --state-dir",
            {"pid": holder, "path": str(root)},
        ) from None
    try:
        if root.stat().st_mode & 0o077:
            root.chmod(DIRECTORY_MODE)
    except OSError as error:
        os.close(lock)
        raise _make_state_dir_error(root, "used as a state directory", error) from None
    # the PID cannot be written on a full disk; other processes then report "another process"
    with contextlib.suppress(OSError):
        os.ftruncate(lock, 0)
        os.pwrite(lock, f"{os.getpid()}\n".encode("ascii"), 0)
    return DiskFiles(root, lock)


def is_state_dir_in_use(root: Path) -> bool:
    """Return True if a daemon holds this directory's lock. Return False if the directory does not exist."""
    try:
        lock = os.open(root / LOCK_FILE_NAME, os.O_RDONLY)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return True
    finally:
        os.close(lock)
    return False


def ensure_state_dir(root: Path) -> None:
    """Create a state directory if it is missing. Raises `StateDirError`."""
    try:
        _create_state_dir(root)
    except OSError as error:
        raise _make_state_dir_error(root, "used as a state directory", error) from None


def open_log(root: Path, name: str) -> BinaryIO:
    """Open a daemon's log file for appending. Its directory is created if it is missing."""
    try:
        _create_state_dir(root)
        return (root / name).open("ab")
    except OSError as error:
        raise _make_state_dir_error(root, "used as a state directory", error) from None


def _make_state_dir_error(path: Path, action: str, error: OSError) -> StateDirError:
    if error.errno in (errno.EACCES, errno.EPERM):
        advice = "; run as the directory's owner or as root, or specify another directory with --state-dir"
        return StateDirError(ErrorCode.DENIED, f"{path} cannot be {action}: permission denied{advice}")
    if error.errno == errno.EROFS:
        advice = "; specify another directory with --state-dir"
        return StateDirError(ErrorCode.DENIED, f"{path} cannot be {action}: the file system is read-only{advice}")
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StateDirError(ErrorCode.UNAVAILABLE, f"{path} cannot be {action}: the disk is full; free some space")
    return StateDirError(ErrorCode.UNAVAILABLE, f"{path} cannot be {action}: {error.strerror or error}")
