"""Decides from the write-ahead log and the mark whether SQLite may open the log.

Complete writes after an invalid one can have two causes. Either the invalid one is damaged, and the others were
acknowledged. Or the disk refused a flush: SQLite then overwrites the refused transaction with the next one, and the end
of a longer one remains behind it. The mark of `end.py` tells the two apart until the machine stops.
"""

from __future__ import annotations

import shutil
import sqlite3
import tempfile
from pathlib import Path

from swarm.ports.storage.raft_log.end import LogEnd
from swarm.ports.storage.raft_log.refusals import damaged
from swarm.ports.storage.raft_log.wal import read_wal
from swarm.ports.storage.sqlite_damage import READ_ERRORS


def look_into_wal(log: Path, mark: LogEnd | None, boot: str) -> str:
    """What SQLite will drop, in words; empty for nothing. `LogDamaged` when those writes were acknowledged."""
    path = log.with_name(f"{log.name}-wal")
    try:
        wal = read_wal(path)
    except ValueError as error:
        raise damaged(log, f"{path.name}: {error}", "the newest writes cannot be read") from None
    if wal is None or not (wal.is_torn or wal.is_damaged):
        return ""
    if wal.is_damaged and not (mark is not None and mark.boot == boot and _last_row(log) >= mark.row):
        what = f"frame {wal.valid + 1} of {path.name} or one after it fails its check, and whole writes follow it"
        raise damaged(log, what, "unless the disk had refused them, those writes were acknowledged and would be lost")
    return f"a write that was cut short was dropped from {path} ({wal.last - wal.valid} of {wal.last} pages)"


def _last_row(log: Path) -> int:
    """The newest row that SQLite will find. Reads a copy, since the files are evidence. -1 when it cannot be read."""
    try:
        with tempfile.TemporaryDirectory(dir=log.parent, prefix="look-") as directory:
            for suffix in ("", "-wal"):
                shutil.copyfile(log.with_name(log.name + suffix), Path(directory, log.name + suffix))
            db = sqlite3.connect(Path(directory, log.name))
            try:
                return int(db.execute("SELECT coalesce(max(seq), 0) FROM records").fetchone()[0])
            finally:
                db.close()
    except (OSError, *READ_ERRORS):
        return -1
