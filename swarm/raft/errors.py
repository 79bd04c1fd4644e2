"""Defines the errors of the Raft core. Each carries the information that the caller needs to proceed. A rejected call
has no effect.
"""

from __future__ import annotations

from swarm.raft.messages import Index, RaftId, Term


class RaftError(Exception):
    """Base class for calls that the Raft core rejects."""


class NotLeader(RaftError):
    """This member is not the leader. `leader` is the leader's ID, or 0 if it is unknown."""

    def __init__(self, leader: RaftId) -> None:
        super().__init__(f"this member is not the leader; the leader is {leader:x}" if leader else "no leader is known")
        self.leader = leader


class StaleTerm(RaftError):
    """The caller's term is not the current term."""

    def __init__(self, requested_term: Term, current_term: Term) -> None:
        super().__init__(f"the proposal is for term {requested_term}, but the current term is {current_term}")
        self.asked = requested_term
        self.current = current_term


class Overloaded(RaftError):
    """Too many requests are pending. Retry after some have completed."""


class EntryTooLarge(RaftError):
    """The proposed data exceeds the maximum entry size."""

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(f"a proposal of {size_bytes} bytes exceeds the limit of {limit_bytes} bytes")
        self.size_bytes = size_bytes
        self.limit_bytes = limit_bytes


class TransferInProgress(RaftError):
    """A leadership transfer is in progress. Proposals are rejected until it succeeds or fails."""

    def __init__(self, target: RaftId) -> None:
        super().__init__(f"leadership is being transferred to member {target:x}")
        self.target = target


class NoTransferTarget(RaftError):
    """No member can take over leadership: the requested target is not another voter, or no other voter is responding."""


class ChangeRefused(RaftError):
    """The membership change is not currently allowed. The message gives the reason."""


class ChangePending(RaftError):
    """Another membership change is still uncommitted, or the leader has not yet committed an entry in its term."""

    def __init__(self, text: str, index: Index) -> None:
        super().__init__(text)
        self.index = index
        """The index that must be committed before the change is retried."""


class InvariantBroken(Exception):
    """A Raft invariant is violated, because of log corruption or a bug. The member must stop, and its data should be
    kept for diagnosis.
    """
