"""Decides when a member may rejoin the cluster if its disk may have lost recent writes, including votes and
acknowledged log entries.

Raft assumes that a member never forgets a promise (paper, figure 2). A member that did could help elect a leader that
lacks committed entries. It therefore stays silent until it can recover in one of two ways:

- If the other members have a leader, the node joins as a new member. Its new ID has made no promises, and it receives
  the full state from the leader.
- If there is no leader, every member must be reachable. A committed entry is stored on a majority of disks, so if
  fewer than a majority have lost entries, at least one complete copy remains. The most up-to-date log then contains
  every committed entry, and it is safe to vote for candidates whose log is at least as up to date.

A single manager is the second case with no other members to query. It can recover from the possible loss of its last
write, but not from a definite loss.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import frozen

from swarm.raft.messages import Index, RaftId, Term


@frozen
class MemberLogReport:
    """One member's report on its log."""

    raft_id: RaftId
    term: Term
    last_term: Term
    last_index: Index
    voters: frozenset[RaftId]
    """The IDs of the voters, according to this member's own view of the membership."""
    has_lost: bool = False
    """True if acknowledged entries are known to be missing."""


@frozen
class RecoveryConditions:
    """The conditions under which a recovering member may participate again."""

    term: Term
    """The highest term known to any member."""
    last_term: Term
    last_index: Index
    """The last index of the most up-to-date log among all members. Any future leader's log must be at least as up to
    date as that log.
    """


@frozen
class RecoveryBlocked:
    """The reason why a recovering member cannot take part in the cluster yet. The caller should retry later."""

    missing: frozenset[RaftId]
    """The members that did not respond."""
    lossy: int
    """The number of members that are known to have lost entries. This is 0 unless those members form a majority."""


def evaluate_recovery(
    local_log: MemberLogReport, peer_logs: Iterable[MemberLogReport]
) -> RecoveryConditions | RecoveryBlocked:
    """Decide whether a recovering member may participate again while the cluster has no leader. Return the conditions
    under which it may participate, or the reason why it must keep waiting.
    """
    logs = {log.raft_id: log for log in (*peer_logs, local_log)}
    newest = max(logs.values(), key=lambda log: (log.last_term, log.last_index))
    missing = newest.voters - logs.keys()
    lossy = sum(logs[voter].has_lost for voter in newest.voters & logs.keys())
    majority = len(newest.voters) // 2 + 1
    if missing or lossy >= majority:
        return RecoveryBlocked(missing, lossy if lossy >= majority else 0)
    return RecoveryConditions(max(log.term for log in logs.values()), newest.last_term, newest.last_index)
