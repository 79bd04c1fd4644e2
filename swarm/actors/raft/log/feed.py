"""Feeds committed entries to the store in order and exactly once, respecting backpressure.

While the store's mailbox has space, an entry is delivered in the turn in which it is committed. Otherwise a job waits
for space. A restarted store receives the latest snapshot and every entry after it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import trio

from swarm.actors.raft.messages import AppliedEntry, ApplyEntries, InstallSnapshot
from swarm.actors.raft.peers import OwningActor
from swarm.actors.raft.waiting import PendingProposals
from swarm.classes import frozen
from swarm.ports.storage.raft_log.store import LogStore
from swarm.raft.core import Raft
from swarm.raft.messages import Entry, EntryKind, Index, RaftSnapshot
from swarm.runtime.errors import ActorDied
from swarm.runtime.message import Message
from swarm.runtime.ref import Ref

APPLY_BATCH_BYTES = 6 * 1024
"""The amount of entry data, in bytes, at which a message to the store is considered full. The last entry may push the
message over this size. A new task takes 28 bytes, so a full message holds at most 250 changes, or 1 ms of work.
"""
REFILL_RETRY_DELAY_S = 0.05
"""Seconds to wait before trying again to repopulate a restarted store. A retry is needed when a snapshot from the
leader has arrived but is not on disk yet.
"""


@frozen
class StoreAccepted(Message):
    """A notification that the store has accepted a message that was waiting for mailbox space."""

    store: Ref
    through: Index
    entries: tuple[Entry, ...]


@frozen
class StoreRefilled(Message):
    """A notification that a new store has received the snapshot ending at `index` (0 if there is no snapshot)."""

    store: Ref
    index: Index


class StoreFeed:
    """The feed of committed entries from a Raft member to its store. Use it only from the member's turns; its jobs send
    messages instead of modifying fields.
    """

    def __init__(
        self,
        raft: Raft,
        disk: LogStore,
        owner: OwningActor,
        proposals: PendingProposals,
        saved_snapshot: RaftSnapshot | None = None,
    ) -> None:
        self._raft = raft
        self._disk = disk
        self._host = owner
        self._proposals = proposals
        self._store: Ref | None = None
        self._refilling = False
        self._saved_snapshot = saved_snapshot
        """The snapshot that was on disk at startup, kept for the first store that attaches."""
        self._queue: deque[tuple[ApplyEntries | InstallSnapshot, Index, tuple[Entry, ...]]] = deque()
        """The messages that did not fit in the store's mailbox, as (message, last log index, entries) tuples. If a send
        job is running, it is waiting to deliver the first message.
        """
        self._send_job: trio.CancelScope | None = None
        self.given: Index = 0
        """The highest log index that the store has applied or has waiting in its mailbox."""

    @property
    def store(self) -> Ref | None:
        """A reference to the store, or None if no store is attached or the store is still being repopulated from a
        snapshot.
        """
        return None if self._refilling else self._store

    def attach(self, store: Ref) -> None:
        """Attach a new, empty store and start filling it."""
        if self._send_job is not None:
            self._send_job.cancel()
            self._send_job = None
        self._queue.clear()
        self._store = store
        self._refilling = True
        self.given = 0
        saved, self._saved_snapshot = self._saved_snapshot, None
        self._host.job(self._refill_store, store, 0, saved, name="refill the store")

    async def _refill_store(self, store: Ref, wait_s: float, saved_snapshot: RaftSnapshot | None = None) -> None:
        await trio.sleep(wait_s)
        snapshot = saved_snapshot or await self._disk.load_snapshot()
        try:
            if snapshot is not None:
                await store.tell(InstallSnapshot(snapshot.meta.index, snapshot.meta.term, snapshot.chunks))
        except ActorDied:
            return
        await self._host.ref.tell(StoreRefilled(store, snapshot.meta.index if snapshot is not None else 0))

    def on_refilled(self, message: StoreRefilled) -> None:
        """Send the entries after the snapshot that the store has just received. If they have been compacted in the
        meantime, load a newer snapshot instead.
        """
        if message.store is not self._store:
            return
        if message.index + 1 < self._raft.first_index:
            self._host.job(self._refill_store, message.store, REFILL_RETRY_DELAY_S, name="refill the store")
            return
        self._refilling = False
        self._record_delivery(message.index, ())
        low = message.index + 1
        while entries := self._raft.get_delivered_entries(low, self._raft.delivered):
            self._send_in_batches(entries)
            low = entries[-1].index + 1

    def send_committed(self, entries: tuple[Entry, ...]) -> None:
        """Send committed entries to the store to be applied. If there is no store, they stay in the log."""
        if entries and self.store is not None:
            self._send_in_batches(entries)

    def install(self, snapshot: RaftSnapshot) -> None:
        """Send the store a snapshot from the leader, which must already be durable. It replaces the store's entire state."""
        self._proposals.fail_up_to_index(snapshot.meta.index)
        if self.store is not None:
            meta = snapshot.meta
            self._send(InstallSnapshot(meta.index, meta.term, snapshot.chunks), meta.index, ())

    def _send_in_batches(self, entries: Sequence[Entry]) -> None:
        """Send the entries in messages of about `APPLY_BATCH_BYTES`, so that a burst does not block the store for long."""
        start = size = 0
        for end, entry in enumerate(entries, 1):
            size += len(entry.data)
            if size >= APPLY_BATCH_BYTES or end == len(entries):
                self._send_batch(entries[start:end])
                start, size = end, 0

    def _send_batch(self, entries: Sequence[Entry]) -> None:
        through = entries[-1].index
        applied = tuple(
            [AppliedEntry(entry.index, entry.term, entry.data) for entry in entries if entry.kind is EntryKind.NORMAL]
        )
        self._send(ApplyEntries(applied, through, entries[0].index - 1), through, tuple(entries))

    def _send(self, message: ApplyEntries | InstallSnapshot, last_index: Index, entries: tuple[Entry, ...]) -> None:
        store = self._store
        assert store is not None
        # Never bypass queued messages, because entries must reach the store in order.
        if not self._queue and store.offer(message):
            self._record_delivery(last_index, entries)
            return
        self._queue.append((message, last_index, entries))
        if len(self._queue) == 1:
            self._start_send_job(store)

    def _start_send_job(self, store: Ref) -> None:
        self._send_job = self._host.job(self._send_blocking, store, *self._queue[0], name="wait for the store")

    async def _send_blocking(
        self, store: Ref, message: ApplyEntries | InstallSnapshot, last_index: Index, entries: tuple[Entry, ...]
    ) -> None:
        try:
            await store.tell(message)
        except ActorDied:
            return  # The restarted store will attach itself and be refilled.
        await self._host.ref.tell(StoreAccepted(store, last_index, entries))

    def on_accepted(self, message: StoreAccepted) -> None:
        """Dequeue the message that the store has accepted, and try to deliver the remaining queued messages."""
        # Ignore a notification from a job that belongs to an earlier store or queue.
        if message.store is not self._store or not self._queue or self._queue[0][1] != message.through:
            return
        self._queue.popleft()
        self._record_delivery(message.through, message.entries)
        while self._queue:
            waiting, through, entries = self._queue[0]
            if not message.store.offer(waiting):
                self._start_send_job(message.store)
                return
            self._queue.popleft()
            self._record_delivery(through, entries)

    def _record_delivery(self, last_index: Index, entries: tuple[Entry, ...]) -> None:
        self.given = max(self.given, last_index)
        self._raft.mark_applied(last_index)
        self._proposals.complete_committed(entries)
