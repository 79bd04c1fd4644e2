"""Builds the log entries that bootstrap a new cluster or force a new cluster from a single surviving member. Pure.

The caller persists the entries.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve, frozen

from swarm.raft.codec import decode_membership, encode_membership
from swarm.raft.config import REMOVED_MEMBER_IDS_MAX
from swarm.raft.messages import Entry, EntryKind, HardState, Member, RaftMembership, SnapshotMeta


def bootstrap_cluster(members: Sequence[Member]) -> tuple[HardState, list[Entry]]:
    """Return the initial hard state and log for every member of a new cluster. The log holds one committed membership
    entry.
    """
    membership = RaftMembership(tuple(sorted(members, key=lambda member: member.raft_id)))
    first = Entry(1, 1, EntryKind.MEMBERSHIP, encode_membership(membership))
    return HardState(term=1, commit=1), [first]


@frozen
class ForcedCluster:
    """The hard state and log entry that make a survivor the only member of its cluster."""

    hard_state: HardState
    entry: Entry
    """The new membership entry, to be appended after the last entry. It is already committed."""
    lost: tuple[Member, ...]
    """The members that are removed. Entries that only they hold are lost."""


def force_new_cluster(
    hard_state: HardState, snapshot: SnapshotMeta, entries: Sequence[Entry], survivor: Member
) -> ForcedCluster:
    """Make `survivor` the only member after quorum was permanently lost. The other members must never come back.

    Every entry in the survivor's log is kept and becomes committed, including the uncommitted tail. The lost majority
    may have committed those entries before the survivor learned of it.
    """
    membership = snapshot.membership
    for entry in entries:
        if entry.kind == EntryKind.MEMBERSHIP and entry.index > snapshot.index:
            membership = decode_membership(entry.data)
    lost = tuple(member for member in membership.members if member.raft_id != survivor.raft_id)
    removed = (*membership.removed, *(member.raft_id for member in lost))[-REMOVED_MEMBER_IDS_MAX:]
    alone = RaftMembership((evolve(survivor, learner=False),), removed)
    last_index = max(snapshot.index, entries[-1].index if entries else 0)
    term = max(hard_state.term, entries[-1].term if entries else 0, snapshot.term) + 1
    entry = Entry(last_index + 1, term, EntryKind.MEMBERSHIP, encode_membership(alone))
    return ForcedCluster(HardState(term, survivor.raft_id, entry.index), entry, lost)
