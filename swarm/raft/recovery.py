"""Rules for a member whose disk may have lost the end of its log, and with it votes and acknowledgements.

Raft assumes that a member never forgets what it promised (paper, figure 2). One that did could help to elect a leader
that lacks committed entries. So it stays silent, and there are two ways back:

- The others have a leader: the node joins them as a new member, whose ID has promised nothing, and gets everything from
  them.
- They have none, and every member can be asked. A committed entry is on a majority of the disks, so with fewer than a
  majority of lossy members at least one complete copy is left. Then the newest of all logs has every committed entry,
  and a member that votes only for candidates with a log as new as that one is safe.

A single manager is the second case without others to ask. A last write that may have been lost does not stop it; a
certain loss does.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import frozen

from swarm.raft.messages import Index, RaftId, Term


@frozen
class MemberLog:
    """One member's report on its log."""

    raft_id: RaftId
    term: Term
    last_term: Term
    last_index: Index
    voters: frozenset[RaftId]
    """The voters that this member knows."""
    has_lost: bool = False
    """Whether acknowledged entries are certainly missing."""


@frozen
class Return:
    """The conditions under which a recovering member takes part again."""

    term: Term
    """The newest term that any member knows."""
    last_term: Term
    last_index: Index
    """The end of the newest log. No leader may have less."""


@frozen
class ReturnBlocked:
    """Why a recovering member has to stay silent for now. The caller tries again."""

    missing: frozenset[RaftId]
    """Members that do not answer."""
    lossy: int
    """Members that have certainly lost entries, when those are too many; else 0."""


def way_back(own: MemberLog, others: Iterable[MemberLog]) -> Return | ReturnBlocked:
    """Whether a recovering member may take part again while the members have no leader."""
    logs = {log.raft_id: log for log in (*others, own)}
    newest = max(logs.values(), key=lambda log: (log.last_term, log.last_index))
    missing = newest.voters - logs.keys()
    lossy = sum(logs[voter].has_lost for voter in newest.voters & logs.keys())
    majority = len(newest.voters) // 2 + 1
    if missing or lossy >= majority:
        return ReturnBlocked(missing, lossy if lossy >= majority else 0)
    return Return(max(log.term for log in logs.values()), newest.last_term, newest.last_index)
