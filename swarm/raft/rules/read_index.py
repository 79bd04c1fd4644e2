"""Implements ReadIndex: linearizable reads that do not write to the log (thesis 6.4).

The leader records its commit index, uses one round of heartbeats to confirm that it was still the leader when the read
arrived, and replies with that index. All reads that arrive before the next Ready share one round. Acknowledging a round
also acknowledges all earlier rounds.
"""

from __future__ import annotations

from swarm.raft.errors import NotLeader, Overloaded
from swarm.raft.messages import NO_MEMBER, Commit, Heartbeat, HeartbeatReply, RaftId, ReadReply, ReadRequest
from swarm.raft.progress import FollowerProgress, ProgressState
from swarm.raft.ready import RaftRole, ReadState
from swarm.raft.rules import quorum
from swarm.raft.state import RaftState, ReadRound


def request_read(state: RaftState, context: int) -> None:
    """Request a read index. The result is delivered as a `ReadState`. Raises `NotLeader` if no leader is known, or
    `Overloaded`.
    """
    if state.leader == NO_MEMBER:
        raise NotLeader(NO_MEMBER)
    if _count_pending_reads(state) >= state.config.reads_max:
        raise Overloaded(f"{state.config.reads_max} reads are already waiting for the leader")
    if state.role is RaftRole.LEADER:
        state.reads_queued.append((state.id, context))
        return
    state.reads_forwarded.add(context)
    state.send(ReadRequest(state.leader, state.id, state.term, context))


def _count_pending_reads(state: RaftState) -> int:
    return (
        len(state.reads_forwarded) + len(state.reads_queued) + sum(len(waiting.reads) for waiting in state.read_rounds)
    )


def handle_read_request(state: RaftState, message: ReadRequest) -> None:
    """Queue a follower's read on the leader. If too many are pending, drop it; the follower will retry."""
    if _count_pending_reads(state) < state.config.reads_max:
        state.reads_queued.append((message.sender, message.context))


def handle_read_reply(state: RaftState, message: ReadReply) -> None:
    """Complete a follower's forwarded read with the index from the leader's reply."""
    if message.sender == state.leader and message.context in state.reads_forwarded:
        state.reads_forwarded.remove(message.context)
        state.reads.append(ReadState(message.context, message.index))


def start_read_round(state: RaftState) -> None:
    """Start one heartbeat round for all queued reads, provided that the leader has committed an entry in its term."""
    if not state.reads_queued or not state.has_committed_in_term:
        return
    state.read_round += 1
    state.read_rounds.append(ReadRound(state.read_round, state.log.commit, tuple(state.reads_queued)))
    state.reads_queued.clear()
    for raft_id in state.other_voters:
        progress = state.progress[raft_id]
        if not progress.has_inflight_appends:
            progress.heartbeat_sent_at = state.ticks
        send_heartbeat(state, raft_id)
    # A sole voter is its own quorum, so the round may already be complete.
    _release_confirmed_reads(state)


def send_heartbeat(state: RaftState, raft_id: RaftId) -> None:
    """Send a member a heartbeat with the latest read round and the commit index, capped at the member's match index."""
    progress = state.progress[raft_id]
    commit = min(progress.match, state.log.commit)
    progress.commit_sent = max(progress.commit_sent, commit)
    state.send(Heartbeat(raft_id, state.id, state.term, commit, state.read_round))


def maybe_send_commit(state: RaftState, raft_id: RaftId, progress: FollowerProgress) -> None:
    """Send the leader's commit index to a member, unless the member already knows that index."""
    if needs_commit_update(state, progress):
        progress.commit_sent = min(progress.match, state.log.commit)
        state.send(Commit(raft_id, state.id, state.term, progress.commit_sent))


def needs_commit_update(state: RaftState, progress: FollowerProgress) -> bool:
    """Return True if the member has entries that are committed, but the leader has not yet told the member so."""
    return progress.state is ProgressState.REPLICATE and min(progress.match, state.log.commit) > progress.commit_sent


def handle_read_round_ack(state: RaftState, message: HeartbeatReply) -> None:
    """Record a member's heartbeat reply for the read round `message.round`. The reply confirms that the member knew of
    no newer leader when it received the heartbeat.
    """
    progress = state.progress[message.sender]
    progress.acked_round = max(progress.acked_round, message.round)
    _release_confirmed_reads(state)


def _release_confirmed_reads(state: RaftState) -> None:
    """Complete the reads of every round that a quorum has acknowledged."""
    if not state.read_rounds:
        return
    confirmed = quorum.compute_quorum_index(
        [state.read_round if voter == state.id else state.progress[voter].acked_round for voter in state.voters]
    )
    while state.read_rounds and state.read_rounds[0].number <= confirmed:
        answered = state.read_rounds.popleft()
        for reader_id, context in answered.reads:
            if reader_id == state.id:
                state.reads.append(ReadState(context, answered.commit))
            else:
                reader = state.progress.get(reader_id)
                if reader is not None:  # The follower cannot apply the entries until it knows that they are committed.
                    reader.wanted_commit = answered.commit
                    maybe_send_commit(state, reader_id, reader)
                state.send(ReadReply(reader_id, state.id, state.term, context, answered.commit))
