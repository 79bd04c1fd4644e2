"""Tests for linearizable reads that need no log write (thesis 6.4). `tests/raft/world.py` lists the sources."""

from __future__ import annotations

import pytest

from swarm.raft.config import Config
from swarm.raft.errors import NotLeader, Overloaded
from swarm.raft.messages import Commit, Heartbeat, ReadReply, ReadRequest
from tests.raft.world import CONFIG, Lab, append, select_messages


def test_6_4_a_read_waits_until_the_leader_has_committed_in_its_term() -> None:
    lab = Lab()
    lab.become_leader()
    lab.raft.read_index(7)
    assert select_messages(lab.out(), Heartbeat) == []
    assert len(select_messages(lab.acknowledge(2), Heartbeat)) == 2


def test_6_4_a_read_is_answered_after_a_majority_confirmed_the_leader() -> None:
    lab = Lab(5)
    lab.become_leader()
    lab.settle()
    lab.raft.read_index(7)
    beats = select_messages(lab.out(), Heartbeat)
    assert [beat.round for beat in beats] == [1, 1, 1, 1]
    lab.beat_back(2, round_=1)
    assert not lab.taken[-1].reads
    lab.beat_back(3, round_=0)
    lab.beat_back(4, round_=1)
    assert [(read.context, read.index) for read in lab.taken[-1].reads] == [(7, lab.raft.status.commit)]


def test_6_4_read_uses_the_commit_index_from_the_start_of_its_round() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    at = lab.raft.status.commit
    lab.raft.read_index(7)
    lab.out()
    lab.raft.propose(b"x")
    lab.out()
    lab.acknowledge(2)
    lab.raft.read_index(8)
    lab.out()
    lab.beat_back(2, round_=2)
    assert [(read.context, read.index) for read in lab.taken[-1].reads] == [(7, at), (8, at + 1)]


def test_6_4_concurrent_reads_share_a_round() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    for context in range(5):
        lab.raft.read_index(context)
    assert len(select_messages(lab.out(), Heartbeat)) == 2
    lab.beat_back(3, round_=1)
    assert [read.context for read in lab.taken[-1].reads] == [0, 1, 2, 3, 4]


def test_6_4_a_lost_round_is_confirmed_by_the_next_heartbeat() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.raft.read_index(1)
    lab.out()
    assert [beat.round for beat in select_messages(lab.tick(2), Heartbeat)] == [1, 1]


def test_6_4_follower_forwards_a_read_to_the_leader() -> None:
    lab = Lab()
    with pytest.raises(NotLeader):
        lab.raft.read_index(1)
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    lab.raft.read_index(1)
    assert lab.out() == [ReadRequest(2, 1, 1, 1)]
    lab.step(ReadReply(1, 3, 1, 1, 5))
    assert not any(ready.reads for ready in lab.taken), "not from somebody else"
    lab.step(ReadReply(1, 2, 1, 1, 5))
    assert [(read.context, read.index) for read in lab.taken[-1].reads] == [(1, 5)]
    leader = Lab()
    leader.become_leader()
    leader.settle()
    leader.step(ReadRequest(1, 3, 2, 9))
    assert leader.beat_back(2, round_=1)[0] == ReadReply(3, 1, 2, 9, leader.raft.status.commit)


def test_6_4_follower_reading_an_entry_it_is_still_writing_gets_a_prompt_commit() -> None:
    lab = Lab(config=Config(election_ticks=10, heartbeat_ticks=6))
    lab.become_leader()
    lab.settle()
    lab.tick(6)
    index = lab.raft.propose(b"x")
    lab.out()
    lab.acknowledge(2)
    lab.step(ReadRequest(1, 3, lab.term, 9))
    assert select_messages(lab.beat_back(2, round_=1), ReadReply)[0].index == index
    lab.acknowledge(3)
    assert lab.raft.ticks_until_due == 1
    assert lab.tick() == [Commit(3, 1, lab.term, index)]


def test_6_4_pending_reads_fail_when_the_leader_changes() -> None:
    lab = Lab()
    lab.step(Heartbeat(1, 2, 1, 0, 0))
    lab.raft.read_index(4)
    lab.out()
    lab.step(append(3, 2, 1, 1))
    assert lab.taken[-1].reads_failed == (4,)
    lab = Lab()
    lab.become_leader()
    lab.raft.read_index(5)
    lab.settle()
    lab.raft.read_index(6)
    lab.step(append(3, 9, 1, 1))
    assert sorted(context for ready in lab.taken for context in ready.reads_failed) == [5, 6]


def test_6_4_waiting_reads_are_bounded() -> None:
    lab = Lab(config=CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, reads_max=2))
    lab.become_leader()
    lab.raft.read_index(1)
    lab.raft.read_index(2)
    with pytest.raises(Overloaded):
        lab.raft.read_index(3)
    lab.step(ReadRequest(1, 2, 2, 9))
    lab.settle()
    lab.beat_back(2, round_=1)
    assert not select_messages([message for ready in lab.taken for message in ready.messages], ReadReply)


def test_6_4_a_single_member_answers_at_once() -> None:
    lab = Lab(1)
    lab.out()
    lab.raft.read_index(1)
    lab.out()
    assert [read.context for read in lab.taken[-1].reads] == [1]
