"""Takes and saves a member's snapshots, compacts the log, and loads snapshots for members that need one.

The store encodes its state and the disk saves it. Only then does the log drop the entries that it covers. One snapshot
is taken at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import trio
from attrs import frozen

from swarm.actors.raft.log.feed import StoreFeed
from swarm.actors.raft.messages import SnapshotTaken, TakeSnapshot
from swarm.actors.raft.peers import Host
from swarm.model.specs import RaftSettings
from swarm.ports.storage.raft_log.store import LogStore
from swarm.raft.config import COMPACTION_HOLD_ENTRIES
from swarm.raft.core import Raft
from swarm.raft.messages import Index, RaftSnapshot
from swarm.raft.ready import ChunkWanted
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Message
from swarm.runtime.ref import Ref

log = logging.getLogger(__name__)

LOG_BYTES_MAX = 64 * 1024 * 1024
"""A log that takes this much memory is compacted whatever the interval says."""
LARGE_BYTES = 1024 * 1024
"""A snapshot larger than this waits until the log in memory has grown as large as the snapshot (paper 7). Otherwise
10,000 small writes a second would rewrite a large state every second. So snapshots cost the disk no more than the log
does."""
ENCODE_TIMEOUT_S = 300.0
"""Seconds that the store has to encode its state."""


@frozen
class SnapshotEncoded(Message):
    """The store has encoded its state."""

    taken: SnapshotTaken


@frozen
class SnapshotSaved(Message):
    """The snapshot is durable."""

    snapshot: RaftSnapshot


@frozen
class SnapshotEnded(Message):
    """Taking a snapshot has ended. If it failed, a later `check` tries again."""

    problem: str = ""


@frozen
class SnapshotLoaded(Message):
    """The newest saved snapshot was read; None when it is unreadable."""

    snapshot: RaftSnapshot | None


class Snapshots:
    """The snapshots of one member. Used only in the member's turns: its jobs change no fields and send messages
    instead."""

    def __init__(self, raft: Raft, disk: LogStore, host: Host, feed: StoreFeed) -> None:
        self._raft = raft
        self._disk = disk
        self._host = host
        self._feed = feed
        self.settings = RaftSettings()
        self._busy = False
        self._size_bytes = 0
        """Size of the last snapshot that was taken or installed."""
        self._failed_at: Index = 0
        """Index applied when the last attempt failed. The next attempt waits for as many new entries again."""
        self._sendable: dict[Index, RaftSnapshot] = {}
        """Snapshots being sent to other members. They stay in memory until then, so that a newer one does not restart
        the transfer."""
        self._wanted: list[ChunkWanted] = []
        self._loading = False
        self._unreadable = False
        """The saved snapshot is damaged. A new one replaces it as soon as the log has grown at all."""
        self._jobs: dict[str, trio.CancelScope] = {}

    def _begin(self, name: str, function: Callable[..., Awaitable[None]], *args: Any) -> None:
        self._jobs[name] = self._host.job(function, *args, name=f"snapshot: {name}")

    def stop(self) -> None:
        """Stop using the disk. Unfinished work is repeated, or cleaned up, after the next start."""
        for scope in self._jobs.values():
            scope.cancel()

    # --- taking ----------------------------------------------------------------------------------------------------
    def check(self) -> None:
        """Take a snapshot if one is due, and drop those that are no longer being sent."""
        if self._sendable and not self._loading:
            self._forget_sent()
        self._take_if_due()

    def _take_if_due(self) -> None:
        """Start a snapshot when the log has grown by the interval, or is too large for memory."""
        store = self._feed.store
        if self._busy or store is None:
            return
        grown = self._feed.given - max(self._raft.snapshot_index, self._failed_at)
        interval, log_bytes = self.settings.snapshot_interval, self._raft.log_bytes
        worth_it = self._size_bytes <= LARGE_BYTES or log_bytes >= self._size_bytes
        if interval and grown >= interval and worth_it and not self._is_in_vain(grown):
            due = True
        else:
            due = grown > 0 and (log_bytes >= LOG_BYTES_MAX or self._unreadable)
        if due:
            self._busy = True
            self._begin("encode", self._encode, store)

    def _is_in_vain(self, grown: Index) -> bool:
        """Whether a snapshot would free nothing: a member that is receiving the last one needs all entries after it."""
        return grown < COMPACTION_HOLD_ENTRIES and bool(self._raft.sending)

    def replaced_by(self, snapshot: RaftSnapshot) -> None:
        """Note the size of the leader's snapshot that was installed. This member's next one will be about as large."""
        self._size_bytes = sum(map(len, snapshot.chunks))

    async def _encode(self, store: Ref) -> None:
        try:
            taken = await store.ask(TakeSnapshot(), timeout_s=ENCODE_TIMEOUT_S)
        except SwarmError as error:
            await self._host.ref.tell(SnapshotEnded(error.text))
        else:
            await self._host.ref.tell(SnapshotEncoded(taken))

    def encoded(self, message: SnapshotEncoded) -> None:
        """Save the snapshot, unless the leader's arrived in the meantime."""
        self._size_bytes = sum(map(len, message.taken.chunks))
        meta = self._raft.describe_snapshot(message.taken.index)
        if meta is None:
            self._busy = False
            return
        self._begin("save", self._save, RaftSnapshot(meta, message.taken.chunks or (b"",)))

    async def _save(self, snapshot: RaftSnapshot) -> None:
        try:
            await self._disk.save_snapshot(snapshot)
        except SwarmError as error:
            await self._host.ref.tell(SnapshotEnded(error.text))
        else:
            await self._host.ref.tell(SnapshotSaved(snapshot))

    def saved(self, message: SnapshotSaved) -> None:
        """Drop the entries that the snapshot covers, first in memory, then on disk."""
        self._unreadable = False
        meta = message.snapshot.meta
        before = self._raft.first_index
        through = self._raft.snapshot_taken(meta, kept_entries=self.settings.kept_entries)
        log.info("snapshot of %d saved, the log begins at %d", meta.index, through + 1)
        if self._raft.first_index == before:
            self._busy = False
        else:
            self._begin("compact", self._compact, through)

    async def _compact(self, through: Index) -> None:
        problem = ""
        try:
            await self._disk.compact(through)
        except SwarmError as error:
            problem = error.text
        await self._host.ref.tell(SnapshotEnded(problem))

    def ended(self, message: SnapshotEnded) -> None:
        """Note the end of the attempt, and log its error if it failed."""
        self._busy = False
        if message.problem:
            self._failed_at = self._feed.given
            log.error("no snapshot could be taken: %s", message.problem)

    # --- sending ---------------------------------------------------------------------------------------------------
    def want(self, wanted: Iterable[ChunkWanted]) -> None:
        """Provide chunks that other members need, loading the snapshot first if necessary."""
        for one in wanted:
            snapshot = self._sendable.get(one.meta.index)
            if snapshot is not None:
                self._supply(one, snapshot)
                continue
            self._wanted.append(one)
            if not self._loading:
                self._loading = True
                self._begin("load", self._load)

    async def _load(self) -> None:
        try:
            snapshot = await self._disk.load_snapshot()
        except SwarmError as error:
            log.error("the saved snapshot cannot be read, a new one is taken: %s", error.text)
            snapshot = None
        await self._host.ref.tell(SnapshotLoaded(snapshot))

    def loaded(self, message: SnapshotLoaded) -> None:
        """Send the chunks that waited for this snapshot. Members that want an older one start over with this.

        If it cannot be read, transfers pause until members ask again after an election timeout.
        """
        self._loading = False
        snapshot = message.snapshot
        wanted, self._wanted = self._wanted, []
        if snapshot is None:
            self._unreadable = True
            return
        self._sendable[snapshot.meta.index] = snapshot
        for one in wanted:
            if one.meta == snapshot.meta:
                self._supply(one, snapshot)
            else:
                self._raft.report_snapshot(one.to, ok=False)

    def _supply(self, wanted: ChunkWanted, snapshot: RaftSnapshot) -> None:
        self._raft.supply_chunk(wanted, len(snapshot.chunks), snapshot.chunks[wanted.number])

    def _forget_sent(self) -> None:
        sending = self._raft.sending
        for index in [index for index in self._sendable if index not in sending]:
            del self._sendable[index]
