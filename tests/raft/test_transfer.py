"""Tests for leadership transfer (thesis 3.10). `tests/raft/world.py` lists the sources."""

from __future__ import annotations

import pytest

from swarm.raft.errors import NotLeader, NoTransferTarget, TransferInProgress
from swarm.raft.messages import Heartbeat, Remove, TimeoutNow, Vote
from tests.raft.world import Lab, select_messages


def test_3_10_leader_rejects_proposals_and_sends_timeout_now_to_a_current_target() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    assert lab.raft.transfer_leadership(2) == 2
    assert select_messages(lab.out(), TimeoutNow) == [TimeoutNow(2, 1, 2)]
    with pytest.raises(TransferInProgress):
        lab.raft.propose(b"x")
    with pytest.raises(TransferInProgress):
        lab.raft.change_membership(Remove(3))
    assert lab.raft.transfer_leadership(2) == 2
    assert lab.out() == [], "asked again, it is under way"


def test_3_10_a_target_that_is_behind_is_brought_up_to_date_first() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    index = lab.raft.propose(b"x")
    lab.raft.transfer_leadership(3)
    assert select_messages(lab.out(), TimeoutNow) == []
    assert select_messages(lab.acknowledge(3, index=index), TimeoutNow) == [TimeoutNow(3, 1, 2)]


def test_3_10_target_campaigns_immediately_without_a_pre_vote() -> None:
    lab = Lab()
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    sent = lab.step(TimeoutNow(1, 2, 1))
    assert [(message.to, message.transfer) for message in select_messages(sent, Vote)] == [(2, True), (3, True)]
    assert lab.term == 2
    stranger = Lab()
    stranger.step(Heartbeat(1, 2, 1, 0, 0))
    assert stranger.step(TimeoutNow(1, 3, 1)) == [], "only the leader may ask for it"


def test_3_10_transfer_is_aborted_after_an_election_timeout() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.raft.transfer_leadership(2)
    for _ in range(5):
        lab.beat_back(2, 3)
        lab.tick(2)
    assert lab.raft.transfer_target == 0
    lab.raft.propose(b"x")


def test_3_10_default_target_is_the_most_up_to_date_live_voter() -> None:
    lab = Lab(5)
    lab.become_leader()
    lab.settle()
    lab.raft.propose(b"x")
    lab.out()
    lab.acknowledge(4)
    assert lab.raft.transfer_leadership() == 4
    assert lab.raft.transfer_leadership(3) == 3, "the newer wish counts"


def test_3_10_voter_stays_eligible_right_after_a_quorum_check() -> None:
    """The quorum check resets the record of active members, and on a busy host the next replies take a while to arrive."""
    lab = Lab()
    lab.become_leader()
    lab.settle()
    for _ in range(20):
        lab.beat_back(3)
        lab.tick()
    assert lab.raft.transfer_leadership() == 3


def test_3_10_transfer_needs_a_leader_and_a_valid_target() -> None:
    lab = Lab()
    with pytest.raises(NotLeader):
        lab.raft.transfer_leadership(2)
    lab.become_leader()
    for target in (1, 9):
        with pytest.raises(NoTransferTarget):
            lab.raft.transfer_leadership(target)
    single = Lab(1)
    single.out()
    with pytest.raises(NoTransferTarget, match="no other voter"):
        single.raft.transfer_leadership()
