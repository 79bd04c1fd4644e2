"""Builds the log store's errors, which name the affected file, the problem, what is lost, and how to recover."""

from __future__ import annotations

import errno
import sqlite3
from pathlib import Path

from swarm.ports.storage.raft_log.store import LogDamaged, LogWriteFailed
from swarm.ports.storage.sqlite_files import is_damaged_page
from swarm.runtime.errors import ErrorCode, SwarmError

RECOVERY_HINT = (
    "If other managers have a quorum: remove this node (`swarm node rm`), erase its state directory and join "
    "it again; the other managers have all the data. If this is the only manager: restore a backup with "
    "`swarm restore`"
)


DISK_PROBE_FILE_BYTES = 64 * 1024
"""The size of the test file that is written to find out why a write failed. The file must be larger than the few bytes
that an exhausted disk quota may still allow.
"""


class DiskFull(LogWriteFailed):
    """The disk is full. No part of the batch was written, and it can be retried once space is available."""


def make_corruption_error(path: Path, problem: str, consequence: str) -> LogDamaged:
    """Return the error for a corrupt file, stating the problem, its consequence and how to recover."""
    return LogDamaged(f"{path} is damaged: {problem}; {consequence}. {RECOVERY_HINT}")


def translate_os_error(path: Path, error: OSError) -> LogWriteFailed:
    """Convert an `OSError` to the error that callers receive."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return _make_disk_full_error(path)
    return LogWriteFailed(f"disk error on {path}: {error}")


def _make_disk_full_error(path: Path) -> DiskFull:
    return DiskFull(
        f"the disk that holds {path} is full: this manager cannot commit anything until space is freed "
        f"(check with `df {path.parent}`, or with `quota` if quotas are enabled)"
    )


def _is_out_of_space(path: Path) -> bool:
    """Return True if writing a small test file fails for lack of space. The test is needed because SQLite reports the
    same error for an exhausted quota as for a failing disk.
    """
    probe = path.with_name(f"{path.name}.probe")
    try:
        probe.write_bytes(bytes(DISK_PROBE_FILE_BYTES))
    except OSError as error:
        return error.errno in (errno.ENOSPC, errno.EDQUOT)
    finally:
        probe.unlink(missing_ok=True)
    return False


def translate_sqlite_error(path: Path, error: sqlite3.Error) -> SwarmError:
    """Convert an SQLite error to the error that callers receive."""
    extended = getattr(error, "sqlite_errorcode", 0)
    code = extended & 0xFF
    if code == sqlite3.SQLITE_FULL or (extended == sqlite3.SQLITE_IOERR_WRITE and _is_out_of_space(path)):
        return _make_disk_full_error(path)
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        text = f"{path} is in use by another process: is a node already running with this state directory?"
        return SwarmError(ErrorCode.EXISTS, text)
    if is_damaged_page(error) or code == sqlite3.SQLITE_NOTADB:
        return make_corruption_error(path, str(error), "the log cannot be read")
    return LogWriteFailed(f"disk error on {path}: {error}")
