"""Requests that wait for a Raft member: proposals until they are passed to the store, reads until their index arrives.

The entry at a proposal's index shows its outcome. If it has the proposal's term, the proposal was committed; if it has
another term, the proposal never will be. Each request is answered once, and no later than a bounded time after
leadership was lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from attrs import define, field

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
class WaitingProposals:
    """Waiting proposals, by the index at which they were appended.

    `Any`: proposals are answered with their index, membership changes with None.
    """

    _by_index: dict[Index, tuple[Term, Later[Any], bool]] = field(factory=dict)

    def __len__(self) -> int:
        return len(self._by_index)

    def add(self, index: Index, term: Term, later: Later[Any], *, with_index: bool = True) -> None:
        """Answer `later` once the entry at `index` is committed and has been passed to the store: with that index, or with
        nothing for a membership change."""
        before = self._by_index.get(index)
        if before is not None:
            # A leader's log holds everything that was committed. An entry of an earlier term that it lacks never will
            # be.
            before[1].fail(never_committed())
        self._by_index[index] = (term, later, with_index)

    def settle(self, entries: Iterable[Entry]) -> None:
        """Answer the proposals at these committed entries."""
        by_index = self._by_index
        if not by_index:
            return
        for entry in entries:
            found = by_index.pop(entry.index, None)
            if found is None:
                continue
            term, later, with_index = found
            if term != entry.term:
                later.fail(never_committed())
            else:
                later.answer(entry.index if with_index else None)

    def passed(self, through: Index) -> None:
        """Fail the proposals up to this index: a snapshot replaced the entries, so their outcome is unknown."""
        for index in [index for index in self._by_index if index <= through]:
            self._by_index.pop(index)[1].fail(outcome_unknown())

    def give_up(self, *, but: Term | None = None) -> None:
        """Fail the proposals whose outcome is unknown, except those of the term `but`, which are still under way."""
        for index in [index for index, (term, _, _) in self._by_index.items() if term != but]:
            self._by_index.pop(index)[1].fail(outcome_unknown())


@define
class Read:
    """A read that waits for its index."""

    later: Later[int]
    asked_at: float
    """When the caller asked."""
    sent_at: float | None = None
    """When the leader was asked; None while there is none to ask."""


@define
class WaitingReads:
    """Waiting reads, by context number."""

    _waiting: dict[int, Read] = field(factory=dict)
    _next: int = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, later: Later[int], now: float) -> int:
        """Add a read and return its context number."""
        self._next += 1
        context = self._next
        self._waiting[context] = Read(later, now)
        later.on_cancel(lambda: self._waiting.pop(context, None))
        return context

    def answer(self, context: int, index: Index) -> None:
        read = self._waiting.pop(context, None)
        if read is not None:
            read.later.answer(index)

    def sent(self, context: int, now: float) -> None:
        """Note that the leader was asked."""
        self._waiting[context].sent_at = now

    def unsent(self, context: int) -> None:
        """Note that the leader was lost, so that the read is sent again."""
        read = self._waiting.get(context)
        if read is not None:
            read.sent_at = None

    def items(self) -> Iterator[tuple[int, Read]]:
        """All waiting reads, oldest first."""
        yield from list(self._waiting.items())

    def fail(self, context: int, error: SwarmError) -> None:
        read = self._waiting.pop(context, None)
        if read is not None:
            read.later.fail(error)


def outcome_unknown() -> SwarmError:
    """Leadership was lost, and it is unknown whether the proposal was committed."""
    return SwarmError(
        ErrorCode.UNAVAILABLE,
        "leadership was lost before the change was committed; it may still take effect: check before repeating it",
    )


def never_committed() -> SwarmError:
    """Another term's entry took the proposal's place."""
    return SwarmError(
        ErrorCode.UNAVAILABLE, "leadership was lost and the change was not committed; repeating it is safe"
    )


def no_leader() -> SwarmError:
    """There has been no leader for some time."""
    return SwarmError(
        ErrorCode.UNAVAILABLE,
        "no leader is known: too few managers reach each other; `swarm status` on each shows which ones are missing",
    )


def refusal(error: RaftError, leader_address: str) -> SwarmError:
    """The core's error in the form that callers get."""
    text = str(error)
    if isinstance(error, NotLeader):
        details = {"leader": leader_address} if leader_address else {}
        return SwarmError(ErrorCode.NOT_LEADER, f"this manager does not lead: {text}", details)
    if isinstance(error, StaleTerm):
        return SwarmError(ErrorCode.NOT_LEADER, f"refused, another term has begun: {text}")
    if isinstance(error, EntryTooLarge):
        return SwarmError(ErrorCode.INVALID, f"{text}; split the change")
    if isinstance(error, ChangePending | ChangeRefused | NoTransferTarget):
        return SwarmError(ErrorCode.PRECONDITION, text)
    return SwarmError(ErrorCode.UNAVAILABLE, f"{text}; try again")
