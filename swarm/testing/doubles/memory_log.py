"""An in-memory Raft log store with fault injection, for tests and the simulator.

Data is durable exactly when `write` has returned. The object represents the disk, and outlives the Raft member. `crash`
discards unfinished writes, as a power loss does.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy

import trio
from attrs import evolve

from swarm.ports.storage.raft_log.store import (
    LogBatch,
    LogDamaged,
    LogGap,
    LogWriteFailed,
    RecoveredLog,
    WriteDoneCallback,
)
from swarm.raft.messages import Entry, HardState, Index, RaftSnapshot, SnapshotMeta


class MemoryLogStore:
    """The simulated disk of one Raft member. Each write takes `latency_s` seconds."""

    def __init__(self, latency_s: float = 0.0005) -> None:
        self.latency_s = latency_s
        self.refuses = ""
        """The error with which writes fail, such as "No space left on device". Empty while the disk works."""
        self.damaged = ""
        """The error with which opening the log fails. Empty while the log is intact."""
        self.hard_state = HardState()
        self.entries: list[Entry] = []
        self.snapshot: RaftSnapshot | None = None
        self.is_erased = False
        """Whether the log was erased and has not been written since."""
        self.gap = LogGap.NONE
        """Whether the next `open` finds that acknowledged writes are missing."""
        self.acknowledged: Index = 0
        self.writes = 0
        """The number of batches that have been made durable."""
        self.keys: set[bytes] = set()
        """The data keys that encrypt some part of the log, if the caller tracks them (see `SimLog`)."""
        self._incarnation = 0
        self._writing = False
        self._pending_batch: LogBatch | None = None

    def crash(self, *, keep: bool = False) -> None:
        """Simulate a power loss.

        An unfinished write is lost. With `keep`, it completes instead, but its writer is never notified.
        """
        self._incarnation += 1
        if keep and self._pending_batch is not None and not self.refuses:
            self._apply_batch(self._pending_batch)
        self._pending_batch = None
        self._writing = False

    def lose_entries(self, count: int, gap: LogGap = LogGap.CERTAIN) -> None:
        """Drop the newest `count` entries, even though they were flushed.

        Entries covered by the snapshot are kept, and so is at least one entry.
        """
        before = self.entries[-1].index if self.entries else 0
        keep_count = max(len(self.entries) - count, 1)
        covered = self.snapshot.meta.index if self.snapshot is not None else 0
        self.entries = [
            entry for position, entry in enumerate(self.entries) if position < keep_count or entry.index <= covered
        ]
        last = self.entries[-1].index if self.entries else covered
        self.hard_state = evolve(self.hard_state, commit=min(self.hard_state.commit, last))
        self.gap, self.acknowledged = gap, before

    def clone(self) -> MemoryLogStore:
        """Return a new disk with the same content."""
        copied = copy(self)
        copied.entries, copied.keys, copied._pending_batch, copied._writing = (
            list(self.entries),
            set(self.keys),
            None,
            False,
        )
        return copied

    async def open(self) -> RecoveredLog:
        if self.damaged:
            raise LogDamaged(self.damaged)
        meta = self.snapshot.meta if self.snapshot is not None else SnapshotMeta()
        return RecoveredLog(self.hard_state, meta, tuple(self.entries), gap=self.gap, acknowledged=self.acknowledged)

    async def write(self, batch: LogBatch) -> None:
        land, incarnation = self.start_pending_write(batch), self._incarnation
        try:
            await trio.sleep(self.latency_s)
            survived = land()
        finally:
            if incarnation == self._incarnation:
                self._writing, self._pending_batch = False, None
        if not survived:
            # The power was lost during the write, so the writer must never see it return.
            await trio.sleep_forever()

    def start_pending_write(self, batch: LogBatch) -> Callable[[], bool]:
        """Start a write, and return a function that completes it.

        Call the function after `latency_s`. It returns False if the power was lost in the meantime.
        """
        assert not self._writing, "only one write may be in progress at a time"
        incarnation = self._incarnation
        self._writing, self._pending_batch = True, batch

        def complete_write() -> bool:
            if incarnation != self._incarnation:
                return False
            self._writing, self._pending_batch = False, None
            self._check_writable()
            self._apply_batch(batch)
            return True

        return complete_write

    def begin_write(self, batch: LogBatch, done: WriteDoneCallback) -> bool:
        """Return False to decline the background write, so that the caller falls back to `write`. The task that runs
        `write` is canceled when its host crashes.
        """
        return False

    async def wait_for_writes(self) -> None:
        """Return at once; there are no background writes to wait for."""

    def _apply_batch(self, batch: LogBatch) -> None:
        self.is_erased = False
        if batch.snapshot is not None:
            self.snapshot = batch.snapshot
            self.entries = []
        if batch.entries:
            first = batch.entries[0].index
            while self.entries and self.entries[-1].index >= first:
                self.entries.pop()
            assert not self.entries or self.entries[-1].index == first - 1, "the log must have no gaps"
            self.entries.extend(batch.entries)
        if batch.hard_state is not None:
            self.hard_state = batch.hard_state
        self.writes += 1

    async def save_snapshot(self, snapshot: RaftSnapshot) -> None:
        await self._simulate_io()
        if self.snapshot is None or self.snapshot.meta.index < snapshot.meta.index:
            self.snapshot = snapshot

    async def load_snapshot(self) -> RaftSnapshot | None:
        await self._simulate_io(writes=False)
        return self.snapshot

    async def compact(self, through: Index) -> None:
        """Drop all entries before `through`."""
        await self._simulate_io()
        self.entries = [entry for entry in self.entries if entry.index >= through]

    async def rekey(self, data_key: bytes) -> None:
        """Re-encrypt everything with the new key, which takes as long as a write."""
        self.keys.add(data_key)
        await self._simulate_io()
        self.keys = {data_key}

    async def record_lost_entries(self, index: Index) -> None:
        await self._simulate_io(writes=False)
        self.gap, self.acknowledged = LogGap.CERTAIN, index

    async def clear_gap(self) -> None:
        await self._simulate_io(writes=False)
        self.gap, self.acknowledged = LogGap.NONE, 0

    async def erase(self) -> None:
        await self._simulate_io(writes=False)
        self.hard_state, self.entries, self.snapshot, self.is_erased = HardState(), [], None, True
        self.keys = set()

    async def aclose(self) -> None:
        """Do nothing; there are no resources to release."""

    async def _simulate_io(self, *, writes: bool = True) -> None:
        incarnation = self._incarnation
        await trio.sleep(self.latency_s)
        if incarnation != self._incarnation:
            await trio.sleep_forever()
        if writes:
            self._check_writable()

    def _check_writable(self) -> None:
        if self.refuses:
            raise LogWriteFailed(self.refuses)
