"""Tests for single-server membership changes (thesis chapter 4). `tests/raft/world.py` lists the sources."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from swarm.raft.codec import encode_membership
from swarm.raft.core import Raft
from swarm.raft.errors import ChangePending, ChangeRefused, NotLeader
from swarm.raft.messages import (
    AddLearner,
    Append,
    AppendReply,
    Commit,
    Entry,
    EntryKind,
    Heartbeat,
    PreVote,
    PreVoteReply,
    Promote,
    RaftMembership,
    RaftMessage,
    Remove,
    Removed,
    TimeoutNow,
    UpdateAddress,
    Vote,
    VoteReply,
)
from swarm.raft.ready import RaftRole
from tests.raft.net import make_member
from tests.raft.world import CONFIG, Lab, append, entry, select_messages, vote


def add_committed_learner(lab: Lab) -> Lab:
    """Make the member the leader, commit member 4 as a learner, and return `lab`."""
    lab.become_leader()
    lab.settle()
    lab.raft.change_membership(AddLearner(make_member(4)))
    lab.out()
    lab.acknowledge(2, 3)
    return lab


def test_4_1_change_takes_effect_as_soon_as_it_is_in_the_log() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.raft.change_membership(AddLearner(make_member(4)))
    assert lab.raft.membership.ids == {1, 2, 3, 4}
    assert lab.raft.status.is_changing


def test_4_1_one_change_at_a_time() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    index = lab.raft.change_membership(AddLearner(make_member(4)))
    with pytest.raises(ChangePending) as caught:
        lab.raft.change_membership(Remove(3))
    assert caught.value.index == index
    lab.out()
    lab.acknowledge(2)
    lab.raft.change_membership(Remove(3))


def test_4_1_a_leader_first_commits_an_entry_of_its_own_term() -> None:
    """Ongaro, raft-dev 2015: bug in single-server membership changes."""
    lab = Lab()
    lab.become_leader()
    with pytest.raises(ChangePending, match="its own term"):
        lab.raft.change_membership(AddLearner(make_member(4)))


def test_4_1_change_is_reverted_when_its_entry_is_overwritten() -> None:
    lab = Lab()
    changed = RaftMembership((make_member(1), make_member(2)), (3,))
    lab.step(append(2, 2, 1, 1, Entry(2, 2, EntryKind.MEMBERSHIP, encode_membership(changed))))
    assert lab.raft.membership == changed
    lab.step(append(3, 3, 1, 1, entry(2, 3)))
    assert lab.raft.membership.ids == {1, 2, 3}


def test_4_2_1_learner_receives_entries_but_does_not_count_toward_quorum() -> None:
    lab = add_committed_learner(Lab())
    lab.acknowledge(4, index=2)
    index = lab.raft.propose(b"x")
    assert 4 in [message.to for message in select_messages(lab.out(), Append)]
    lab.acknowledge(4, index=3)
    assert lab.raft.status.commit < index
    assert 4 not in [message.to for message in lab.tick(10) if isinstance(message, Vote)]


def test_4_2_1_a_learner_that_catches_up_within_an_election_timeout_becomes_a_voter() -> None:
    lab = add_committed_learner(Lab())
    lab.acknowledge(4)
    assert 4 in lab.raft.membership.voters


def test_4_2_1_slow_learner_needs_another_catch_up_round() -> None:
    lab = add_committed_learner(Lab())
    for _ in range(11):
        lab.tick()
        lab.beat_back(2, 3)
    lab.acknowledge(4)
    assert 4 not in lab.raft.membership.voters
    lab.acknowledge(4)
    lab.beat_back(4)
    assert 4 in lab.raft.membership.voters


def test_4_2_1_a_promotion_waits_for_the_change_before_it() -> None:
    lab = add_committed_learner(Lab())
    lab.raft.change_membership(UpdateAddress(3, "elsewhere:1"))
    lab.out()
    lab.acknowledge(4)
    assert 4 not in lab.raft.membership.voters
    lab.acknowledge(2, 3)
    lab.beat_back(4)
    assert 4 in lab.raft.membership.voters


def test_4_2_2_leader_removing_itself_leads_until_commit_without_counting_itself() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    index = lab.raft.change_membership(Remove(1))
    lab.out()
    lab.acknowledge(2)
    assert lab.role is RaftRole.LEADER and lab.raft.status.commit < index
    sent = lab.acknowledge(3)
    assert lab.role is RaftRole.FOLLOWER and lab.raft.is_removed
    assert lab.taken[-1].removed
    assert len(select_messages(sent, Commit)) == 1 and len(select_messages(sent, TimeoutNow)) == 1, (
        "and names its successor"
    )
    with pytest.raises(NotLeader):
        lab.raft.propose(b"x")
    assert lab.tick(50) == []


def test_4_2_2_successor_of_a_removed_leader_campaigns_immediately() -> None:
    """The successor learns of the removal in the same batch of messages, and it normally rejects messages from removed
    members.
    """
    labs = {raft_id: Lab(raft_id=raft_id) for raft_id in (1, 2, 3)}

    def deliver(sent: Sequence[RaftMessage]) -> None:
        while sent:
            sent = [answer for message in sent for answer in labs[message.to].step(message)]

    deliver(labs[1].become_leader())
    labs[1].raft.change_membership(Remove(1))
    deliver(labs[1].out())
    assert labs[1].raft.is_removed
    assert [lab.role for lab in (labs[2], labs[3])].count(RaftRole.LEADER) == 1


def test_4_2_2_a_member_whose_own_removal_is_not_committed_still_campaigns() -> None:
    removal = Entry(
        2, 2, EntryKind.MEMBERSHIP, encode_membership(RaftMembership((make_member(2), make_member(3)), (1,)))
    )
    lab = Lab(entries=[removal], term=2)
    assert {message.to for message in select_messages(lab.tick(10), PreVote)} == {2, 3}
    lab.step(PreVoteReply(1, 2, 3, True))
    assert lab.role is RaftRole.PRE_CANDIDATE, "its own vote does not count"
    lab.step(PreVoteReply(1, 3, 3, True))
    assert lab.role is RaftRole.CANDIDATE


def test_4_1_requests_from_unknown_senders_are_served() -> None:
    lab = Lab()
    assert lab.step(vote(77, 2)) == [VoteReply(77, 1, 2, True)]
    lab.step(append(88, 3, 1, 1, entry(2, 3)))
    assert lab.raft.leader == 88


def test_node_that_is_not_yet_a_member_stays_idle() -> None:
    fresh = Raft(4, random=lambda low, high: low, config=CONFIG)
    for _ in range(100):
        fresh.tick()
    assert fresh.ready() is None


def test_removed_member_is_notified_by_the_leader_and_by_any_member_it_contacts() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.raft.change_membership(Remove(3))
    lab.out()
    assert select_messages(lab.acknowledge(2), Removed) == [Removed(3, 1, 2)]
    assert lab.step(PreVote(1, 3, 9, 9, 9)) == [Removed(3, 1, 2)]
    assert lab.step(AppendReply(1, 3, 2, 3)) == [Removed(3, 1, 2)]
    gone = Lab()
    gone.step(Removed(1, 2, 1))
    assert gone.raft.is_removed and gone.taken[-1].removed
    assert gone.step(vote(2, 9)) == [] and gone.tick(50) == []
    gone.raft.hint_leader_lost(2)
    assert gone.out() == []


def test_member_with_a_live_leader_accepts_a_removal_notice_only_from_it() -> None:
    """A member that was forced into a new single-member cluster reports all others as removed, although they may still
    have a quorum.
    """
    follower = Lab()
    follower.step(Heartbeat(1, 2, 1, 0, 0))
    follower.step(Removed(1, 3, 9))
    assert not follower.raft.is_removed
    follower.step(Removed(1, 2, 1))
    assert follower.raft.is_removed
    leader = Lab()
    leader.become_leader()
    leader.settle()
    leader.step(Removed(1, 3, 9))
    assert leader.role is RaftRole.LEADER
    leader.tick(20)
    assert leader.role is not RaftRole.LEADER, "nobody answers any more"
    leader.step(Removed(1, 3, 9))
    assert leader.raft.is_removed


def test_a_restarted_member_that_was_removed_knows_it() -> None:
    removal = Entry(2, 1, EntryKind.MEMBERSHIP, encode_membership(RaftMembership((make_member(2),), (1,))))
    lab = Lab(entries=[removal], commit=2)
    lab.out()
    assert lab.raft.is_removed and lab.taken[0].removed


def test_invalid_membership_changes_are_rejected_without_effect() -> None:
    """SwarmKit applies such changes anyway."""
    lab = add_committed_learner(Lab())
    lab.acknowledge(2, 3)
    before = lab.raft.membership
    for change in (
        AddLearner(make_member(0)),
        AddLearner(make_member(2)),
        Promote(2),
        Promote(9),
        Remove(9),
        UpdateAddress(9, "x:1"),
    ):
        with pytest.raises(ChangeRefused):
            lab.raft.change_membership(change)
    assert lab.raft.membership == before
    lab.raft.change_membership(Remove(3))
    lab.out()
    lab.acknowledge(2)
    with pytest.raises(ChangeRefused, match="was removed"):
        lab.raft.change_membership(AddLearner(make_member(3)))
    single = Lab(1)
    single.out()
    with pytest.raises(ChangeRefused, match="only voter"):
        single.raft.change_membership(Remove(1))
    follower = Lab()
    with pytest.raises(NotLeader):
        follower.raft.change_membership(Remove(3))
