"""Manages `log.db`, the Raft log's SQLite database: opens and closes it, and appends, replaces and deletes rows.

A dedicated thread makes all calls. Each batch is one row, and every record is encrypted. Compaction deletes rows only
from the front; `rows.py` tracks which ones are still needed.

SQLite runs in WAL mode with synchronous=FULL, which costs one fsync per statement. The file is locked while it is open.
Opening it verifies SQLite's own structure, the authentication tag of each record (which is bound to its position), and
that rows and entries have no gaps. Before SQLite opens the file, `wal.py` distinguishes a torn last write from
corruption, and `end_marker.py` records how long the log was. This module never interprets entry data.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path

from attrs import evolve

from swarm.ports.storage.disk import read_boot_id, sync_directory
from swarm.ports.storage.raft_log.end_marker import LogEnd, LogEndFile, compute_end_marker
from swarm.ports.storage.raft_log.errors import make_corruption_error
from swarm.ports.storage.raft_log.opening import (
    FORMAT_WITH_CHUNKS,
    check_log_format,
    expects_end_marker,
    migrate_snapshot_to_file,
    open_database,
    set_expects_end_marker,
)
from swarm.ports.storage.raft_log.records import SCHEMA, SealedRow, insert_rows, seal_row
from swarm.ports.storage.raft_log.rekey import reseal_rows, write_key_check
from swarm.ports.storage.raft_log.rows import RowIndex, read_rows
from swarm.ports.storage.raft_log.snapshot_files import SnapshotFiles
from swarm.ports.storage.raft_log.store import LogBatch, LogGap, RecoveredLog
from swarm.ports.storage.raft_log.tail import FILE_NAME as TAIL_NAME
from swarm.ports.storage.raft_log.tail import migrate_tail
from swarm.ports.storage.raft_log.wal import check_wal
from swarm.ports.storage.seal import Sealer
from swarm.ports.storage.sqlite_files import READ_ERRORS, SqliteTransaction, check_tables, is_corruption
from swarm.raft.messages import HardState, Index, RaftSnapshot

FILE_NAME = "log.db"
COMPACT_BATCH_ROWS = 64
"""The number of rows deleted per compaction step. A step takes at most 10 ms, during which log writes must wait."""
FREE_PAGES_KEPT = 16 * 1024
"""The number of free pages (64 MiB) kept for reuse, since the log may grow that much between snapshots. Free pages
beyond this are returned to the filesystem.
"""
VACUUM_BATCH_PAGES = 1024
"""The number of pages returned to the filesystem per vacuum step."""


class LogDatabase:
    """The Raft log database in `directory`. Its methods block and must not be called concurrently."""

    def __init__(self, directory: Path, sealer: Sealer, snapshots: SnapshotFiles) -> None:
        self._directory = directory
        self._path = directory / FILE_NAME
        self._sealer = sealer
        self._snapshots = snapshots
        """The snapshot files. Another thread writes them; this database records which one is current."""
        self._db: sqlite3.Connection | None = None
        self._end_file = LogEndFile(directory)
        self._end = LogEnd()
        self._rows = RowIndex()
        self._hard_state = HardState()
        """The hard state in the newest row."""

    # --- opening ---------------------------------------------------------------------------------------------------
    def open(self) -> RecoveredLog:
        """Lock the database, verify it, and return its contents."""
        if self._db is not None:
            raise RuntimeError("the log store is already open")
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        mark, boot = self._end_file.read(), read_boot_id()
        # Inspect the WAL first, because SQLite silently discards invalid frames when it opens the file.
        repaired = check_wal(self._path, mark, boot)
        if repaired:
            self._end_file.record_possible_gap(mark, boot)
        try:
            self._db = open_database(self._path)
            return self._recover_log(self._db, repaired, mark, boot)
        except BaseException as error:
            db, self._db = self._db, None
            if db is not None:
                db.close()
            if isinstance(error, READ_ERRORS) and is_corruption(error, self._path):
                raise make_corruption_error(
                    self._path, " ".join(str(error).split()), "the log cannot be read"
                ) from error
            raise

    def _recover_log(
        self, db: sqlite3.Connection, repair_note: str, marker: LogEnd | None, boot_id: str
    ) -> RecoveredLog:
        format = check_log_format(db, self._path, self._sealer)
        check_tables(db, SCHEMA)
        self._snapshots.read_meta(db, self._sealer)
        if format == FORMAT_WITH_CHUNKS:
            migrate_snapshot_to_file(db, self._snapshots)
        before, marker = marker, migrate_tail(db, self._directory, self._end_file, marker, format)
        if marker != before:
            repair_note = (
                repair_note
                or f"the newest log writes were stored in {TAIL_NAME}, whose format cannot detect lost writes"
            )
        self._hard_state, entries, self._rows = read_rows(db, self._path, self._sealer, self._snapshots.meta.index)
        actual_end = LogEnd(
            self._rows.next_seq - 1, entries[-1].index if entries else 0, self._snapshots.number, boot=boot_id
        )
        is_mark_lost = marker is None and expects_end_marker(db)
        self._end = compute_end_marker(marker, actual_end, may_have_lost_writes=bool(repair_note) or is_mark_lost)
        if self._end_file.write(self._end, flush=True):
            set_expects_end_marker(db)
        if not self._end.gap:
            # If there is a gap, keep all files: a newer snapshot file is evidence of what was lost.
            self._snapshots.remove_stale_files()
        sync_directory(str(self._directory))
        gap, index = self._end.gap, self._end.index
        return RecoveredLog(self._hard_state, self._snapshots.meta, tuple(entries), repair_note, gap, index)

    # --- writing ---------------------------------------------------------------------------------------------------
    def append(self, batch: LogBatch) -> None:
        """Durably append a batch as one row."""
        hard = batch.hard_state or self._hard_state
        row = seal_row(self._sealer, self._rows.next_seq, hard, batch.entries)
        insert_rows(self._require_connection(), [row])
        self._record_committed_row(row, hard)

    def replace(self, batch: LogBatch, snapshot: RaftSnapshot, number: int) -> None:
        """Store a snapshot from the leader. The snapshot and the batch's entries replace the entire log."""
        db = self._require_connection()
        hard = batch.hard_state or self._hard_state
        row = seal_row(self._sealer, self._rows.next_seq, hard, batch.entries)
        with SqliteTransaction(db):
            self._snapshots.write_snapshot_pointer(db, self._sealer, snapshot, number)
            db.execute("DELETE FROM records")
            insert_rows(db, [row])
        self._snapshots.set_current_snapshot(snapshot, number)
        self._rows.clear()
        self._record_committed_row(row, hard)

    def _record_committed_row(self, row: SealedRow, hard_state: HardState) -> None:
        self._hard_state = hard_state
        self._rows.add(row.seq, row.first, row.last)
        index = max(self._rows.end, self._end.index) if self._end.gap else self._rows.end
        self._end = evolve(self._end, row=row.seq, index=index, snapshot=self._snapshots.number)

    def commit_snapshot(self, snapshot: RaftSnapshot, number: int) -> None:
        """Make the fully written file `number` the current snapshot."""
        self._snapshots.write_snapshot_pointer(self._require_connection(), self._sealer, snapshot, number)
        self._snapshots.set_current_snapshot(snapshot, number)
        self._end = evolve(self._end, snapshot=number)

    def write_end_marker(self) -> None:
        """Update the end marker. This runs after the writer has been told that its batch is durable, because the marker
        is not needed until the next startup.
        """
        if self._db is not None:
            self._end_file.write(self._end)

    def compact(self, last_discarded_index: Index) -> bool:
        """Delete one batch of compacted rows, and return True if there may be more. The newest row is always kept,
        because it holds the hard state.
        """
        db = self._require_connection()
        rows = self._rows.list_compactable_rows(last_discarded_index, COMPACT_BATCH_ROWS)
        if rows:
            db.execute("DELETE FROM records WHERE seq <= ?", (rows[-1].seq,))
            self._rows.drop(len(rows))
        return len(rows) == COMPACT_BATCH_ROWS

    def use_key(self, data_key: bytes, salt: bytes) -> Index:
        """Encrypt new records with this key. Return the sequence number of the first row that is guaranteed to be
        encrypted with the new key.
        """
        self._sealer = self._sealer.rotate_key(data_key, salt)
        write_key_check(self._require_connection(), self._sealer)
        return self._rows.next_seq

    def reseal(self, after_seq: int, end_seq: int) -> int:
        """Re-encrypt one batch of rows with sequence numbers between `after_seq` and `end_seq`. Return the sequence
        number of the last row processed, or `end_seq` if no rows are left.
        """
        return reseal_rows(self._require_connection(), self._path, self._sealer, after_seq, end_seq)

    def vacuum(self) -> bool:
        """Return one batch of free pages to the filesystem. Return True if there may be more."""
        db = self._require_connection()
        free: int = db.execute("PRAGMA freelist_count").fetchone()[0] - FREE_PAGES_KEPT
        if free > 0:
            # `execute` would stop after one page.
            db.executescript(f"PRAGMA incremental_vacuum({min(free, VACUUM_BATCH_PAGES)})")
        return free > VACUUM_BATCH_PAGES

    def record_gap(self, gap: LogGap, index: Index = 0) -> None:
        """Durably record whether the log has lost entries, and the index up to which they are missing."""
        self._end = evolve(self._end, gap=gap, index=max(self._rows.end, index))
        self._end_file.write(self._end, flush=True)

    # --- closing ---------------------------------------------------------------------------------------------------
    def close(self) -> None:
        """Checkpoint the write-ahead log and unlock the database."""
        db, self._db = self._db, None
        if db is not None:
            db.close()
            self._end_file.write(self._end)
        self._end_file.close()

    def erase(self) -> None:
        """Delete all of the log's files except the snapshots."""
        self.close()
        self._end_file.erase()
        for name in (FILE_NAME, f"{FILE_NAME}-wal", f"{FILE_NAME}-shm", f"{FILE_NAME}-journal", TAIL_NAME):
            (self._directory / name).unlink(missing_ok=True)
        if self._directory.exists():
            sync_directory(str(self._directory))

    def _require_connection(self) -> sqlite3.Connection:
        if self._db is None:
            raise RuntimeError("the log store is not open")
        return self._db
