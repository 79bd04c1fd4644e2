"""The log store port: keeps a member's hard state, entries and newest snapshot.

A batch is durable as a whole when `write` returns, and not written at all when it raises. Everything that is read was
checked: damage is reported as an error with a remedy, never returned as data. A store is used by one Raft member.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Protocol, TypeAlias

from attrs import field, frozen

from swarm.raft.messages import Entry, HardState, Index, RaftSnapshot, SnapshotMeta
from swarm.runtime.errors import ErrorCode, SwarmError


class LogDamaged(SwarmError):
    """Stored data fails its check. The text names the file, what is wrong and the way out."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.PRECONDITION, text)


class LogWriteFailed(SwarmError):
    """Nothing of the batch was written, because the disk is full or refuses. The same batch may be written again
    later."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, text)


class Gap(IntEnum):
    """Whether the log may lack writes that it had acknowledged. The numbers are stored, so their meaning must not
    change."""

    NONE = 0
    POSSIBLE = 1
    """A loss of power cut the last write short. It may have been acknowledged before."""
    CERTAIN = 2
    """The log ends before a position that was durable."""


@frozen
class Recovered:
    """The state that was read from disk."""

    hard_state: HardState = HardState()
    snapshot: SnapshotMeta = SnapshotMeta()
    """Describes the newest snapshot; index 0 when there is none."""
    entries: tuple[Entry, ...] = field(default=(), repr=False)
    """In order without a gap. The first may be the last compacted entry, kept for its term."""
    repaired: str = ""
    """What was done to the log at opening, in words, such as dropping a write that was cut short; empty for nothing."""
    gap: Gap = Gap.NONE
    """Whether acknowledged writes may be missing at the end. It stays until `mended` is called."""
    acknowledged: Index = 0
    """The last entry that the log is known to have had."""

    @property
    def is_empty(self) -> bool:
        """Whether this store was never written to."""
        return not self.entries and not self.snapshot.index and self.hard_state == HardState()


@frozen
class LogBatch:
    """One durable step. Its parts take effect in this order."""

    hard_state: HardState | None = None
    snapshot: RaftSnapshot | None = None
    """A snapshot from the leader. It replaces the stored snapshot and all entries."""
    entries: tuple[Entry, ...] = field(default=(), repr=False)
    """They replace everything from `entries[0].index` on."""


WriteDone: TypeAlias = Callable[[Exception | None], None]
"""Called with None when the batch is durable, else with the exception that `write` would have raised."""


class LogStore(Protocol):
    """One member's durable storage."""

    async def open(self) -> Recovered:
        """Check and read everything. `LogDamaged` when the check fails."""
        ...

    async def write(self, batch: LogBatch) -> None:
        """Make a batch durable in one transaction. `LogWriteFailed` when nothing of it was written.

        Must not be called again before it has returned. A cancelled write may or may not have happened.
        """
        ...

    def begin_write(self, batch: LogBatch, done: WriteDone) -> bool:
        """Start a `write` without waiting. `done` is called later in the event loop, outside any task, and must not
        raise.

        Returns False without starting if the batch needs several steps (a snapshot); use `write` then. Cannot be
        cancelled.
        """
        ...

    async def landed(self) -> None:
        """Return once everything that `begin_write` started is done. Cannot be cancelled."""
        ...

    async def save_snapshot(self, snapshot: RaftSnapshot) -> None:
        """Replace the stored snapshot by one of this member's own state. Entries stay. Raises `LogWriteFailed`."""
        ...

    async def load_snapshot(self) -> RaftSnapshot | None:
        """The newest snapshot, or None when there is none. `LogDamaged` when its check fails."""
        ...

    async def compact(self, through: Index) -> None:
        """Drop the entries before `through`. That entry itself stays, for its term. Raises `LogWriteFailed`."""
        ...

    async def rekey(self, data_key: bytes) -> None:
        """Replace the data key. The new one seals what is written from now on, and on return everything else too.

        Batches can be written in the meantime. Until this returns, opening the store takes the former keys too. Raises
        `LogWriteFailed` or `LogDamaged`, and can then be called again.
        """
        ...

    async def lacks(self, index: Index) -> None:
        """Note that the log has lost acknowledged entries up to this one, which another manager knows of: a gap that is
        `CERTAIN`. Durable on return."""
        ...

    async def mended(self) -> None:
        """Forget the gap: a leader has filled it, or an operator has accepted the loss. Durable on return."""
        ...

    async def erase(self) -> None:
        """Remove everything permanently. The store is then like new."""
        ...

    async def aclose(self) -> None:
        """Close the files. Everything written is durable."""
        ...


def merge(batches: Sequence[LogBatch]) -> LogBatch:
    """One batch with the same effect as these batches in order (group commit)."""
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
