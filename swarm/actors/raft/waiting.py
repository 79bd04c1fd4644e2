"""Tracks pending Raft requests: proposals until their entries are passed to the store, and reads until their read index
is known.

The committed entry at a proposal's index determines its outcome. If the entry has the proposal's term, the proposal was
committed; otherwise it never will be. Each request gets exactly one reply, within a bounded time after leadership is
lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from attrs import define, field

from swarm.actors.raft.messages import NO_QUORUM_TEXT
from swarm.model.error_causes import ErrorCause
from swarm.model.quorum_advice import NO_LEADER_ADVICE
from swarm.raft.errors import (
    ChangePending,
    ChangeRefused,
    EntryTooLarge,
    NotLeader,
    NoTransferTarget,
    RaftError,
    StaleTerm,
)
from swarm.raft.messages import Entry, Index, Term
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Later


@define
class PendingProposals:
    """The pending proposals, keyed by the index at which they were appended.

    The reply type is `Any` because proposals get their index and membership changes get None.
    """

    _by_index: dict[Index, tuple[Term, Later[Any], bool]] = field(factory=dict)

    def __len__(self) -> int:
        return len(self._by_index)

    def add(self, index: Index, term: Term, deferred_reply: Later[Any], *, with_index: bool = True) -> None:
        """Register `deferred_reply` for a reply once the entry at `index` is committed and passed to the store. The reply is the
        index, or None if `with_index` is false.
        """
        before = self._by_index.get(index)
        if before is not None:
            # A leader's log contains every committed entry, so an entry from an earlier term that it lacks will never
            # commit.
            before[1].fail(make_not_committed_error())
        self._by_index[index] = (term, deferred_reply, with_index)

    def complete_committed(self, entries: Iterable[Entry]) -> None:
        """Complete the proposals at the indexes of these committed entries."""
        by_index = self._by_index
        if not by_index:
            return
        for entry in entries:
            proposal = by_index.pop(entry.index, None)
            if proposal is None:
                continue
            term, later, with_index = proposal
            if term != entry.term:
                later.fail(make_not_committed_error())
            else:
                later.answer(entry.index if with_index else None)

    def fail_up_to_index(self, last_index: Index) -> None:
        """Fail the proposals up to `last_index`. A snapshot has replaced those entries, so their outcome is unknown."""
        for index in [index for index in self._by_index if index <= last_index]:
            self._by_index.pop(index)[1].fail(make_outcome_unknown_error())

    def fail_as_unknown(self, *, except_term: Term | None = None) -> None:
        """Fail the pending proposals with an "outcome unknown" error. Skip the proposals from the term `except_term`,
        which are still in progress.
        """
        for index in [index for index, (term, _, _) in self._by_index.items() if term != except_term]:
            self._by_index.pop(index)[1].fail(make_outcome_unknown_error())


@define
class PendingRead:
    """A read that is waiting for its read index."""

    later: Later[int]
    asked_at: float
    """The time at which the caller made the request."""
    sent_at: float | None = None
    """The time at which the request was sent to the leader, or None if it still has to be sent."""


@define
class PendingReads:
    """The pending reads, keyed by context number."""

    _waiting: dict[int, PendingRead] = field(factory=dict)
    _next: int = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, deferred_reply: Later[int], now: float) -> int:
        """Add a read and return its context number."""
        self._next += 1
        context = self._next
        self._waiting[context] = PendingRead(deferred_reply, now)
        deferred_reply.on_cancel(lambda: self._waiting.pop(context, None))
        return context

    def answer(self, context: int, index: Index) -> None:
        read = self._waiting.pop(context, None)
        if read is not None:
            read.later.answer(index)

    def mark_sent(self, context: int, now: float) -> None:
        """Record that the read was sent to the leader."""
        self._waiting[context].sent_at = now

    def mark_unsent(self, context: int) -> None:
        """Mark the read for resending, because its leader was lost."""
        read = self._waiting.get(context)
        if read is not None:
            read.sent_at = None

    def items(self) -> Iterator[tuple[int, PendingRead]]:
        """Yield all pending reads as (context, read) pairs, oldest first."""
        yield from list(self._waiting.items())

    def fail(self, context: int, error: SwarmError) -> None:
        read = self._waiting.pop(context, None)
        if read is not None:
            read.later.fail(error)


def make_outcome_unknown_error() -> SwarmError:
    """Return the error for a proposal that may or may not have been committed when leadership was lost."""
    return SwarmError(
        ErrorCode.UNAVAILABLE,
        "leadership was lost before the change was committed; the change may still take effect: check whether it "
        "was applied before retrying",
    )


def make_not_committed_error() -> SwarmError:
    """Return the error for a proposal that was overwritten by an entry from another term."""
    return SwarmError(
        ErrorCode.UNAVAILABLE, "leadership was lost and the change was not committed; it is safe to retry the change"
    )


def make_no_leader_error() -> SwarmError:
    """Return the error for a request that timed out waiting for a leader."""
    return SwarmError(
        ErrorCode.UNAVAILABLE,
        f"no leader is known: {NO_QUORUM_TEXT}",
        {"hint": NO_LEADER_ADVICE, **ErrorCause.NO_QUORUM.details},
    )


def to_swarm_error(error: RaftError, leader_address: str) -> SwarmError:
    """Convert an error from the Raft core to the `SwarmError` that callers receive."""
    text = str(error)
    if isinstance(error, NotLeader):
        details = {"leader": leader_address} if leader_address else {}
        return SwarmError(ErrorCode.NOT_LEADER, f"this manager is not the leader: {text}", details)
    if isinstance(error, StaleTerm):
        return SwarmError(ErrorCode.NOT_LEADER, f"the request was rejected because the Raft term has changed: {text}")
    if isinstance(error, EntryTooLarge):
        return SwarmError(ErrorCode.INVALID, f"{text}; split the change")
    if isinstance(error, ChangePending | ChangeRefused | NoTransferTarget):
        return SwarmError(ErrorCode.PRECONDITION, text)
    return SwarmError(ErrorCode.UNAVAILABLE, f"{text}; try again")
