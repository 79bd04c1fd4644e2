"""Tests for terms and elections, one per relevant statement in the sources. `tests/raft/world.py` explains the section
numbers in the test names.
"""

from __future__ import annotations

import pytest

from swarm.raft.errors import InvariantBroken
from swarm.raft.messages import AppendReply, Commit, Heartbeat, PreVote, PreVoteReply, Vote, VoteReply
from swarm.raft.ready import RaftRole
from tests.raft.world import CONFIG, Lab, append, entry, select_messages, vote


# --- paper 5.1: terms ------------------------------------------------------------------------------------------------
def test_5_1_member_adopts_a_higher_term() -> None:
    lab = Lab()
    lab.step(append(2, 7, 1, 1))
    assert (lab.term, lab.role, lab.raft.leader) == (7, RaftRole.FOLLOWER, 2)


@pytest.mark.parametrize("reach", ["candidate", "leader"])
def test_5_1_candidate_or_leader_with_a_stale_term_becomes_a_follower(reach: str) -> None:
    lab = Lab()
    lab.become_candidate() if reach == "candidate" else lab.become_leader()
    lab.step(append(3, 9, 1, 1))
    assert (lab.term, lab.role, lab.raft.leader) == (9, RaftRole.FOLLOWER, 3)


def test_5_1_a_request_with_a_stale_term_is_rejected() -> None:
    lab = Lab(term=5)
    assert lab.step(vote(2, 4)) == [VoteReply(2, 1, 5, False)]
    assert lab.step(PreVote(1, 2, 4, 1, 1)) == [PreVoteReply(2, 1, 5, False)]
    reply = select_messages(lab.step(append(2, 4, 1, 1, entry(2, 4))), AppendReply)[0]
    assert reply.term == 5 and reply.rejected
    assert lab.raft.last_index == 1


# --- paper 5.2: elections --------------------------------------------------------------------------------------------
def test_5_2_members_begin_as_followers() -> None:
    assert Lab().role is RaftRole.FOLLOWER


def test_5_2_a_leader_sends_heartbeats_to_all_followers() -> None:
    lab = Lab()
    lab.become_leader()
    assert [beat.to for beat in select_messages(lab.tick(2), Heartbeat)] == [2, 3]


def test_5_2_a_follower_that_hears_nothing_for_an_election_timeout_campaigns() -> None:
    lab = Lab()
    assert lab.tick(9) == []
    assert select_messages(lab.tick(), PreVote)


def test_5_2_heartbeat_resets_the_election_timeout() -> None:
    lab = Lab()
    for _ in range(20):
        lab.tick(5)
        lab.step(Heartbeat(1, 2, 1, 0, 0))
    assert lab.role is RaftRole.FOLLOWER


def test_5_2_candidate_increments_its_term_votes_for_itself_and_requests_votes() -> None:
    lab = Lab()
    sent = lab.become_candidate()
    assert lab.term == 2
    assert [message.to for message in select_messages(sent, Vote)] == [2, 3]
    hard_state = lab.taken[-1].hard_state
    assert hard_state is not None and (hard_state.term, hard_state.vote) == (2, 1)


def test_5_2_a_candidate_wins_with_the_votes_of_a_majority() -> None:
    lab = Lab(5)
    lab.become_candidate()
    lab.step(VoteReply(1, 2, 2, True), VoteReply(1, 4, 2, False))
    assert lab.role is RaftRole.CANDIDATE
    lab.step(VoteReply(1, 3, 2, True))
    assert lab.role is RaftRole.LEADER


def test_5_2_a_vote_counts_once() -> None:
    lab = Lab(5)
    lab.become_candidate()
    lab.step(VoteReply(1, 2, 2, True), VoteReply(1, 2, 2, True))
    assert lab.role is RaftRole.CANDIDATE


def test_5_2_member_votes_only_for_the_first_candidate_of_a_term() -> None:
    lab = Lab()
    assert lab.step(vote(2, 2)) == [VoteReply(2, 1, 2, True)]
    assert lab.step(vote(3, 2)) == [VoteReply(3, 1, 2, False)]
    assert lab.step(vote(2, 2)) == [VoteReply(2, 1, 2, True)], "asked again, the same answer"


def test_5_2_the_vote_survives_a_restart() -> None:
    lab = Lab(term=2, vote=3)
    assert lab.step(vote(2, 2)) == [VoteReply(2, 1, 2, False)]


def test_5_2_a_candidate_that_hears_a_leader_of_its_term_follows_it() -> None:
    lab = Lab()
    lab.become_candidate()
    lab.step(append(3, 2, 1, 1))
    assert (lab.role, lab.raft.leader) == (RaftRole.FOLLOWER, 3)


def test_5_2_defeated_candidate_steps_down_and_retries_soon() -> None:
    lab = Lab()
    lab.become_candidate()
    lab.step(VoteReply(1, 2, 2, False), VoteReply(1, 3, 2, False))
    assert lab.role is RaftRole.FOLLOWER
    assert select_messages(lab.tick(6), PreVote)


def test_5_2_split_vote_leads_to_a_new_election() -> None:
    lab = Lab()
    lab.become_candidate()
    assert select_messages(lab.tick(10), PreVote)
    assert lab.role is RaftRole.PRE_CANDIDATE


def test_5_2_election_timeouts_are_random_within_an_interval() -> None:
    assert Lab().draws == [(10, 19)]


def test_5_2_two_leaders_in_one_term_violate_an_invariant() -> None:
    lab = Lab()
    lab.become_leader()
    with pytest.raises(InvariantBroken, match="both claim to be the leader in term 2"):
        lab.step(append(2, 2, 1, 1))


# --- thesis 9.6: pre-vote --------------------------------------------------------------------------------------------
def test_9_6_pre_vote_does_not_change_any_term() -> None:
    lab = Lab()
    lab.tick(10)
    assert lab.term == 1
    other = Lab()
    assert other.step(PreVote(1, 2, 2, 1, 1)) == [PreVoteReply(2, 1, 2, True)]
    assert other.term == 1
    assert other.step(vote(3, 2)) == [VoteReply(3, 1, 2, True)], "a pre-vote binds to nothing"


def test_9_6_campaign_starts_only_after_a_successful_pre_vote() -> None:
    lab = Lab()
    lab.tick(10)
    lab.step(PreVoteReply(1, 2, 1, False))
    assert lab.role is RaftRole.PRE_CANDIDATE
    lab.step(PreVoteReply(1, 3, 1, False))
    assert (lab.role, lab.term) == (RaftRole.FOLLOWER, 1)


def test_9_6_a_pre_vote_for_another_term_does_not_count() -> None:
    lab = Lab()
    lab.tick(10)
    lab.step(PreVoteReply(1, 2, 7, True))
    assert lab.role is RaftRole.PRE_CANDIDATE


def test_9_6_newer_term_in_a_pre_vote_rejection_is_adopted() -> None:
    lab = Lab()
    lab.tick(10)
    lab.step(PreVoteReply(1, 2, 6, False))
    assert (lab.role, lab.term) == (RaftRole.FOLLOWER, 6)


def test_9_6_a_log_that_is_behind_gets_no_pre_vote() -> None:
    lab = Lab(entries=[entry(2, 1)])
    assert lab.step(PreVote(1, 2, 2, 1, 1)) == [PreVoteReply(2, 1, 1, False)]


# --- thesis 4.2.3: disruptive members --------------------------------------------------------------------------------
def test_4_2_3_member_with_a_live_leader_neither_votes_nor_adopts_the_term() -> None:
    lab = Lab()
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    assert lab.step(vote(3, 9)) == []
    assert lab.step(PreVote(1, 3, 9, 9, 9)) == []
    assert lab.term == 1


def test_4_2_3_vote_request_for_a_leadership_transfer_is_granted() -> None:
    lab = Lab()
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    assert lab.step(vote(3, 2, transfer=True)) == [VoteReply(3, 1, 2, True)]


def test_4_2_3_protection_ends_after_an_election_timeout_of_silence() -> None:
    config = CONFIG
    lab = Lab(config=config)
    lab.raft._state.timeout = 19
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    lab.raft._state.timeout = 19
    lab.tick(10)
    assert select_messages(lab.step(vote(3, 2)), VoteReply) == [VoteReply(3, 1, 2, True)]


def test_followers_report_the_current_term_to_a_stale_leader() -> None:
    """With pre-vote, a member at a newer term could otherwise neither follow the leader nor win an election."""
    lab = Lab(term=7)
    for message in (append(2, 3, 1, 1), Heartbeat(1, 2, 3, 0, 0), Commit(1, 2, 3, 0)):
        replies = select_messages(lab.step(message), AppendReply)
        assert [(reply.to, reply.term) for reply in replies] == [(2, 7)]


def test_leader_lost_hint_starts_a_pre_vote_and_a_wrong_hint_is_harmless() -> None:
    lab = Lab()
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    lab.raft.hint_leader_lost(3)
    assert lab.out() == [], "not the leader's"
    lab.raft.hint_leader_lost(2)
    assert [message.to for message in select_messages(lab.out(), PreVote)] == [2, 3]
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    assert (lab.role, lab.term, lab.raft.leader) == (RaftRole.FOLLOWER, 1, 2)


def test_pre_candidate_resends_its_request_to_a_rejected_rival() -> None:
    """The rival ignored the first request because it still considered the dead leader alive. The cluster then had no
    leader until the next attempt.
    """
    lab = Lab(entries=[entry(2, 1)])
    lab.tick(10)
    assert lab.step(PreVote(1, 3, 2, 1, 1)) == [PreVoteReply(3, 1, 1, False), PreVote(3, 1, 2, 2, 1)]
    assert lab.step(PreVoteReply(1, 3, 2, True)) and lab.role is RaftRole.CANDIDATE
    assert lab.step(PreVote(1, 3, 2, 1, 1)) == [PreVoteReply(3, 1, 2, False)], "a candidate has asked for votes"


def test_lower_of_two_simultaneous_pre_candidates_withdraws() -> None:
    """Both used to win the pre-vote, campaign, and split the vote. Two out of twenty failovers took half a second or more."""
    for raft_id, then in ((1, RaftRole.FOLLOWER), (3, RaftRole.CANDIDATE)):
        lab = Lab(raft_id=raft_id)
        lab.tick(10)
        assert lab.role is RaftRole.PRE_CANDIDATE
        assert lab.step(PreVote(raft_id, 2, 2, 1, 1)) == [PreVoteReply(2, raft_id, 2, True)]
        lab.step(PreVoteReply(raft_id, 2, 2, True))
        assert lab.role is then


def test_after_a_leader_lost_hint_members_grant_pre_votes_and_retry_quickly() -> None:
    lab = Lab()
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    lab.raft.hint_leader_lost(2)
    lab.out()
    assert lab.step(PreVote(1, 3, 2, 1, 1)) == [PreVoteReply(3, 1, 2, True)]
    lab.step(PreVoteReply(1, 2, 1, False), PreVoteReply(1, 3, 1, False))
    assert select_messages(lab.tick(6), PreVote)


# --- thesis 6.2: check-quorum ----------------------------------------------------------------------------------------
def test_6_2_a_leader_that_hears_no_majority_for_an_election_timeout_steps_down() -> None:
    lab = Lab(5)
    lab.become_leader()
    lab.tick(10)
    assert lab.role is RaftRole.LEADER, "those who voted were heard"
    for _ in range(10):
        lab.beat_back(2, 3)
        lab.tick(10)
    assert lab.role is RaftRole.LEADER
    lab.beat_back(2)
    lab.tick(10)
    assert (lab.role, lab.raft.leader) == (RaftRole.FOLLOWER, 0)


def test_explicit_campaign_starts_immediately() -> None:
    lab = Lab()
    lab.raft.campaign()
    assert len(select_messages(lab.out(), PreVote)) == 2
    lab.become_leader() if lab.role is RaftRole.LEADER else lab.step(PreVoteReply(1, 2, 2, True))
    lab.step(VoteReply(1, 2, 2, True))
    lab.raft.campaign()
    assert lab.role is RaftRole.LEADER
