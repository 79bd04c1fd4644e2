"""Stores a Raft member's hard state, entries and snapshots on disk: the port, as the event loop uses it.

This module decides which thread does what; the files do the work. One thread writes to the database, `log.db`
(`database.py`), another to the snapshots beside it (`snapshot_files.py`).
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
from swarm.ports.storage.raft_log.errors import disk_refusal, refusal
from swarm.ports.storage.raft_log.snapshot_files import PIECE_CHUNKS, SnapshotFiles
from swarm.ports.storage.raft_log.store import Gap, LogBatch, Recovered, WriteDone
from swarm.ports.storage.seal import SALT_BYTES, Sealer
from swarm.ports.worker_thread import Worker
from swarm.raft.messages import Index, RaftSnapshot

T = TypeVar("T")


class SqliteLogStore:
    """The `LogStore` of a running manager, in `directory`."""

    def __init__(self, directory: Path, data_key: bytes, entropy: Entropy, older_keys: Sequence[bytes] = ()) -> None:
        self._path = directory / FILE_NAME
        self._entropy = entropy
        sealer = Sealer(data_key, entropy.bytes(SALT_BYTES), older_keys)
        self._snapshots = SnapshotFiles(self._path, Sealer(data_key, entropy.bytes(SALT_BYTES), older_keys))
        self._snapshot_worker = Worker("swarm-snapshot")
        """The only thread that uses the snapshots' files."""
        self._one_snapshot = trio.Lock()
        """This member's own snapshot and the leader's may arrive together. Each would remove the other's file, and the
        older one could win."""
        self._database = LogDatabase(directory, sealer, self._snapshots)
        self._worker = Worker("swarm-log")
        """The only thread that uses the database."""

    # --- the port --------------------------------------------------------------------------------------------------
    async def open(self) -> Recovered:
        """Lock, check and read everything. EXISTS when another process has the file open. `LogDamaged` when the check
        fails."""
        return await self._in_thread(self._database.open)

    async def write(self, batch: LogBatch) -> None:
        """Make a batch durable in one transaction. After `DiskFull` or another `LogWriteFailed`, nothing of it was
        written."""
        if batch.snapshot is not None:
            async with self._one_snapshot:
                await self._keep(batch.snapshot, partial(self._database.replace, batch, batch.snapshot))
        elif batch.entries or batch.hard_state is not None:
            await self._in_thread(partial(self._database.append, batch))

    def begin_write(self, batch: LogBatch, done: WriteDone) -> bool:
        """Start the write in the thread. Returns False for a snapshot, which takes several steps and needs `write`."""
        if batch.snapshot is not None:
            return False
        work = partial(self._translated, partial(self._database.append, batch))
        self._worker.begin(work, partial(_tell, done), then=self._database.mark_end)
        return True

    async def landed(self) -> None:
        """Wait until the thread has finished everything."""
        await self._worker.landed()

    async def save_snapshot(self, snapshot: RaftSnapshot) -> None:
        """Replace the stored snapshot. Batches can be written at the same time."""
        async with self._one_snapshot:
            if snapshot.meta.index > self._snapshots.meta.index:
                await self._keep(snapshot, partial(self._database.commit_snapshot, snapshot))

    async def load_snapshot(self) -> RaftSnapshot | None:
        """The newest snapshot. It is complete even if another one replaces it while it is read."""
        async with self._one_snapshot:
            reading = await self._in_snapshot_thread(self._snapshots.read)
        if reading is None:
            return None
        with reading.file:
            while await self._in_snapshot_thread(partial(self._snapshots.read_on, reading)):
                pass
        return RaftSnapshot(reading.meta, tuple(reading.chunks))

    async def compact(self, through: Index) -> None:
        """Drop rows whose entries all lie before `through`, and give back free space. Batches can be written in
        between."""
        while await self._in_thread(partial(self._database.compact, through)):
            pass
        while await self._in_thread(self._database.vacuum):
            pass

    async def rekey(self, data_key: bytes) -> None:
        """Replace the data key: first for new records, then in the snapshot, then in the rows that exist, a few at a
        time."""
        log_salt, snapshot_salt = self._entropy.bytes(SALT_BYTES), self._entropy.bytes(SALT_BYTES)
        end = await self._in_thread(partial(self._database.use_key, data_key, log_salt))
        await self._in_snapshot_thread(partial(self._snapshots.use_key, data_key, snapshot_salt))
        snapshot = await self.load_snapshot()
        async with self._one_snapshot:
            if snapshot is not None and snapshot.meta == self._snapshots.meta:  # a newer one has the new key
                await self._keep(snapshot, partial(self._database.commit_snapshot, snapshot))
        done = 0
        while done < end:
            done = await self._in_thread(partial(self._database.reseal, done, end))

    async def lacks(self, index: Index) -> None:
        """Note a gap that only others can know of."""
        await self._in_thread(partial(self._database.note_gap, Gap.CERTAIN, index))

    async def mended(self) -> None:
        await self._in_thread(partial(self._database.note_gap, Gap.NONE))

    async def erase(self) -> None:
        await self._in_thread(self._database.erase)
        await self._in_snapshot_thread(self._snapshots.erase)

    async def aclose(self) -> None:
        """Merge the write-ahead log into the file, and unlock it."""
        try:
            await self._in_thread(self._database.close)
        finally:
            if self._worker.is_idle:
                # Cancelled before the thread began: close here so that the file is not left locked.
                self._database.close()
            self._worker.end()
            self._snapshot_worker.end()

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await self._worker.run(partial(self._translated, work), then=self._database.mark_end)

    def _translated(self, work: Callable[[], T]) -> T:
        try:
            return work()
        except sqlite3.Error as error:
            raise refusal(self._path, error) from error

    async def _in_snapshot_thread(self, work: Callable[[], T]) -> T:
        try:
            return await self._snapshot_worker.run(work)
        except OSError as error:
            raise disk_refusal(self._path, error) from error

    async def _keep(self, snapshot: RaftSnapshot, point_to: Callable[[int], None]) -> None:
        """Write a snapshot to a file, then call `point_to` to make it the newest. Only one file is left in the end,
        even after an error."""
        try:
            number = await self._in_snapshot_thread(self._snapshots.begin)
            for start in range(0, len(snapshot.chunks), PIECE_CHUNKS):
                await self._in_snapshot_thread(partial(self._snapshots.add, snapshot, number, start))
            await self._in_thread(partial(point_to, number))
        finally:
            await self._in_snapshot_thread(self._snapshots.sweep)


def _tell(done: WriteDone, result: outcome.Outcome[None]) -> None:
    try:
        result.unwrap()
    except Exception as error:
        done(error)
    else:
        done(None)
