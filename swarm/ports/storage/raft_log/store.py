"""Defines the log store port, which persists a member's hard state, entries and latest snapshot.

Writes are atomic: a batch is fully durable when `write` returns, and not written at all if it raises. All data is
verified when read, so corruption is reported as an error with a remedy and is never returned as data. Each store is
used by exactly one Raft member.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Protocol, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.raft.messages import Entry, HardState, Index, RaftSnapshot, SnapshotMeta
from swarm.runtime.errors import ErrorCode, SwarmError


class LogDamaged(SwarmError):
    """Stored data failed verification. The message names the file, the problem and how to recover."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.PRECONDITION, text)


class LogWriteFailed(SwarmError):
    """No part of the batch was written, because the disk is full or failing. The same batch can be retried later."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, text)


class LogGap(IntEnum):
    """Whether the log may be missing writes that it had acknowledged. The values are persisted, so their meaning must
    not change.
    """

    NONE = 0
    POSSIBLE = 1
    """A power loss tore the last write, which may already have been acknowledged."""
    CERTAIN = 2
    """The log ends before a position that was once durable."""


@frozen
class RecoveredLog:
    """The Raft state that was read from disk at startup."""

    hard_state: HardState = HardState()
    snapshot: SnapshotMeta = SnapshotMeta()
    """The metadata of the latest snapshot. Its index is 0 if there is none."""
    entries: tuple[Entry, ...] = field(default=(), repr=False)
    """The log's consecutive entries, in order. The first entry may be the last compacted entry, which is kept so that
    its term is known.
    """
    repaired: str = ""
    """A description of any repair made while opening the log, such as dropping a torn write. Empty if there was none."""
    gap: LogGap = LogGap.NONE
    """Whether acknowledged writes may be missing from the end of the log. The value persists until `clear_gap` is called."""
    acknowledged: Index = 0
    """The last index that the log is known to have contained."""

    @property
    def is_empty(self) -> bool:
        """True if this store has never been written to."""
        return not self.entries and not self.snapshot.index and self.hard_state == HardState()


@frozen
class LogBatch:
    """One atomic write to the log store. Its fields take effect in the order in which they are declared."""

    hard_state: HardState | None = None
    snapshot: RaftSnapshot | None = None
    """A snapshot from the leader. It replaces the stored snapshot and all entries."""
    entries: tuple[Entry, ...] = field(default=(), repr=False)
    """The entries to write. They replace everything from `entries[0].index` onward."""


WriteDoneCallback: TypeAlias = Callable[[Exception | None], None]
"""A callback that receives None when the batch is durable, or the exception that `write` would have raised."""


class LogStore(Protocol):
    """The durable storage of one Raft member."""

    async def open(self) -> RecoveredLog:
        """Verify the store and return its contents. Raise `LogDamaged` if verification fails."""
        ...

    async def write(self, batch: LogBatch) -> None:
        """Durably write a batch in one transaction. Raise `LogWriteFailed` if nothing was written.

        Calls must not overlap. A canceled write may or may not have taken effect.
        """
        ...

    def begin_write(self, batch: LogBatch, done: WriteDoneCallback) -> bool:
        """Start a `write` without blocking. `done` is called later from the event loop, outside any task, and must not
        raise.

        If the batch needs several steps (it contains a snapshot), return False without starting it; use `write`
        instead. The write cannot be canceled.
        """
        ...

    async def wait_for_writes(self) -> None:
        """Wait until all writes started by `begin_write` have finished. This cannot be canceled."""
        ...

    async def save_snapshot(self, snapshot: RaftSnapshot) -> None:
        """Replace the stored snapshot with a snapshot that this member took of its own state. The log entries are kept.
        Raises `LogWriteFailed`.
        """
        ...

    async def load_snapshot(self) -> RaftSnapshot | None:
        """Return the latest snapshot, or None if there is none. Raise `LogDamaged` if verification fails."""
        ...

    async def compact(self, last_discarded_index: Index) -> None:
        """Delete the entries before `last_discarded_index`. Raises `LogWriteFailed`.

        Raft also treats the entry at that index as discarded, but still needs its term, so it stays in storage.
        """
        ...

    async def rekey(self, data_key: bytes) -> None:
        """Rotate the data key. New writes use the new key immediately, and all existing data uses it once this returns.

        Batches can be written in the meantime. Until this returns, opening the store also requires the old keys. Raises
        `LogWriteFailed` or `LogDamaged`, after which the call can be retried.
        """
        ...

    async def record_lost_entries(self, index: Index) -> None:
        """Durably record a `CERTAIN` gap: another manager has shown that this log lost acknowledged entries up to `index`."""
        ...

    async def clear_gap(self) -> None:
        """Durably clear the record of lost entries, because a leader has resent the entries or an operator has accepted
        the loss.
        """
        ...

    async def erase(self) -> None:
        """Permanently delete all data, leaving the store as if it were new."""
        ...

    async def aclose(self) -> None:
        """Close the files. Everything that was written is durable."""
        ...


def merge_batches(batches: Sequence[LogBatch]) -> LogBatch:
    """Return a single batch with the same effect as writing these batches in order (group commit)."""
    if len(batches) == 1:
        return batches[0]
    hard_state: HardState | None = None
    snapshot: RaftSnapshot | None = None
    entries: list[Entry] = []
    for batch in batches:
        hard_state = batch.hard_state or hard_state
        if batch.snapshot is not None:
            snapshot = batch.snapshot
            entries = []
        if batch.entries:
            first = batch.entries[0].index
            while entries and entries[-1].index >= first:
                entries.pop()
            entries.extend(batch.entries)
    return LogBatch(hard_state, snapshot, tuple(entries))
