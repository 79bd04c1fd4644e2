"""Opens `log.db`: applies the SQLite settings and checks the structure, the format version and the data key.

| format | layout |
|---|---|
| 1 | snapshots are stored as rows, and are migrated to a file when the log is opened |
| 2 | all data is in `log.db` and the current snapshot file |
| 3 | the newest rows may be only in `log.tail` (`tail.py`), and are migrated to `log.db` when the log is opened |

This version writes format 2.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path

from swarm.ports.storage.raft_log.errors import RECOVERY_HINT, make_corruption_error
from swarm.ports.storage.raft_log.records import SCHEMA, make_row_associated_data
from swarm.ports.storage.raft_log.rekey import write_key_check
from swarm.ports.storage.raft_log.snapshot_files import SnapshotFiles
from swarm.ports.storage.raft_log.store import LogDamaged
from swarm.ports.storage.seal import DecryptionError, Sealer
from swarm.ports.storage.sqlite_files import SqliteTransaction

FORMAT_WITH_CHUNKS = 1
CURRENT_FORMAT = 2
FORMAT_WITH_TAIL = 3


def open_database(path: Path) -> sqlite3.Connection:
    """Open and lock the database, creating it if necessary, and check its integrity. Raise `LogDamaged` if the check fails."""
    path.touch(mode=0o600)
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=0.0)
    try:
        db.execute("PRAGMA locking_mode=EXCLUSIVE")
        if db.execute("PRAGMA page_count").fetchone()[0] == 0:
            db.execute("PRAGMA auto_vacuum=INCREMENTAL")
        db.execute("PRAGMA journal_mode=WAL")
        db.execute("PRAGMA synchronous=FULL")
        db.execute("PRAGMA secure_delete=OFF")  # Records are encrypted, so erasing the key is enough to erase them.
        db.executescript(SCHEMA)
        problems = [line for (text,) in db.execute("PRAGMA quick_check(3)") for line in text.splitlines()]
        if problems != ["ok"]:
            details = ", ".join(line for line in problems if not line.startswith("***"))
            raise make_corruption_error(
                path, f"SQLite's integrity check failed ({details})", "the log's contents cannot be trusted"
            )
    except BaseException:
        db.close()
        raise
    return db


def check_log_format(db: sqlite3.Connection, path: Path, sealer: Sealer) -> int:
    """Return the log's format version, initializing it in a new file. Raise `LogDamaged` if the format is unknown or
    the log was encrypted with a different data key.
    """
    meta = dict(db.execute("SELECT key, value FROM meta WHERE key IN ('format', 'key')"))
    if not meta:
        sealed = sealer.seal(b"swarm", b"key")
        with SqliteTransaction(db):
            db.execute("INSERT INTO meta VALUES ('format', ?), ('key', ?)", (CURRENT_FORMAT, sealed))
        return CURRENT_FORMAT
    format = meta.get("format")
    if not isinstance(format, int) or format < FORMAT_WITH_CHUNKS:
        raise make_corruption_error(path, "the file has no format version", "the log cannot be read")
    if format > FORMAT_WITH_TAIL:
        raise LogDamaged(
            f"{path} has format {format}; this version of swarm reads formats {FORMAT_WITH_CHUNKS} to "
            f"{FORMAT_WITH_TAIL}. If a newer version wrote the file, run that version. Otherwise, the file is "
            f"damaged. {RECOVERY_HINT}"
        )
    try:
        sealer.open(meta.get("key"), b"key")
    except DecryptionError:
        if not _can_decrypt_any_record(db, sealer):
            raise LogDamaged(
                f"{path} is encrypted with a different data key from the one in {path.with_name('data.key')}. Restore the data "
                "key that belongs to this log; without it the log cannot be read. " + RECOVERY_HINT
            ) from None
        # Only the key check record is corrupt, since the key does decrypt the log's records.
        write_key_check(db, sealer)
    return format


def set_current_log_format(db: sqlite3.Connection) -> None:
    """Set the log's format to the current version, within the caller's transaction."""
    db.execute("UPDATE meta SET value = ? WHERE key = 'format'", (CURRENT_FORMAT,))


def migrate_snapshot_to_file(db: sqlite3.Connection, snapshots: SnapshotFiles) -> None:
    """Migrate from format 1 by copying the encrypted snapshot chunks from their table into a file."""
    number = snapshots.number
    if number:
        rows = db.execute("SELECT record FROM chunks WHERE id >> 20 = ? ORDER BY id", (number,))
        snapshots.discard(number)  # Remove any partial file left by a crash during an earlier migration.
        snapshots.append(number, (record for (record,) in rows))
    with SqliteTransaction(db):
        db.execute("DROP TABLE chunks")
        set_current_log_format(db)


def expects_end_marker(db: sqlite3.Connection) -> bool:
    """Return True if the log is supposed to have an end marker file. Logs from the earliest versions had none."""
    return db.execute("SELECT 1 FROM meta WHERE key = 'marked'").fetchone() is not None


def set_expects_end_marker(db: sqlite3.Connection) -> None:
    """Record that an end marker file exists, so that its loss can be detected."""
    if not expects_end_marker(db):
        db.execute("INSERT INTO meta VALUES ('marked', 1)")


def _can_decrypt_any_record(db: sqlite3.Connection, sealer: Sealer) -> bool:
    for seq, first, last, record in db.execute("SELECT * FROM records ORDER BY seq DESC LIMIT 8"):
        try:
            sealer.open(record, make_row_associated_data(seq, first, last))
        except DecryptionError:
            continue
        return True
    return False
