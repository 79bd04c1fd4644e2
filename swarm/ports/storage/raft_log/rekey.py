"""Seals the rows of `log.db` with a new data key, a few at a time, so that batches are written in between.

In the meantime, the store opens rows of all its keys. A crash leaves some rows with the former key, and the next call seals
all of them again.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path

from swarm.ports.storage.raft_log.errors import damaged
from swarm.ports.storage.raft_log.records import place_of
from swarm.ports.storage.seal import SealBroken, Sealer
from swarm.ports.storage.sqlite_files import Transaction

PIECE_ROWS = 64
PIECE_BYTES = 1024 * 1024
"""What is sealed at once. It takes some milliseconds, during which a batch of entries has to wait."""


def seal_check(db: sqlite3.Connection, sealer: Sealer) -> None:
    """Replace the record that tells a wrong key from damage."""
    db.execute("INSERT OR REPLACE INTO meta VALUES ('key', ?)", (sealer.seal(b"swarm", b"key"),))


def seal_rows(db: sqlite3.Connection, path: Path, sealer: Sealer, after: int, end: int) -> int:
    """Seal some rows between these numbers again. Returns the number of the last one, or `end` when none is left."""
    rows: list[tuple[bytes, int]] = []
    size, found = 0, db.execute("SELECT * FROM records WHERE seq > ? AND seq < ? ORDER BY seq", (after, end))
    for seq, first, last, record in found:
        place = place_of(seq, first, last)
        try:
            rows.append((sealer.seal(sealer.open(record, place), place), seq))
        except SealBroken as error:
            raise damaged(path, f"row {seq}: {error}", "its data key cannot be replaced") from None
        size += len(record)
        if len(rows) == PIECE_ROWS or size >= PIECE_BYTES:
            break
    found.close()
    with Transaction(db):
        db.executemany("UPDATE records SET record = ? WHERE seq = ?", rows)
    return rows[-1][1] if rows else end
