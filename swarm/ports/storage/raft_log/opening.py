"""Opens `log.db`: SQLite's settings, the structure, the format and the data key.

| format | |
|---|---|
| 1 | snapshots are rows; they are moved to a file when the log is opened |
| 2 | everything is in `log.db` and the newest snapshot's file |
| 3 | the newest rows may be in `log.tail` only (`tail.py`); they are moved to `log.db` when the log is opened |

This version writes format 2.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path

from swarm.ports.storage.raft_log.errors import WAY_OUT, damaged
from swarm.ports.storage.raft_log.records import SCHEMA, place_of
from swarm.ports.storage.raft_log.rekey import seal_check
from swarm.ports.storage.raft_log.snapshot_files import SnapshotFiles
from swarm.ports.storage.raft_log.store import LogDamaged
from swarm.ports.storage.seal import SealBroken, Sealer
from swarm.ports.storage.sqlite_files import Transaction

FORMAT_WITH_CHUNKS = 1
FORMAT = 2
FORMAT_WITH_TAIL = 3


def open_database(path: Path) -> sqlite3.Connection:
    """Lock the file, which is created if it is missing, and check its structure. `LogDamaged` when the check fails."""
    path.touch(mode=0o600)
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=0.0)
    try:
        db.execute("PRAGMA locking_mode=EXCLUSIVE")
        if db.execute("PRAGMA page_count").fetchone()[0] == 0:
            db.execute("PRAGMA auto_vacuum=INCREMENTAL")
        db.execute("PRAGMA journal_mode=WAL")
        db.execute("PRAGMA synchronous=FULL")
        db.execute("PRAGMA secure_delete=OFF")  # records are sealed; they are erased by erasing the key
        db.executescript(SCHEMA)
        problems = [line for (text,) in db.execute("PRAGMA quick_check(3)") for line in text.splitlines()]
        if problems != ["ok"]:
            found = ", ".join(line for line in problems if not line.startswith("***"))
            raise damaged(path, f"its structure fails SQLite's check ({found})", "what it holds cannot be trusted")
    except BaseException:
        db.close()
        raise
    return db


def check_format(db: sqlite3.Connection, path: Path, sealer: Sealer) -> int:
    """The format, which a new file gets here. `LogDamaged` for an unknown one, and for a log of another data key."""
    meta = dict(db.execute("SELECT key, value FROM meta WHERE key IN ('format', 'key')"))
    if not meta:
        sealed = sealer.seal(b"swarm", b"key")
        with Transaction(db):
            db.execute("INSERT INTO meta VALUES ('format', ?), ('key', ?)", (FORMAT, sealed))
        return FORMAT
    format = meta.get("format")
    if not isinstance(format, int) or format < FORMAT_WITH_CHUNKS:
        raise damaged(path, "it names no format", "it cannot be read")
    if format > FORMAT_WITH_TAIL:
        raise LogDamaged(
            f"{path} has format {format}; this version of swarm reads formats {FORMAT_WITH_CHUNKS} to "
            f"{FORMAT_WITH_TAIL}. If a newer version wrote it, start that one. If none did, it is damaged. {WAY_OUT}"
        )
    try:
        sealer.open(meta.get("key"), b"key")
    except SealBroken:
        if not _opens_any_record(db, sealer):
            raise LogDamaged(
                f"{path} is sealed with another data key than {path.with_name('data.key')} holds. Bring the data key that "
                "belongs to this log back; without it the log cannot be read. " + WAY_OUT
            ) from None
        # Only the check record is damaged: the key does open the log's records.
        seal_check(db, sealer)
    return format


def set_format(db: sqlite3.Connection) -> None:
    """Note that the log has this version's format, within the caller's transaction."""
    db.execute("UPDATE meta SET value = ? WHERE key = 'format'", (FORMAT,))


def move_snapshot(db: sqlite3.Connection, snapshots: SnapshotFiles) -> None:
    """Convert from format 1: copy the sealed chunks from their table into a file."""
    number = snapshots.number
    if number:
        rows = db.execute("SELECT record FROM chunks WHERE id >> 20 = ? ORDER BY id", (number,))
        snapshots.discard(number)  # begun before a crash
        snapshots.append(number, (record for (record,) in rows))
    with Transaction(db):
        db.execute("DROP TABLE chunks")
        set_format(db)


def has_mark(db: sqlite3.Connection) -> bool:
    """Whether the log had a mark of its end beside it. Logs of the first versions had none."""
    return db.execute("SELECT 1 FROM meta WHERE key = 'marked'").fetchone() is not None


def note_mark(db: sqlite3.Connection) -> None:
    """Note that there is such a mark, so that its loss is noticed."""
    if not has_mark(db):
        db.execute("INSERT INTO meta VALUES ('marked', 1)")


def _opens_any_record(db: sqlite3.Connection, sealer: Sealer) -> bool:
    for seq, first, last, record in db.execute("SELECT * FROM records ORDER BY seq DESC LIMIT 8"):
        try:
            sealer.open(record, place_of(seq, first, last))
        except SealBroken:
            continue
        return True
    return False
