"""The small-files port: a node's few files, each written as a whole and durable once `write` returns.

It is for identity and settings, a few kilobytes each. Calls block for the milliseconds that a disk takes, and happen
only at starts, joins and renewals. The Raft log has a port of its own.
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
from swarm.ports.storage.disk import sync_directory, sync_name, write_new
from swarm.ports.storage.paths import state_dir_flag
from swarm.runtime.errors import ErrorCode, SwarmError

LOCK_NAME = "lock"
TEMPORARY_SUFFIX = ".new"
"""The suffix of a file that is being written."""
DIRECTORY_MODE = 0o700


class StateDirError(SwarmError):
    """The state directory cannot be used. The text names the path, and says why and what to do."""


def parse_json(data: bytes) -> Any:
    """The value in a JSON file. Raises ValueError for anything else, also for what is nested too deeply to be read."""
    try:
        return json.loads(data)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


class Files(Protocol):
    """Files by name (`/` separates directories), relative to a root directory that only this process uses."""

    @property
    def root(self) -> Path:
        """The root directory."""
        ...

    def read(self, name: str) -> bytes | None:
        """The content of the file; None when there is none."""
        ...

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        """Replace the whole file. After a crash it has the old content or the new, never a mixture."""
        ...

    def remove(self, name: str) -> None:
        """Remove a file, or a directory and everything in it. Does nothing if it does not exist."""
        ...

    def names(self) -> list[str]:
        """The names in the root directory, sorted."""
        ...

    def close(self) -> None:
        """Release the directory for other processes."""
        ...


class DiskFiles:
    """Files in a directory of mode 0700, which is locked while this object is open."""

    def __init__(self, root: Path, lock: int) -> None:
        self._root = root
        self._lock = lock

    @property
    def root(self) -> Path:
        return self._root

    def read(self, name: str) -> bytes | None:
        try:
            return (self._root / name).read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _os_error(self._root / name, "read", error) from None

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        """Write a temporary file, sync it, rename it, and sync the directory."""
        path = self._root / name
        temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
        try:
            self._ensure_directory(path.parent)
            temporary.unlink(missing_ok=True)
            write_new(str(temporary), data, mode)
            temporary.rename(path)
            sync_directory(str(path.parent))
        except OSError as error:
            with contextlib.suppress(OSError):
                temporary.unlink()
            raise _os_error(path, "written", error) from None

    def remove(self, name: str) -> None:
        path = self._root / name
        try:
            remove_entry(path)  # the state includes the working directories of tasks, which may be of any depth
            if path.parent.is_dir():
                sync_directory(str(path.parent))
        except OSError as error:
            raise _os_error(path, "removed", error) from None

    def names(self) -> list[str]:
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


def _make_root(root: Path) -> None:
    """Create a state directory if it is missing. Its name, and those of new parents, survive a loss of power."""
    missing = [path for path in (root, *root.parents) if not path.exists()]
    root.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)
    for path in missing:
        sync_name(str(path))


def lock_directory(root: Path) -> DiskFiles:
    """Create the directory if it is missing, lock it for this process, and close it to other users."""
    try:
        _make_root(root)
        lock = os.open(root / LOCK_NAME, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise _os_error(root, "used as a state directory", error) from None
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        holder = os.pread(lock, 32, 0).decode("ascii", "replace").strip()
        os.close(lock)
        if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
            raise _os_error(root / LOCK_NAME, "locked", error) from None
        who = f"process {holder}" if holder else "another process"
        raise StateDirError(
            ErrorCode.EXISTS,
            f"a node already runs with the state directory {root} ({who}): use it as it is, stop it with "
            f"`swarm stop{state_dir_flag(root)}`, or name another directory with --state-dir",
            {"pid": holder, "path": str(root)},
        ) from None
    try:
        if root.stat().st_mode & 0o077:
            root.chmod(DIRECTORY_MODE)
    except OSError as error:
        os.close(lock)
        raise _os_error(root, "used as a state directory", error) from None
    with contextlib.suppress(OSError):  # a full disk has no room for the number; others then read "another process"
        os.ftruncate(lock, 0)
        os.pwrite(lock, f"{os.getpid()}\n".encode("ascii"), 0)
    return DiskFiles(root, lock)


def is_in_use(root: Path) -> bool:
    """Whether a daemon uses this directory. False when the directory does not exist."""
    try:
        lock = os.open(root / LOCK_NAME, os.O_RDONLY)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return True
    finally:
        os.close(lock)
    return False


def open_log(root: Path, name: str) -> BinaryIO:
    """The log file of a daemon, opened for appending. Creates its directory if it is missing."""
    try:
        _make_root(root)
        return (root / name).open("ab")
    except OSError as error:
        raise _os_error(root, "used as a state directory", error) from None


def _os_error(path: Path, what: str, error: OSError) -> StateDirError:
    if error.errno in (errno.EACCES, errno.EPERM):
        advice = "; run as its owner or as root, or name another directory with --state-dir"
        return StateDirError(ErrorCode.DENIED, f"{path} cannot be {what}: permission denied{advice}")
    if error.errno == errno.EROFS:
        advice = "; name another directory with --state-dir"
        return StateDirError(ErrorCode.DENIED, f"{path} cannot be {what}: the file system is read-only{advice}")
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StateDirError(ErrorCode.UNAVAILABLE, f"{path} cannot be {what}: the disk is full; free some space")
    return StateDirError(ErrorCode.UNAVAILABLE, f"{path} cannot be {what}: {error.strerror or error}")
