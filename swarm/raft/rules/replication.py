"""Replicates entries to the followers and advances the commit index (paper 5.3, 5.4.2).

A proposal does not send anything by itself. `send_pending_appends` runs once per Ready and sends each member as many
new entries as its window allows, so proposals, appends and acknowledgments are all batched. The commit index is
piggybacked on the next append or heartbeat, so a single write costs each follower one message instead of two. An
acknowledged append proves as much as a heartbeat, so that heartbeat is skipped.
"""

from __future__ import annotations

from swarm.raft.messages import (
    NO_MEMBER,
    Append,
    AppendReply,
    Commit,
    Heartbeat,
    HeartbeatReply,
    RaftId,
)
from swarm.raft.progress import FollowerProgress, ProgressState
from swarm.raft.ready import RaftRole
from swarm.raft.rules import membership, quorum, read_index, snapshot, transfer
from swarm.raft.state import RaftState


# --- leader --------------------------------------------------------------------------------------------------------
def send_pending_appends(state: RaftState) -> None:
    """Send each member the entries that it is missing, up to its in-flight limit."""
    last, own_id = state.log.last_index, state.id
    for raft_id, progress in state.progress.items():
        if raft_id == own_id or progress.state is ProgressState.SNAPSHOT:
            continue
        if progress.next <= last or progress.state is ProgressState.PROBE:
            _send_appends(state, raft_id, progress)


def _send_appends(state: RaftState, raft_id: RaftId, progress: FollowerProgress) -> None:
    config = state.config
    while progress.next <= state.log.last_index or progress.needs_probe:
        if progress.probing or len(progress.inflight) >= config.inflight_appends_max:
            return
        if progress.inflight_bytes >= config.inflight_bytes_max:
            return
        if not _send_append(state, raft_id, progress):
            return


def _send_append(state: RaftState, raft_id: RaftId, progress: FollowerProgress) -> bool:
    """Send one append starting at `progress.next`. Return False if those entries are compacted and a snapshot is needed."""
    log, config = state.log, state.config
    prev_index = progress.next - 1
    prev_term = log.term_at(prev_index)
    if prev_term is None:
        snapshot.maybe_send_snapshot(state, raft_id, progress)
        return False
    entries = log.slice(progress.next, log.last_index, config.append_bytes_max, config.append_entries_max)
    last = prev_index + len(entries)
    if not progress.has_inflight_appends:
        progress.heartbeat_sent_at = progress.progressed_at = state.ticks
    progress.record_sent(last, sum([len(entry.data) for entry in entries]))
    progress.commit_sent = max(progress.commit_sent, min(last, log.commit))
    state.send(Append(raft_id, state.id, state.term, prev_index, prev_term, log.commit, entries))
    return True


def tick_leader_timers(state: RaftState) -> None:
    """Advance the leader's timers: send heartbeats that are due, and step down if a quorum is not active (CheckQuorum,
    thesis 6.2).
    """
    heartbeat_ticks = state.config.heartbeat_ticks
    latest = state.ticks - heartbeat_ticks
    if any(progress.heartbeat_sent_at <= latest for raft_id, progress in state.progress.items() if raft_id != state.id):
        # Also send heartbeats that are nearly due, so that each member does not wake the leader separately.
        latest += heartbeat_ticks // 2
    for raft_id, progress in state.progress.items():
        if raft_id == state.id:
            continue
        if progress.heartbeat_sent_at <= latest:
            progress.heartbeat_sent_at = state.ticks
            read_index.send_heartbeat(state, raft_id)
        elif _is_commit_urgent(state, progress):
            read_index.maybe_send_commit(state, raft_id, progress)
    state.elapsed += 1
    if state.elapsed < state.config.election_ticks:
        return
    state.elapsed = 0
    if not quorum.has_active_majority(state.voters, lambda voter: voter == state.id or state.progress[voter].active):
        state.become_follower(state.term, NO_MEMBER)
        return
    for raft_id, progress in state.progress.items():
        if not progress.active and raft_id != state.id and progress.state is not ProgressState.PROBE:
            progress.become_probe()
        progress.was_active, progress.active = progress.active, False


def _is_commit_urgent(state: RaftState, progress: FollowerProgress) -> bool:
    """Return True if the leader should send the member the commit index immediately. This is the case when a read on
    that member, or proposals from a previous leader's term, are waiting for the commit index.
    """
    required_commit = max(state.first_own, progress.wanted_commit)
    return progress.commit_sent < required_commit and read_index.needs_commit_update(state, progress)


def compute_ticks_until_due(state: RaftState) -> int:
    """Return the number of ticks until the leader's next heartbeat or timeout, or 1 if a member urgently needs the
    commit index.
    """
    config = state.config
    due = config.election_ticks
    if state.transfer_target:
        due = min(due, config.election_ticks - state.transfer_elapsed)
    for raft_id, progress in state.progress.items():
        if raft_id == state.id:
            continue
        if _is_commit_urgent(state, progress):
            return 1
        due = min(due, progress.heartbeat_sent_at + config.heartbeat_ticks - state.ticks)
        # For an active member, the quorum check changes nothing and can wait for the next heartbeat.
        if not progress.active:
            due = min(due, config.election_ticks - state.elapsed)
        if progress.transfer is not None:
            due = min(due, config.election_ticks - progress.transfer.idle_ticks)
    return due


def on_append_reply(state: RaftState, message: AppendReply) -> None:
    """Handle a follower's acknowledgment of an append, or its rejection with a hint of where the logs may match."""
    raft_id = message.sender
    progress = state.progress[raft_id]
    progress.active = True
    if message.rejected:
        agreeing, _ = state.log.find_conflict_by_term(message.hint_index, message.hint_term)
        progress.record_rejection(message.index, agreeing + 1)
        return
    if message.index > state.log.last_index or not progress.record_ack(message.index):
        return
    progress.progressed_at = state.ticks
    if progress.state is ProgressState.PROBE or _is_snapshot_unneeded(state, progress):
        progress.become_replicate()
    advance_commit(state)
    # The commit may have completed this leader's own removal.
    if state.role is not RaftRole.LEADER:
        return
    if state.transfer_target == raft_id and raft_id in state.progress:
        transfer.maybe_send_timeout_now(state, raft_id)
    if raft_id in state.progress and raft_id not in state.log.voters:
        membership.maybe_promote_learner(state, raft_id, progress)


def _is_snapshot_unneeded(state: RaftState, progress: FollowerProgress) -> bool:
    return progress.state is ProgressState.SNAPSHOT and progress.match >= state.log.base_index


def advance_commit(state: RaftState) -> None:
    """Commit the highest entry that is durable on a majority of voters, if it is from the current term (paper 5.4.2)."""
    log, progress = state.log, state.progress
    if log.commit == log.last_index:
        return
    reached = quorum.compute_quorum_index([progress[voter].match for voter in log.voters])
    if reached > log.commit and log.term_at(reached) == state.term:
        membership.advance_commit_index(state, reached)


def on_persisted(state: RaftState) -> None:
    """Advance the leader's own match index to its durable index, and commit if possible."""
    own_progress = state.progress.get(state.id)
    if own_progress is not None and state.log.persisted > own_progress.match:
        own_progress.match = state.log.persisted
        own_progress.next = own_progress.match + 1
    advance_commit(state)


def on_heartbeat_reply(state: RaftState, message: HeartbeatReply) -> None:
    """Mark a follower as active. If its in-flight appends have made no progress for a heartbeat interval, assume that
    they were lost and probe again.
    """
    raft_id = message.sender
    progress = state.progress[raft_id]
    progress.active = True
    progress.probing = False
    progress.differs_at = message.differs_at
    if message.differs_at and progress.transfer is not None:
        progress.become_probe()
    # The follower's disk lost entries that it had acknowledged.
    if 0 <= message.last_index < progress.match:
        progress.record_lost_entries(message.last_index)
    if progress.inflight and state.ticks - progress.progressed_at >= state.config.heartbeat_ticks:
        progress.become_probe()
    membership.maybe_promote_learner(state, raft_id, progress)
    read_index.handle_read_round_ack(state, message)


# --- follower ------------------------------------------------------------------------------------------------------
def on_append(state: RaftState, message: Append) -> None:
    """Append the leader's entries if they pass the consistency check. The entries are acknowledged once they are durable.

    If the leader lacks entries that are committed on this member, the leader was elected by members that had lost those
    entries. In that case no entries are replaced, because this log may hold the last copy. This member reports the
    conflict to the leader in its heartbeat replies.
    """
    state.follow_leader(message.sender)
    log = state.log
    if message.prev_index < log.commit:
        # The append overlaps committed entries, which must never change. Only check it for a conflict.
        state.differs_at = log.find_committed_conflict(message.prev_index, message.prev_term, message.entries)
        if not state.differs_at:
            _queue_ack(state, log.commit)
    elif log.matches(message.prev_index, message.prev_term):
        state.differs_at = 0
        last = log.append_from_leader(message.prev_index, message.entries)
        membership.advance_commit_index(state, min(message.commit, last))
        _queue_ack(state, last)
    else:
        # The consistency check failed. Reject the append, with a hint of where to retry.
        hint_index, hint_term = log.find_conflict_by_term(message.prev_index, message.prev_term)
        state.send(AppendReply(message.sender, state.id, state.term, message.prev_index, True, hint_index, hint_term))


def _queue_ack(state: RaftState, index: int) -> None:
    state.ack = max(index, state.ack or 0)


def on_heartbeat(state: RaftState, message: Heartbeat) -> None:
    """Reset the election timer, advance the commit index, and reply to the heartbeat."""
    if not _accept_commit_index(state, message):
        return
    reply = HeartbeatReply(message.sender, state.id, state.term, message.round, state.log.last_index, state.differs_at)
    state.send(reply)


def on_commit(state: RaftState, message: Commit) -> None:
    """Advance the commit index to the value sent by the leader."""
    _accept_commit_index(state, message)


def _accept_commit_index(state: RaftState, message: Heartbeat | Commit) -> bool:
    """Advance the commit index to the leader's value. Return False if this member had to enter recovery instead.

    The leader never sends a commit index beyond what this member has acknowledged. If the log ends before it, the disk
    was rolled back and may have lost votes too, so the member stops participating.
    """
    state.follow_leader(message.sender)
    if message.commit > state.log.last_index:
        state.enter_recovery(message.commit)
        return False
    membership.advance_commit_index(state, message.commit)
    return True
