"""Takes and saves a member's snapshots, compacts the log, and loads snapshots for followers that need one.

The store encodes its state, and the log store saves it. Only then are the entries that it covers discarded. Only one
snapshot is taken at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import trio

from swarm.actors.raft.log.feed import StoreFeed
from swarm.actors.raft.messages import SnapshotTaken, TakeSnapshot
from swarm.actors.raft.peers import OwningActor
from swarm.classes import frozen
from swarm.model.specs import RaftSettings
from swarm.ports.storage.raft_log.store import LogStore
from swarm.raft.config import COMPACTION_RETAINED_ENTRIES_MAX
from swarm.raft.core import Raft
from swarm.raft.messages import Index, RaftSnapshot
from swarm.raft.ready import ChunkRequest
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Message
from swarm.runtime.ref import Ref

log = logging.getLogger(__name__)

LOG_BYTES_MAX = 64 * 1024 * 1024
"""The in-memory log size at which the log is compacted regardless of the snapshot interval."""
LARGE_SNAPSHOT_BYTES = 1024 * 1024
"""The snapshot size above which snapshots are taken less often. After a snapshot this large, the next snapshot waits
until the in-memory log has grown to the same size (Raft paper, section 7).

Otherwise 10,000 small writes per second would rewrite a large state every second. The rule keeps snapshots from costing
more disk bandwidth than the log.
"""
ENCODE_TIMEOUT_S = 300.0
"""Seconds that the store is given to encode its state."""


@frozen
class SnapshotEncoded(Message):
    """A notification that the store has encoded its state."""

    taken: SnapshotTaken


@frozen
class SnapshotSaved(Message):
    """A notification that the snapshot is durable."""

    snapshot: RaftSnapshot


@frozen
class SnapshotAttemptFinished(Message):
    """A notification that a snapshot attempt has finished. If it failed, a later `check` retries it."""

    problem: str = ""


@frozen
class SnapshotLoaded(Message):
    """The result of loading the latest saved snapshot. `snapshot` is None if it is unreadable."""

    snapshot: RaftSnapshot | None


class RaftSnapshotter:
    """The manager of one Raft member's snapshots. Use it only from the member's turns; its jobs send messages instead
    of modifying fields.
    """

    def __init__(self, raft: Raft, disk: LogStore, owner: OwningActor, feed: StoreFeed) -> None:
        self._raft = raft
        self._disk = disk
        self._host = owner
        self._feed = feed
        self.settings = RaftSettings()
        self._busy = False
        self._size_bytes = 0
        """The size of the last snapshot that was taken or installed."""
        self._failed_at: Index = 0
        """The applied index at the time of the last failed attempt. The next attempt waits for another full interval of
        entries.
        """
        self._sendable: dict[Index, RaftSnapshot] = {}
        """The snapshots that are being sent to other members. They stay in memory until sent, so that a newer snapshot
        does not restart a transfer.
        """
        self._pending_requests: list[ChunkRequest] = []
        self._loading = False
        self._unreadable = False
        """True if the saved snapshot is corrupt. If so, a new snapshot is taken as soon as the log has any new entry."""
        self._jobs: dict[str, trio.CancelScope] = {}

    def _start_job(self, name: str, function: Callable[..., Awaitable[None]], *args: Any) -> None:
        self._jobs[name] = self._host.job(function, *args, name=f"snapshot: {name}")

    def stop(self) -> None:
        """Cancel all snapshot jobs, so that they stop using the disk. Unfinished work is redone or cleaned up after the
        next start.
        """
        for scope in self._jobs.values():
            scope.cancel()

    # --- taking snapshots ------------------------------------------------------------------------------------------
    def check(self) -> None:
        """Take a snapshot if one is due, and release snapshots that are no longer being sent."""
        if self._sendable and not self._loading:
            self._release_sent_snapshots()
        self._take_snapshot_if_due()

    def _take_snapshot_if_due(self) -> None:
        """Start a snapshot if the log has grown by the snapshot interval or is using too much memory."""
        store = self._feed.store
        if self._busy or store is None:
            return
        grown = self._feed.given - max(self._raft.snapshot_index, self._failed_at)
        interval, log_bytes = self.settings.snapshot_interval, self._raft.log_bytes
        worth_it = self._size_bytes <= LARGE_SNAPSHOT_BYTES or log_bytes >= self._size_bytes
        if interval and grown >= interval and worth_it and not self._is_compaction_blocked(grown):
            due = True
        else:
            due = grown > 0 and (log_bytes >= LOG_BYTES_MAX or self._unreadable)
        if due:
            self._busy = True
            self._start_job("encode", self._encode_snapshot, store)

    def _is_compaction_blocked(self, new_entry_count: Index) -> bool:
        """Return True if taking a new snapshot would not free any log entries. That is the case while another member is
        receiving the previous snapshot, because that member needs all later entries.
        """
        return new_entry_count < COMPACTION_RETAINED_ENTRIES_MAX and bool(self._raft.snapshots_in_transfer)

    def on_installed(self, snapshot: RaftSnapshot) -> None:
        """Record the size of a snapshot installed from the leader, as an estimate of the size of this member's next
        snapshot.
        """
        self._size_bytes = sum(map(len, snapshot.chunks))

    async def _encode_snapshot(self, store: Ref) -> None:
        try:
            snapshot = await store.ask(TakeSnapshot(), timeout_s=ENCODE_TIMEOUT_S)
        except SwarmError as error:
            await self._host.ref.tell(SnapshotAttemptFinished(error.text))
        else:
            await self._host.ref.tell(SnapshotEncoded(snapshot))

    def on_encoded(self, message: SnapshotEncoded) -> None:
        """Save the encoded snapshot, unless a snapshot from the leader has superseded it."""
        self._size_bytes = sum(map(len, message.taken.chunks))
        meta = self._raft.make_snapshot_meta(message.taken.index)
        if meta is None:
            self._busy = False
            return
        self._start_job("save", self._save_snapshot, RaftSnapshot(meta, message.taken.chunks or (b"",)))

    async def _save_snapshot(self, snapshot: RaftSnapshot) -> None:
        try:
            await self._disk.save_snapshot(snapshot)
        except SwarmError as error:
            await self._host.ref.tell(SnapshotAttemptFinished(error.text))
        else:
            await self._host.ref.tell(SnapshotSaved(snapshot))

    def on_saved(self, message: SnapshotSaved) -> None:
        """Discard the entries that the saved snapshot covers, first in memory and then on disk."""
        self._unreadable = False
        meta = message.snapshot.meta
        before = self._raft.first_index
        through = self._raft.record_snapshot(meta, kept_entries=self.settings.kept_entries)
        log.info("saved a snapshot at index %d; the log now starts at index %d", meta.index, through + 1)
        if self._raft.first_index == before:
            self._busy = False
        else:
            self._start_job("compact", self._compact_stored_log, through)

    async def _compact_stored_log(self, last_index: Index) -> None:
        problem = ""
        try:
            await self._disk.compact(last_index)
        except SwarmError as error:
            problem = error.text
        await self._host.ref.tell(SnapshotAttemptFinished(problem))

    def on_attempt_finished(self, message: SnapshotAttemptFinished) -> None:
        """Finish a snapshot attempt, and log its error if it failed."""
        self._busy = False
        if message.problem:
            self._failed_at = self._feed.given
            log.error("cannot take a snapshot: %s", message.problem)

    # --- sending snapshots -----------------------------------------------------------------------------------------
    def serve_chunks(self, requests: Iterable[ChunkRequest]) -> None:
        """Supply the chunks that other members need, loading the snapshot first if necessary."""
        for request in requests:
            snapshot = self._sendable.get(request.meta.index)
            if snapshot is not None:
                self._supply_chunk(request, snapshot)
                continue
            self._pending_requests.append(request)
            if not self._loading:
                self._loading = True
                self._start_job("load", self._load_snapshot)

    async def _load_snapshot(self) -> None:
        try:
            snapshot = await self._disk.load_snapshot()
        except SwarmError as error:
            log.error("the saved snapshot cannot be read, so a new one will be taken: %s", error.text)
            snapshot = None
        await self._host.ref.tell(SnapshotLoaded(snapshot))

    def on_loaded(self, message: SnapshotLoaded) -> None:
        """Send the chunks that were requested while the snapshot was being loaded. Any transfer of an older snapshot
        restarts with the loaded snapshot.

        If the snapshot is unreadable, transfers pause until the chunks are requested again after an election timeout.
        """
        self._loading = False
        snapshot = message.snapshot
        requests, self._pending_requests = self._pending_requests, []
        if snapshot is None:
            self._unreadable = True
            return
        self._sendable[snapshot.meta.index] = snapshot
        for request in requests:
            if request.meta == snapshot.meta:
                self._supply_chunk(request, snapshot)
            else:
                self._raft.report_snapshot(request.to, ok=False)

    def _supply_chunk(self, request: ChunkRequest, snapshot: RaftSnapshot) -> None:
        self._raft.supply_chunk(request, len(snapshot.chunks), snapshot.chunks[request.number])

    def _release_sent_snapshots(self) -> None:
        sending = self._raft.snapshots_in_transfer
        for index in [index for index in self._sendable if index not in sending]:
            del self._sendable[index]
