"""Defines the output and the observable state of the Raft core. See `core.py` for how to use them."""

from __future__ import annotations

from enum import Enum

from attrs import frozen

from swarm.raft.messages import (
    Entry,
    HardState,
    Index,
    RaftId,
    RaftMembership,
    RaftMessage,
    RaftSnapshot,
    SnapshotMeta,
    Term,
)
from swarm.raft.progress import ProgressState


class RaftRole(Enum):
    """The role of a Raft member (paper 5.1; PRE_CANDIDATE is from thesis 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"

    __hash__ = object.__hash__
    """An identity-based hash, used for speed. The role is looked up in a dictionary for every message, and the default
    hash of an enum is implemented in Python, which is slower.
    """


@frozen
class SoftState:
    """A member's view of the current term, the leader, and its own role."""

    term: Term
    leader: RaftId
    """The leader's ID, or 0 if it is unknown."""
    role: RaftRole
    """This member's own role."""


@frozen
class ReadState:
    """The result of `read_index`. The read is linearizable once this member has applied the log up to `index`."""

    context: int
    index: Index


@frozen
class ChunkRequest:
    """A request to load one chunk of a saved snapshot for member `to` and pass it to `supply_chunk`."""

    to: RaftId
    meta: SnapshotMeta
    number: int


@frozen
class Ready:
    """A batch of output from the Raft core: state to persist, messages to send, and entries to apply."""

    number: int
    """The sequence number, which increases by one with each Ready."""
    hard_state: HardState | None
    """The hard state to persist, or None if it is unchanged."""
    snapshot: RaftSnapshot | None
    """A snapshot that the caller must save before anything else in this `Ready`, and then pass to the application. The
    snapshot replaces the entire log and the application state.
    """
    entries: tuple[Entry, ...]
    """The entries to persist. They replace the stored log from `entries[0].index` onward."""
    messages: tuple[RaftMessage, ...]
    """The messages that may be sent immediately."""
    messages_after: tuple[RaftMessage, ...]
    """The messages that may be sent only after this Ready and all earlier ones are durable."""
    committed: tuple[Entry, ...]
    """The entries to apply, in order. They are already durable on this member, so they need not wait for this Ready's
    write.
    """
    reads: tuple[ReadState, ...]
    reads_failed: tuple[int, ...]
    """The context values, as passed to `read_index`, of the reads that failed because the leader was lost. These reads
    may be retried.
    """
    chunks_wanted: tuple[ChunkRequest, ...]
    leadership: SoftState | None
    """The new soft state, or None if it is unchanged."""
    removed: bool
    """True if this member was removed from the cluster. The caller must stop it and erase its state."""

    @property
    def must_write(self) -> bool:
        """True if this Ready has anything to persist."""
        return self.hard_state is not None or self.snapshot is not None or bool(self.entries)

    @property
    def waits_for_disk(self) -> bool:
        """True if any part of this Ready must wait for the disk. Otherwise there is no need to call `mark_persisted`."""
        return self.must_write or bool(self.messages_after)


@frozen
class ProgressView:
    """A read-only copy of a member's replication progress on the leader."""

    match: Index
    next: Index
    state: ProgressState
    active: bool
    """True if the leader heard from the member within the last one to two election timeouts."""
    differs_at: Index = 0
    """The index of the first entry that is committed on the member but missing on the leader, or 0 if there is none."""


@frozen
class RaftStatus:
    """The current status of a Raft member."""

    raft_id: RaftId
    role: RaftRole
    term: Term
    leader: RaftId
    commit: Index
    applied: Index
    persisted: Index
    first_index: Index
    last_index: Index
    last_term: Term
    log_bytes: int
    membership: RaftMembership
    progress: dict[RaftId, ProgressView]
    """The progress of every member, including this one, by Raft ID. Empty unless this member is the leader."""
    transfer_target: RaftId
    """The target of the leadership transfer in progress, or 0 if there is none."""
    is_changing: bool
    """True if the current membership is not yet committed."""
