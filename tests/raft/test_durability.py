"""Tests for messages that may be sent only after a write is durable. `tests/raft/world.py` explains the section numbers
in the test names.
"""

from __future__ import annotations

import pytest

from swarm.raft.errors import InvariantBroken
from swarm.raft.messages import AppendReply, Heartbeat, PreVote, PreVoteReply, Vote, VoteReply
from swarm.raft.ready import RaftRole
from tests.raft.world import Lab, append, entry, select_messages, vote


def test_fig_2_vote_is_sent_only_once_it_is_durable() -> None:
    lab = Lab()
    lab.disk_works = False
    assert lab.step(vote(2, 2)) == []
    assert lab.flush() == [VoteReply(2, 1, 2, True)]


def test_fig_2_acknowledgment_is_sent_only_once_its_entries_are_durable() -> None:
    lab = Lab()
    lab.disk_works = False
    assert lab.step(append(2, 1, 1, 1, entry(2, 1))) == []
    assert lab.flush() == [AppendReply(2, 1, 1, 2)]


def test_fig_2_duplicate_append_is_acknowledged_once_after_its_first_write() -> None:
    lab = Lab()
    lab.disk_works = False
    for _ in range(3):
        assert lab.step(append(2, 1, 1, 1, entry(2, 1))) == []
    assert lab.flush() == [AppendReply(2, 1, 1, 2)]
    lab.disk_works = True
    assert lab.step(append(2, 1, 1, 1, entry(2, 1))) == [AppendReply(2, 1, 1, 2)], "the first may have been lost"


def test_writes_are_reported_in_order() -> None:
    lab = Lab()
    lab.disk_works = False
    lab.step(append(2, 1, 1, 1, entry(2, 1)))
    lab.step(append(2, 1, 2, 1, entry(3, 1)))
    with pytest.raises(InvariantBroken, match="out of order"):
        lab.raft.mark_persisted(lab.readies[1])
    assert lab.flush() == [AppendReply(2, 1, 1, 2), AppendReply(2, 1, 1, 3)]


def test_member_with_an_unpersisted_vote_grants_no_pre_vote() -> None:
    """With the disks of two out of three members full, elections used to repeat once per second for as long as the
    disks stayed full.
    """
    lab = Lab()
    lab.disk_works = False
    assert lab.step(vote(2, 2)) == []
    assert lab.step(PreVote(1, 3, 3, 9, 1)) == [PreVoteReply(3, 1, 2, False)]
    lab.flush()
    assert lab.step(PreVote(1, 3, 3, 9, 1)) == [PreVoteReply(3, 1, 3, True)]


def test_candidate_with_an_unpersisted_vote_starts_no_new_term() -> None:
    lab = Lab()
    lab.disk_works = False
    lab.become_candidate()
    for _ in range(100):
        lab.tick()
        lab.step(PreVoteReply(1, 2, lab.term + 1, True))
    assert lab.term == 2
    lab.flush()
    lab.tick(20)
    assert lab.role is RaftRole.PRE_CANDIDATE


def test_pending_writes_do_not_accumulate_behind_a_stalled_disk() -> None:
    """Every heartbeat and probe from the leader used to queue a reply until the disk recovered, which could take days."""
    lab = Lab()
    lab.disk_works = False
    lab.step(append(2, 1, 1, 1, entry(2, 1)))
    for _ in range(100):
        lab.step(Heartbeat(1, 2, 1, 1, 0), append(2, 1, 1, 1, entry(2, 1)), append(2, 1, 7, 1))
    assert [ready.number for ready in lab.readies if ready.waits_for_disk] == [1]


def test_fig_2_candidate_counts_its_own_vote_only_once_it_is_durable() -> None:
    lab = Lab()
    lab.tick(10)
    lab.disk_works = False
    lab.step(PreVoteReply(1, 2, 2, True))
    lab.step(VoteReply(1, 2, 2, True))
    assert lab.role is RaftRole.CANDIDATE
    lab.flush()
    assert lab.role is RaftRole.LEADER


def test_fig_2_candidate_requests_votes_only_once_term_and_log_are_durable() -> None:
    lab = Lab()
    lab.tick(10)
    lab.disk_works = False
    assert select_messages(lab.step(PreVoteReply(1, 2, 2, True)), Vote) == []
    assert len(select_messages(lab.flush(), Vote)) == 2


def test_10_2_1_a_leader_counts_itself_only_once_its_write_is_durable() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.disk_works = False
    index = lab.raft.propose(b"x")
    lab.out()
    lab.acknowledge(2)
    assert lab.raft.status.commit < index
    lab.flush()
    assert lab.raft.status.commit == index


def test_10_2_1_leader_commits_without_its_disk_but_applies_only_durable_entries() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.disk_works = False
    index = lab.raft.propose(b"x")
    lab.out()
    lab.acknowledge(2, 3)
    assert lab.raft.status.commit == index
    assert lab.committed[-1].index < index
    lab.flush()
    lab.out()
    assert lab.committed[-1].index == index


def test_suffix_replaced_during_its_write_is_not_durable() -> None:
    lab = Lab()
    lab.disk_works = False
    lab.step(append(2, 2, 1, 1, entry(2, 2), entry(3, 2)))
    lab.step(append(3, 3, 1, 1, entry(2, 3)))
    lab.flush(1)
    assert lab.raft.status.persisted == 1, "what the first write made durable was replaced meanwhile"
    assert lab.flush(1) == [AppendReply(3, 1, 3, 2)]
    assert lab.raft.status.persisted == 2


def test_replaced_entries_that_return_wait_for_their_own_write() -> None:
    lab = Lab()
    lab.disk_works = False
    old = (entry(2, 2), entry(3, 2))
    lab.step(append(2, 2, 1, 1, *old))
    lab.step(append(3, 3, 1, 1, entry(2, 3)))
    lab.step(append(2, 4, 1, 1, *old, entry(4, 4)))
    lab.flush(2)
    assert lab.raft.status.persisted == 1
    lab.flush(1)
    assert lab.raft.status.persisted == 4


def test_10_2_1_each_write_of_a_leader_counts_for_its_own_entries_only() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.disk_works = False
    first = lab.raft.propose(b"1")
    lab.out()
    second = lab.raft.propose(b"2")
    lab.out()
    lab.flush(1)
    lab.acknowledge(2)
    assert (lab.raft.status.commit, second) == (first, first + 1)
