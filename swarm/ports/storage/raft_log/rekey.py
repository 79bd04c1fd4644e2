"""Re-encrypts the rows of `log.db` with a new data key, in small batches so that log writes can proceed in between.

During the rotation, the store can decrypt rows with any of its keys. After a crash, some rows are still encrypted with
the old key, and the next rotation re-encrypts all rows.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path

from swarm.ports.storage.raft_log.errors import make_corruption_error
from swarm.ports.storage.raft_log.records import make_row_associated_data
from swarm.ports.storage.seal import DecryptionError, Sealer
from swarm.ports.storage.sqlite_files import SqliteTransaction

REKEY_BATCH_ROWS = 64
REKEY_BATCH_BYTES = 1024 * 1024
"""The amount of data re-encrypted per step. A step takes a few milliseconds, during which log writes must wait."""


def write_key_check(db: sqlite3.Connection, sealer: Sealer) -> None:
    """Rewrite the key check record. When the log is opened, this record is used to tell a wrong data key from corruption."""
    db.execute("INSERT OR REPLACE INTO meta VALUES ('key', ?)", (sealer.seal(b"swarm", b"key"),))


def reseal_rows(db: sqlite3.Connection, path: Path, sealer: Sealer, after_seq: int, end_seq: int) -> int:
    """Re-encrypt one batch of rows with sequence numbers between `after_seq` and `end_seq`. Return the sequence number
    of the last row processed, or `end_seq` if no rows are left.
    """
    rows: list[tuple[bytes, int]] = []
    size, cursor = 0, db.execute("SELECT * FROM records WHERE seq > ? AND seq < ? ORDER BY seq", (after_seq, end_seq))
    for seq, first, last, record in cursor:
        associated_data = make_row_associated_data(seq, first, last)
        try:
            rows.append((sealer.seal(sealer.open(record, associated_data), associated_data), seq))
        except DecryptionError as error:
            raise make_corruption_error(path, f"row {seq}: {error}", "the log's data key cannot be replaced") from None
        size += len(record)
        if len(rows) == REKEY_BATCH_ROWS or size >= REKEY_BATCH_BYTES:
            break
    cursor.close()
    with SqliteTransaction(db):
        db.executemany("UPDATE records SET record = ? WHERE seq = ?", rows)
    return rows[-1][1] if rows else end_seq
