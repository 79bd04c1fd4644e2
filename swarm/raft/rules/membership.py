"""Implements single-server membership changes, which take effect as soon as they are appended to the log (thesis 4.1).

Each membership entry holds the complete membership, so restarts, snapshots and log truncation need no special handling.
A leader may change the membership only after it has committed an entry in its own term (Ongaro's 2015 correction) and
the previous change has been committed.
"""

from __future__ import annotations

from attrs import evolve

from swarm.raft.codec import encode_membership
from swarm.raft.config import REMOVED_MEMBER_IDS_MAX
from swarm.raft.errors import ChangePending, ChangeRefused, NotLeader, TransferInProgress
from swarm.raft.messages import (
    NO_MEMBER,
    AddLearner,
    Commit,
    EntryKind,
    Index,
    Member,
    MembershipChange,
    Promote,
    RaftId,
    RaftMembership,
    Removed,
    TimeoutNow,
    UpdateAddress,
)
from swarm.raft.progress import FollowerProgress
from swarm.raft.ready import RaftRole
from swarm.raft.rules import election
from swarm.raft.state import RaftState


def propose_change(state: RaftState, change: MembershipChange) -> Index:
    """Append an entry with the changed membership and return its index. Raises `NotLeader`, `TransferInProgress`,
    `ChangePending` or `ChangeRefused`.
    """
    if state.role is not RaftRole.LEADER:
        raise NotLeader(state.leader)
    if state.transfer_target:
        raise TransferInProgress(state.transfer_target)
    log = state.log
    if not state.has_committed_in_term:
        raise ChangePending("the leader has not committed an entry in its own term yet", log.last_index)
    if log.membership_index > log.commit:
        raise ChangePending("another membership change is not committed yet", log.membership_index)
    changed = apply_change(log.membership, change)
    state.append(EntryKind.MEMBERSHIP, [encode_membership(changed)])
    return log.last_index


def apply_change(membership: RaftMembership, change: MembershipChange) -> RaftMembership:
    """Return the membership that results from one change. Raise `ChangeRefused` if the change is invalid."""
    members = {member.raft_id: member for member in membership.members}
    if isinstance(change, AddLearner):
        _check_new_member(membership, change.member)
        members[change.member.raft_id] = evolve(change.member, learner=True)
        return _build_membership(members, membership.removed)
    existing = members.get(change.raft_id)
    if existing is None:
        raise ChangeRefused(f"Raft ID {change.raft_id:x} is not a member")
    if isinstance(change, Promote):
        if not existing.learner:
            raise ChangeRefused(f"member {change.raft_id:x} is already a voter")
        members[change.raft_id] = evolve(existing, learner=False)
        return _build_membership(members, membership.removed)
    if isinstance(change, UpdateAddress):
        members[change.raft_id] = evolve(existing, address=change.address)
        return _build_membership(members, membership.removed)
    if membership.voters == {change.raft_id}:
        raise ChangeRefused(f"cannot remove member {change.raft_id:x}: it is the only voter")
    del members[change.raft_id]
    return _build_membership(members, (*membership.removed, change.raft_id)[-REMOVED_MEMBER_IDS_MAX:])


def _check_new_member(membership: RaftMembership, member: Member) -> None:
    if member.raft_id == NO_MEMBER:
        raise ChangeRefused("0 is not a valid Raft ID")
    if member.raft_id in membership.removed:
        raise ChangeRefused(f"member {member.raft_id:x} was removed; a member that rejoins needs a new Raft ID")
    if membership.find(member.raft_id) is not None:
        raise ChangeRefused(f"Raft ID {member.raft_id:x} is already a member")


def _build_membership(members: dict[RaftId, Member], removed: tuple[RaftId, ...]) -> RaftMembership:
    return RaftMembership(tuple(members[raft_id] for raft_id in sorted(members)), removed)


def maybe_promote_learner(state: RaftState, raft_id: RaftId, progress: FollowerProgress) -> None:
    """Promote a learner to voter if it completed a catch-up round within one election timeout (thesis 4.2.1). Leader only.

    Each round replicates the entries that were in the log when it started. A short round shows that the new voter would
    not hold up commits for long. If another change is pending, the promotion is retried on a later acknowledgment.
    """
    member = state.log.membership.find(raft_id)
    if member is None or not member.learner or progress.match < progress.round_target:
        return
    # The round took too long, so start another one.
    if state.ticks - progress.round_started > state.config.election_ticks:
        progress.round_target, progress.round_started = state.log.last_index, state.ticks
        return
    try:
        propose_change(state, Promote(raft_id))
    except (ChangePending, TransferInProgress):
        progress.round_started = state.ticks


def advance_commit_index(state: RaftState, index: Index) -> None:
    """Advance the commit index to `index`. If a membership change becomes committed as a result, finalize that change."""
    log = state.log
    before = log.commit
    if index <= before:
        return
    log.commit = index
    # A partially received snapshot is obsolete once the commit index has reached it.
    if state.incoming is not None and state.incoming.meta.index <= index:
        state.incoming = None
    if state.role is RaftRole.LEADER:
        state.uncommitted_bytes -= sum([len(entry.data) for entry in log.slice(before + 1, index, 1 << 62, 1 << 62)])
    if log.membership_index <= before:
        return
    old, new = log.membership_at(before), log.membership_at(index)
    if new is old:
        return
    if state.role is RaftRole.LEADER:
        _notify_removed_members(state, old, new)
    if state.id in new.removed:
        _handle_own_removal(state)


def _notify_removed_members(state: RaftState, old: RaftMembership, new: RaftMembership) -> None:
    """Notify newly removed members, which no longer receive entries from the leader."""
    for raft_id in new.removed:
        if raft_id not in old.removed and raft_id != state.id:
            state.send(Removed(raft_id, state.id, state.term))


def _handle_own_removal(state: RaftState) -> None:
    """Stop participating, because this member's own removal has been committed. A leader continues to lead until its
    removal is committed (thesis 4.2.2), and then picks a successor.
    """
    if state.role is RaftRole.LEADER:
        successor = max(
            state.active_other_voters, key=lambda raft_id: (state.progress[raft_id].match, -raft_id), default=NO_MEMBER
        )
        for raft_id, progress in sorted(state.progress.items()):
            if raft_id == successor:
                # Do not send the successor the commit index, or it would reject messages from this removed member.
                state.send(TimeoutNow(successor, state.id, state.term))
            else:
                state.send(Commit(raft_id, state.id, state.term, min(progress.match, state.log.commit)))
    mark_self_removed(state)


def mark_self_removed(state: RaftState) -> None:
    """Mark this member as removed. It no longer votes or campaigns."""
    state.removed = True
    state.become_follower(state.term, NO_MEMBER)


def on_removed(state: RaftState, message: Removed) -> None:
    """Handle another member's notice that this member's removal is committed.

    While the leader is alive, only a notice from the leader is trusted. The reason is that a member that was forced
    into a new single-member cluster considers all other members removed. Its notices must not stop a majority that is
    still running without it.
    """
    if message.sender == state.leader or not election.has_live_leader(state):
        mark_self_removed(state)
