"""Implements the `LogStore` port for the event loop, on top of SQLite and snapshot files.

This module only dispatches work to threads. One thread accesses the database, `log.db` (`database.py`), and another
accesses the snapshot files next to it (`snapshot_files.py`).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

import outcome
import trio

from swarm.ports.entropy import Entropy
from swarm.ports.storage.raft_log.database import FILE_NAME, LogDatabase
from swarm.ports.storage.raft_log.errors import translate_os_error, translate_sqlite_error
from swarm.ports.storage.raft_log.snapshot_files import SNAPSHOT_CHUNKS_PER_STEP, SnapshotFiles
from swarm.ports.storage.raft_log.store import LogBatch, LogGap, RecoveredLog, WriteDoneCallback
from swarm.ports.storage.seal import SALT_BYTES, Sealer
from swarm.ports.worker_thread import WorkerThread
from swarm.raft.messages import Index, RaftSnapshot

T = TypeVar("T")


class SqliteLogStore:
    """The `LogStore` that a running manager uses, stored in `directory`."""

    def __init__(self, directory: Path, data_key: bytes, entropy: Entropy, older_keys: Sequence[bytes] = ()) -> None:
        self._path = directory / FILE_NAME
        self._entropy = entropy
        sealer = Sealer(data_key, entropy.bytes(SALT_BYTES), older_keys)
        self._snapshots = SnapshotFiles(self._path, Sealer(data_key, entropy.bytes(SALT_BYTES), older_keys))
        self._snapshot_worker = WorkerThread("swarm-snapshot")
        """The only thread that accesses the snapshot files."""
        self._snapshot_lock = trio.Lock()
        """A lock that serializes snapshot writes. A local snapshot and a snapshot from the leader may arrive at the
        same time. Without the lock, each write would delete the other's file, and the older snapshot could end up as
        the current one.
        """
        self._database = LogDatabase(directory, sealer, self._snapshots)
        self._worker = WorkerThread("swarm-log")
        """The only thread that accesses the database."""

    # --- LogStore interface ----------------------------------------------------------------------------------------
    async def open(self) -> RecoveredLog:
        """Lock and verify the log, and return its contents. Raises EXISTS if another process has it open, or
        `LogDamaged` if verification fails.
        """
        return await self._run_in_log_thread(self._database.open)

    async def write(self, batch: LogBatch) -> None:
        """Durably write a batch in one transaction. If this raises `DiskFull` or another `LogWriteFailed`, nothing was
        written.
        """
        if batch.snapshot is not None:
            async with self._snapshot_lock:
                await self._write_snapshot(batch.snapshot, partial(self._database.replace, batch, batch.snapshot))
        elif batch.entries or batch.hard_state is not None:
            await self._run_in_log_thread(partial(self._database.append, batch))

    def begin_write(self, batch: LogBatch, done: WriteDoneCallback) -> bool:
        """Start writing the batch in the worker thread. Return False without starting if the batch contains a snapshot.
        Such a batch takes several steps, so it must be passed to `write` instead.
        """
        if batch.snapshot is not None:
            return False
        work = partial(self._call_translating_errors, partial(self._database.append, batch))
        self._worker.submit(work, partial(_report_outcome, done), follow_up=self._database.write_end_marker)
        return True

    async def wait_for_writes(self) -> None:
        """Wait until the worker thread has finished all pending work."""
        await self._worker.wait_idle()

    async def save_snapshot(self, snapshot: RaftSnapshot) -> None:
        """Replace the stored snapshot. Batches can be written concurrently."""
        async with self._snapshot_lock:
            if snapshot.meta.index > self._snapshots.meta.index:
                await self._write_snapshot(snapshot, partial(self._database.commit_snapshot, snapshot))

    async def load_snapshot(self) -> RaftSnapshot | None:
        """Return the latest snapshot, or None. The result is complete even if the snapshot is replaced while it is
        being read.
        """
        async with self._snapshot_lock:
            reading = await self._run_in_snapshot_thread(self._snapshots.open_current_snapshot)
        if reading is None:
            return None
        with reading.file:
            while await self._run_in_snapshot_thread(partial(self._snapshots.read_chunks, reading)):
                pass
        return RaftSnapshot(reading.meta, tuple(reading.chunks))

    async def compact(self, last_discarded_index: Index) -> None:
        """Delete the rows whose entries all precede `last_discarded_index`, and release free space. Batches can be
        written between steps.
        """
        while await self._run_in_log_thread(partial(self._database.compact, last_discarded_index)):
            pass
        while await self._run_in_log_thread(self._database.vacuum):
            pass

    async def rekey(self, data_key: bytes) -> None:
        """Rotate the data key. New records use the new key first. Then the snapshot is re-encrypted, and finally the
        existing rows, a few at a time.
        """
        log_salt, snapshot_salt = self._entropy.bytes(SALT_BYTES), self._entropy.bytes(SALT_BYTES)
        end = await self._run_in_log_thread(partial(self._database.use_key, data_key, log_salt))
        await self._run_in_snapshot_thread(partial(self._snapshots.use_key, data_key, snapshot_salt))
        snapshot = await self.load_snapshot()
        async with self._snapshot_lock:
            # A newer snapshot would already use the new key.
            if snapshot is not None and snapshot.meta == self._snapshots.meta:
                await self._write_snapshot(snapshot, partial(self._database.commit_snapshot, snapshot))
        done = 0
        while done < end:
            done = await self._run_in_log_thread(partial(self._database.reseal, done, end))

    async def record_lost_entries(self, index: Index) -> None:
        """Record that this log has lost acknowledged entries up to `index`, as another manager has shown."""
        await self._run_in_log_thread(partial(self._database.record_gap, LogGap.CERTAIN, index))

    async def clear_gap(self) -> None:
        await self._run_in_log_thread(partial(self._database.record_gap, LogGap.NONE))

    async def erase(self) -> None:
        await self._run_in_log_thread(self._database.erase)
        await self._run_in_snapshot_thread(self._snapshots.erase)

    async def aclose(self) -> None:
        """Checkpoint the write-ahead log and unlock the database."""
        try:
            await self._run_in_log_thread(self._database.close)
        finally:
            if self._worker.is_idle:
                # If this was canceled before the thread started, close here so that the file is not left locked.
                self._database.close()
            self._worker.stop()
            self._snapshot_worker.stop()

    async def _run_in_log_thread(self, function: Callable[[], T]) -> T:
        return await self._worker.run(
            partial(self._call_translating_errors, function), follow_up=self._database.write_end_marker
        )

    def _call_translating_errors(self, function: Callable[[], T]) -> T:
        try:
            return function()
        except sqlite3.Error as error:
            raise translate_sqlite_error(self._path, error) from error

    async def _run_in_snapshot_thread(self, function: Callable[[], T]) -> T:
        try:
            return await self._snapshot_worker.run(function)
        except OSError as error:
            raise translate_os_error(self._path, error) from error

    async def _write_snapshot(self, snapshot: RaftSnapshot, make_current: Callable[[int], None]) -> None:
        """Write a snapshot to a new file, then call `make_current` with the file's number. Only the current snapshot
        file is left afterward, even if an error occurs.
        """
        try:
            number = await self._run_in_snapshot_thread(self._snapshots.pick_next_file_number)
            for start in range(0, len(snapshot.chunks), SNAPSHOT_CHUNKS_PER_STEP):
                await self._run_in_snapshot_thread(partial(self._snapshots.write_chunks, snapshot, number, start))
            await self._run_in_log_thread(partial(make_current, number))
        finally:
            await self._run_in_snapshot_thread(self._snapshots.remove_stale_files)


def _report_outcome(on_done: WriteDoneCallback, result: outcome.Outcome[None]) -> None:
    try:
        result.unwrap()
    except Exception as error:
        on_done(error)
    else:
        on_done(None)
