"""The errors of the log store: which file is affected, what is wrong, what is lost, and the way out."""

from __future__ import annotations

import errno
import sqlite3
from pathlib import Path

from swarm.ports.storage.raft_log.store import LogDamaged, LogWriteFailed
from swarm.runtime.errors import ErrorCode, SwarmError

WAY_OUT = (
    "If other managers have a quorum: remove this node (`swarm node rm`), erase its state directory and join it again; the "
    "others have everything. If it is the only manager: `swarm restore` a backup"
)


PROBE_BYTES = 64 * 1024
"""Bytes written to find out why a disk refuses: more than the small remainder of a quota allows."""


class DiskFull(LogWriteFailed):
    """There is no space left. Nothing of the batch was written, and it may be written again once there is space."""


def damaged(path: Path, what: str, lost: str) -> LogDamaged:
    """The error for a damaged file. `what` is wrong with it, and `lost` says what that costs."""
    return LogDamaged(f"{path} is damaged: {what}; {lost}. {WAY_OUT}")


def disk_refusal(path: Path, error: OSError) -> LogWriteFailed:
    """The error for callers, from an error of the operating system."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return _full(path)
    return LogWriteFailed(f"the disk of {path} refuses: {error}")


def _full(path: Path) -> DiskFull:
    return DiskFull(
        f"the disk of {path} is full: nothing is committed on this manager until space is free there "
        f"(`df {path.parent}` shows it, or `quota` where users have one)"
    )


def _has_no_room(path: Path) -> bool:
    """Whether the disk refuses a small new file for lack of space. SQLite reports a used-up quota like a broken
    disk."""
    probe = path.with_name(f"{path.name}.probe")
    try:
        probe.write_bytes(bytes(PROBE_BYTES))
    except OSError as error:
        return error.errno in (errno.ENOSPC, errno.EDQUOT)
    finally:
        probe.unlink(missing_ok=True)
    return False


def refusal(path: Path, error: sqlite3.Error) -> SwarmError:
    """The error for callers, from an error of SQLite."""
    extended = getattr(error, "sqlite_errorcode", 0)
    code = extended & 0xFF
    if code == sqlite3.SQLITE_FULL or (extended == sqlite3.SQLITE_IOERR_WRITE and _has_no_room(path)):
        return _full(path)
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        text = f"{path} is in use by another process: does a node with this state directory run already?"
        return SwarmError(ErrorCode.EXISTS, text)
    if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
        return damaged(path, str(error), "it cannot be read")
    return LogWriteFailed(f"the disk of {path} refuses: {error}")
