"""The log's database, `log.db`, which a thread of its own uses: opens it, adds, replaces and drops rows, and closes it.

One batch is one row, and every record is sealed. Rows are dropped only from the front. `rows.py` knows what each one is
still needed for.

SQLite runs in WAL mode with synchronous=FULL, which takes one flush per statement. The file is locked while it is open.
Reading checks SQLite's own structure, the seal of each record (which is bound to its place), and that rows and entries
have no gaps. `wal.py` tells a torn last write from damage before SQLite opens the file, and `end_marker.py` knows how
long the log was. This module never interprets an entry.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path

from attrs import evolve

from swarm.ports.storage.disk import boot_id, sync_directory
from swarm.ports.storage.raft_log.end_marker import LogEnd, LogEndFile, end_after
from swarm.ports.storage.raft_log.errors import damaged
from swarm.ports.storage.raft_log.opening import (
    FORMAT_WITH_CHUNKS,
    check_format,
    has_mark,
    move_snapshot,
    note_mark,
    open_database,
)
from swarm.ports.storage.raft_log.records import SCHEMA, SealedRow, insert_rows, seal_row
from swarm.ports.storage.raft_log.rekey import seal_check, seal_rows
from swarm.ports.storage.raft_log.rows import Rows, read_rows
from swarm.ports.storage.raft_log.snapshot_files import SnapshotFiles
from swarm.ports.storage.raft_log.store import Gap, LogBatch, Recovered
from swarm.ports.storage.raft_log.tail import FILE_NAME as TAIL_NAME
from swarm.ports.storage.raft_log.tail import take_over_tail
from swarm.ports.storage.raft_log.wal import check_wal
from swarm.ports.storage.seal import Sealer
from swarm.ports.storage.sqlite_files import READ_ERRORS, Transaction, check_tables, is_damage
from swarm.raft.messages import HardState, Index, RaftSnapshot

FILE_NAME = "log.db"
COMPACT_ROWS = 64
"""Rows deleted at once. That takes 10 ms at most, during which a batch of entries has to wait."""
FREE_PAGES_KEPT = 16 * 1024
"""64 MiB: the log may grow that much between two snapshots, and reuses the pages. Free pages beyond that are given
back."""
VACUUM_PAGES = 1024
"""Pages given back at once."""


class LogDatabase:
    """The file in `directory`. Methods block, and must not be called concurrently."""

    def __init__(self, directory: Path, sealer: Sealer, snapshots: SnapshotFiles) -> None:
        self._directory = directory
        self._path = directory / FILE_NAME
        self._sealer = sealer
        self._snapshots = snapshots
        """Another thread writes their files. The database says which of them is the newest."""
        self._db: sqlite3.Connection | None = None
        self._end_file = LogEndFile(directory)
        self._end = LogEnd()
        self._rows = Rows()
        self._hard_state = HardState()
        """That of the newest row."""

    # --- opening ---------------------------------------------------------------------------------------------------
    def open(self) -> Recovered:
        """Lock, check and read everything."""
        if self._db is not None:
            raise RuntimeError("the log store is open already")
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        mark, boot = self._end_file.read(), boot_id()
        repaired = check_wal(self._path, mark, boot)
        if repaired:
            self._end_file.doubt(mark, boot)
        try:
            self._db = open_database(self._path)
            return self._read_all(self._db, repaired, mark, boot)
        except BaseException as error:
            db, self._db = self._db, None
            if db is not None:
                db.close()
            if isinstance(error, READ_ERRORS) and is_damage(error, self._path):
                raise damaged(self._path, " ".join(str(error).split()), "it cannot be read") from error
            raise

    def _read_all(self, db: sqlite3.Connection, repaired: str, mark: LogEnd | None, boot: str) -> Recovered:
        format = check_format(db, self._path, self._sealer)
        check_tables(db, SCHEMA)
        self._snapshots.read_meta(db, self._sealer)
        if format == FORMAT_WITH_CHUNKS:
            move_snapshot(db, self._snapshots)
        before, mark = mark, take_over_tail(db, self._directory, self._end_file, mark, format)
        if mark != before:
            repaired = repaired or f"its newest writes were in {TAIL_NAME}, which does not show whether it had more"
        self._hard_state, entries, self._rows = read_rows(db, self._path, self._sealer, self._snapshots.meta.index)
        found = LogEnd(self._rows.next_seq - 1, entries[-1].index if entries else 0, self._snapshots.number, boot=boot)
        is_mark_lost = mark is None and has_mark(db)
        self._end = end_after(mark, found, is_doubtful=bool(repaired) or is_mark_lost)
        if self._end_file.write(self._end, flush=True):
            note_mark(db)
        if not self._end.gap:
            self._snapshots.sweep()  # otherwise a newer file is evidence
        sync_directory(str(self._directory))
        gap, index = self._end.gap, self._end.index
        return Recovered(self._hard_state, self._snapshots.meta, tuple(entries), repaired, gap, index)

    # --- writing ---------------------------------------------------------------------------------------------------
    def append(self, batch: LogBatch) -> None:
        """Store a batch."""
        hard = batch.hard_state or self._hard_state
        row = seal_row(self._sealer, self._rows.next_seq, hard, batch.entries)
        insert_rows(self._opened(), [row])
        self._took_effect(row, hard)

    def replace(self, batch: LogBatch, snapshot: RaftSnapshot, number: int) -> None:
        """Store a snapshot from the leader. It and the batch's entries replace everything."""
        db = self._opened()
        hard = batch.hard_state or self._hard_state
        row = seal_row(self._sealer, self._rows.next_seq, hard, batch.entries)
        with Transaction(db):
            self._snapshots.point_to(db, self._sealer, snapshot, number)
            db.execute("DELETE FROM records")
            insert_rows(db, [row])
        self._snapshots.took_effect(snapshot, number)
        self._rows.clear()
        self._took_effect(row, hard)

    def _took_effect(self, row: SealedRow, hard: HardState) -> None:
        self._hard_state = hard
        self._rows.add(row.seq, row.first, row.last)
        index = max(self._rows.end, self._end.index) if self._end.gap else self._rows.end
        self._end = evolve(self._end, row=row.seq, index=index, snapshot=self._snapshots.number)

    def commit_snapshot(self, snapshot: RaftSnapshot, number: int) -> None:
        """Make a complete file the newest snapshot."""
        self._snapshots.point_to(self._opened(), self._sealer, snapshot, number)
        self._snapshots.took_effect(snapshot, number)
        self._end = evolve(self._end, snapshot=number)

    def mark_end(self) -> None:
        """Write the mark after the caller was notified. Only the next start needs it, so no caller waits for it."""
        if self._db is not None:
            self._end_file.write(self._end)

    def compact(self, through: Index) -> bool:
        """Drop some rows. Returns whether there may be more. The newest row always stays, since it holds the hard
        state."""
        db = self._opened()
        gone = self._rows.ended_before(through, COMPACT_ROWS)
        if gone:
            db.execute("DELETE FROM records WHERE seq <= ?", (gone[-1].seq,))
            self._rows.drop(len(gone))
        return len(gone) == COMPACT_ROWS

    def use_key(self, data_key: bytes, salt: bytes) -> Index:
        """Seal with this key from now on. Returns the number of the first row that certainly has it."""
        self._sealer = self._sealer.replaced_by(data_key, salt)
        seal_check(self._opened(), self._sealer)
        return self._rows.next_seq

    def reseal(self, after: int, end: int) -> int:
        """Seal some rows between these numbers again. Returns the number of the last one, or `end` when none is left."""
        return seal_rows(self._opened(), self._path, self._sealer, after, end)

    def vacuum(self) -> bool:
        """Give back some free pages. Returns whether there may be more."""
        db = self._opened()
        free: int = db.execute("PRAGMA freelist_count").fetchone()[0] - FREE_PAGES_KEPT
        if free > 0:
            db.executescript(f"PRAGMA incremental_vacuum({min(free, VACUUM_PAGES)})")  # `execute` stops after one page
        return free > VACUUM_PAGES

    def note_gap(self, gap: Gap, index: Index = 0) -> None:
        """Note whether something is missing, and up to which entry. Durable on return."""
        self._end = evolve(self._end, gap=gap, index=max(self._rows.end, index))
        self._end_file.write(self._end, flush=True)

    # --- ending ----------------------------------------------------------------------------------------------------
    def close(self) -> None:
        """Merge the write-ahead log into the file, and unlock it."""
        db, self._db = self._db, None
        if db is not None:
            db.close()
            self._end_file.write(self._end)
        self._end_file.close()

    def erase(self) -> None:
        """Remove all files but the snapshots'."""
        self.close()
        self._end_file.erase()
        for name in (FILE_NAME, f"{FILE_NAME}-wal", f"{FILE_NAME}-shm", f"{FILE_NAME}-journal", TAIL_NAME):
            (self._directory / name).unlink(missing_ok=True)
        if self._directory.exists():
            sync_directory(str(self._directory))

    def _opened(self) -> sqlite3.Connection:
        if self._db is None:
            raise RuntimeError("the log store is not open")
        return self._db
