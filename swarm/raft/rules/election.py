"""Implements leader election with pre-vote (paper 5.2, 5.4.1; thesis 4.2.3, 9.6).

A member first asks whether it could win, without incrementing its term, and campaigns only if it could. A member that
has recently heard from its leader ignores vote requests, unless they are part of a leadership transfer.
"""

from __future__ import annotations

from swarm.raft.messages import (
    NO_MEMBER,
    EntryKind,
    HardState,
    PreVote,
    PreVoteReply,
    RaftId,
    TimeoutNow,
    Vote,
    VoteReply,
)
from swarm.raft.ready import RaftRole
from swarm.raft.rules import quorum
from swarm.raft.state import RaftState

STARTUP_GUARD_ATTEMPTS = 3
"""The number of pre-vote attempts during which a newly started member keeps waiting for voters that do not respond.
These attempts take about one second in total.
"""
STARTUP_GUARD_TIMEOUTS = 5
"""The maximum duration, in election timeouts, of the startup guard: the period in which a single rejection makes a
newly started member lose a pre-vote. The period is limited because the voter that rejects this member may itself be
unable to become leader.
"""


def tick_election_timer(state: RaftState) -> None:
    """Advance the election timer of a follower or candidate, and campaign when it expires."""
    state.elapsed += 1
    if state.elapsed >= state.timeout:
        start_pre_vote(state)


def hint_leader_lost(state: RaftState, leader: RaftId) -> None:
    """Campaign immediately because the link to the leader was lost. If the leader is in fact alive, no harm is done,
    because the campaign starts with a pre-vote.
    """
    if state.role is not RaftRole.FOLLOWER or leader == NO_MEMBER or state.leader != leader:
        return
    state.forget_leader()
    start_pre_vote(state)


def start_pre_vote(state: RaftState) -> None:
    """Start a pre-vote: ask the other voters whether this member could win an election."""
    state.elapsed = 0
    if not (state.can_campaign and state.is_vote_durable):
        # Forget the leader, or this member would keep ignoring vote requests from those that can campaign.
        state.forget_leader()
        state.reset_election_timeout()
        return
    state.attempts += 1
    state.reset_election_timeout()
    state.role = RaftRole.PRE_CANDIDATE
    state.forget_leader()
    state.votes = {state.id: True}
    for raft_id in state.other_voters:
        _send_pre_vote(state, raft_id)
    # A sole voter wins the pre-vote with its own vote.
    if quorum.tally_votes(state.voters, state.votes) is quorum.VoteResult.WON:
        campaign(state)


def _send_pre_vote(state: RaftState, voter: RaftId) -> None:
    state.send(PreVote(voter, state.id, state.term + 1, state.log.last_index, state.log.last_term))


def campaign(state: RaftState, *, transfer: bool = False) -> None:
    """Increment the term and request votes. This member's own vote counts only once it is durable."""
    state.role = RaftRole.CANDIDATE
    state.forget_leader()
    state.term += 1
    state.vote = state.id
    state.ack = None
    state.votes = {}
    state.elapsed = 0
    state.reset_election_timeout()
    log = state.log
    for raft_id in state.other_voters:
        # Wait until the term and log are durable, so that a candidate never gets votes for state that it then loses.
        state.send_after_persist(Vote(raft_id, state.id, state.term, log.last_index, log.last_term, transfer))


def on_persisted(state: RaftState, durable_state: HardState | None) -> None:
    """Count this member's own vote once it is durable."""
    if durable_state is None:
        return
    state.durable_vote = (durable_state.term, durable_state.vote)
    if state.role is RaftRole.CANDIDATE and state.is_vote_durable and state.vote == state.id:
        _record_vote(state, state.id, granted=True)


def _record_vote(state: RaftState, voter: RaftId, *, granted: bool) -> None:
    state.votes.setdefault(voter, granted)
    result = quorum.tally_votes(state.voters, state.votes)
    if state.role is RaftRole.PRE_CANDIDATE and state.in_startup_guard:
        result = _apply_startup_guard(state, result)
    if result is quorum.VoteResult.LOST:
        state.become_follower(state.term, NO_MEMBER)
    elif result is quorum.VoteResult.WON and state.role is RaftRole.PRE_CANDIDATE:
        campaign(state)
    elif result is quorum.VoteResult.WON:
        _win_election(state)


def _apply_startup_guard(state: RaftState, result: quorum.VoteResult) -> quorum.VoteResult:
    """Apply stricter rules to the pre-vote result of a member that has just started.

    The member loses the pre-vote if even one voter rejects it, because that voter's log is newer and may hold the last
    copy of a committed entry. During the first few attempts, the member also waits for voters that have not responded.
    """
    if not all(state.votes.values()):
        state.attempts = 0  # Back off for a full election timeout, so that another member can win.
        return quorum.VoteResult.LOST
    has_all = state.votes.keys() >= state.voters
    return result if has_all or state.attempts > STARTUP_GUARD_ATTEMPTS else quorum.VoteResult.PENDING


def _win_election(state: RaftState) -> None:
    """Become leader and append a no-op entry, which commits the entries from earlier terms (paper 5.4.2, thesis 6.4)."""
    granted = {voter for voter, yes in state.votes.items() if yes}
    state.become_leader()
    state.sync_follower_progress()
    for raft_id, progress in state.progress.items():
        progress.active = raft_id in granted
    state.append(EntryKind.EMPTY, [b""])


def has_live_leader(state: RaftState) -> bool:
    """Return True if this member has heard from its leader within the election timeout. The member then ignores vote
    requests from candidates (thesis 4.2.3).
    """
    return state.leader != NO_MEMBER and state.elapsed < state.config.election_ticks


def on_pre_vote(state: RaftState, message: PreVote) -> None:
    """Reply whether this member would vote for the candidate. While the leader is alive, do not reply at all.

    - A member whose last vote is not yet durable rejects the request. Otherwise candidates would keep requesting votes
      from members whose disks are full.
    - If two members start a pre-vote at the same time, the one with the lower ID withdraws. Otherwise both would
      campaign and split the vote.
    - If the candidate's log is too old to win, this member resends its own pre-vote to it. The candidate ignored the
      earlier one if it was still hearing from the leader at the time.
    """
    if has_live_leader(state):
        return
    can_vote = message.term > state.term or state.vote == message.sender or state.vote == NO_MEMBER
    up_to_date = state.can_vote_for(message.last_index, message.last_term)
    granted = can_vote and state.is_vote_durable and up_to_date
    term = message.term if granted else state.term
    state.send(PreVoteReply(message.sender, state.id, term, granted))
    if granted and state.role is RaftRole.PRE_CANDIDATE and message.sender > state.id:
        state.become_follower(state.term, NO_MEMBER)
    elif state.role is RaftRole.PRE_CANDIDATE and not up_to_date:
        _send_pre_vote(state, message.sender)


def on_pre_vote_reply(state: RaftState, message: PreVoteReply) -> None:
    """Count a reply to this member's pre-vote."""
    # A grant for any other term belongs to an earlier pre-vote.
    if message.granted and message.term != state.term + 1:
        return
    _record_vote(state, message.sender, granted=message.granted)


def on_vote(state: RaftState, message: Vote) -> None:
    """Handle a vote request. Grant at most one vote per term, and only if the candidate's log is at least as up to date
    (paper 5.2, 5.4.1). The reply is sent once the vote is durable.
    """
    can_vote = state.vote == message.sender or (state.vote == NO_MEMBER and state.leader == NO_MEMBER)
    granted = can_vote and state.can_vote_for(message.last_index, message.last_term)
    if granted:
        state.vote = message.sender
        state.elapsed = 0
    state.send_after_persist(VoteReply(message.sender, state.id, state.term, granted))


def on_vote_reply(state: RaftState, message: VoteReply) -> None:
    """Count a reply to this member's vote request."""
    _record_vote(state, message.sender, granted=message.granted)


def on_timeout_now(state: RaftState, message: TimeoutNow) -> None:
    """Accept a leadership transfer by campaigning immediately, without a pre-vote (thesis 3.10)."""
    if message.sender == state.leader and state.can_campaign:
        campaign(state, transfer=True)
