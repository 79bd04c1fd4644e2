"""Tests for flow control: how much a leader accepts from clients, and how much it has in flight to each follower."""

from __future__ import annotations

import pytest

from swarm.raft.errors import EntryTooLarge, NotLeader, Overloaded, StaleTerm
from swarm.raft.messages import Append, AppendReply, Heartbeat
from swarm.raft.progress import ProgressState
from tests.raft.world import CONFIG, Lab, append, entry, select_messages


# --- proposals -------------------------------------------------------------------------------------------------------
def test_proposals_are_fenced_by_term() -> None:
    lab = Lab()
    with pytest.raises(NotLeader):
        lab.raft.propose(b"x")
    lab.become_leader()
    with pytest.raises(StaleTerm) as caught:
        lab.raft.propose(b"x", term=1)
    assert (caught.value.asked, caught.value.current) == (1, 2)
    assert lab.raft.propose(b"x", term=2) == 3
    assert lab.raft.propose(b"y", term=2) == 4


def test_proposals_are_bounded_in_size_number_and_bytes() -> None:
    config = CONFIG.__class__(
        election_ticks=10, heartbeat_ticks=2, entry_bytes_max=100, uncommitted_entries_max=3, uncommitted_bytes_max=120
    )
    lab = Lab(config=config)
    lab.become_leader()
    with pytest.raises(EntryTooLarge) as caught:
        lab.raft.propose(b"x" * 101)
    assert caught.value.limit_bytes == 100
    lab.raft.propose(b"x" * 90)
    with pytest.raises(Overloaded, match="bytes"):
        lab.raft.propose(b"x" * 90)
    lab.raft.propose(b"")
    with pytest.raises(Overloaded, match="3 proposals"):
        lab.raft.propose(b"")
    lab.out()
    lab.acknowledge(2)
    lab.raft.propose(b"x" * 100)


def test_uncommitted_entries_of_earlier_terms_count_toward_the_limit() -> None:
    config = CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, uncommitted_bytes_max=120)
    lab = Lab(entries=[entry(2, 1, b"x" * 90)], config=config)
    lab.become_leader()
    with pytest.raises(Overloaded, match="90 bytes of proposals"):
        lab.raft.propose(b"x" * 90)
    lab.settle()
    lab.raft.propose(b"x" * 90)
    with pytest.raises(Overloaded, match="90 bytes of proposals"):
        lab.raft.propose(b"x" * 90)


# --- flow control ----------------------------------------------------------------------------------------------------
def test_follower_in_probe_state_gets_one_append_at_a_time() -> None:
    lab = Lab()
    lab.become_leader()
    lab.raft.propose(b"x")
    assert select_messages(lab.out(), Append) == []
    assert lab.raft.status.progress[2].state is ProgressState.PROBE
    assert [message.to for message in select_messages(lab.acknowledge(2, index=2), Append)] == [2]
    assert lab.raft.status.progress[2].state is ProgressState.REPLICATE


def test_appends_are_pipelined_up_to_the_inflight_window() -> None:
    config = CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, append_entries_max=1, inflight_appends_max=3)
    lab = Lab(config=config)
    lab.become_leader()
    lab.settle()
    for number in range(5):
        lab.raft.propose(b"%d" % number)
    sent = [message.entries[0].index for message in select_messages(lab.out(), Append) if message.to == 2]
    assert sent == [3, 4, 5]
    sent = [
        message.entries[0].index for message in select_messages(lab.acknowledge(2, index=4), Append) if message.to == 2
    ]
    assert sent == [6, 7]


def test_the_window_is_bounded_in_bytes_too() -> None:
    config = CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, append_bytes_max=10, inflight_bytes_max=15)
    lab = Lab(config=config)
    lab.become_leader()
    lab.settle()
    for _ in range(5):
        lab.raft.propose(b"x" * 8)
    assert [len(message.entries) for message in select_messages(lab.out(), Append) if message.to == 2] == [1, 1]


def test_silently_lost_append_is_resent_after_the_next_heartbeat() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.tick()
    lab.raft.propose(b"x")
    lab.out()
    assert select_messages(lab.tick(), Heartbeat) == []
    assert {message.to for message in select_messages(lab.tick(), Heartbeat)} == {2, 3}
    sent = select_messages(lab.beat_back(2), Append)
    assert [(message.to, message.prev_index) for message in sent] == [(2, 2)]


def test_append_still_being_written_is_not_treated_as_lost() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.beat_back(2)
    lab.raft.propose(b"x")
    lab.out()
    assert lab.beat_back(2) == [], "the answer to a read's round, or to a heartbeat that was under way"
    lab.raft.propose(b"y")
    assert [message.prev_index for message in select_messages(lab.out(), Append)] == [3, 3], (
        "and the next one does not wait"
    )


def test_unreachable_follower_returns_to_probe_state() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.raft.propose(b"x")
    lab.out()
    lab.raft.report_unreachable(2)
    lab.raft.report_unreachable(99)
    assert lab.raft.status.progress[2].state is ProgressState.PROBE
    assert [message.prev_index for message in select_messages(lab.out(), Append)] == [2]


def test_silent_follower_returns_to_probe_state_after_an_election_timeout() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.tick(10)
    for _ in range(10):
        lab.beat_back(2)
        lab.tick()
    assert lab.raft.status.progress[3].state is ProgressState.PROBE
    assert not lab.raft.status.progress[3].active


def test_a_batch_of_appends_is_acknowledged_once() -> None:
    lab = Lab()
    lab.raft.step(append(2, 1, 1, 1, entry(2, 1)))
    lab.raft.step(append(2, 1, 2, 1, entry(3, 1)))
    lab.raft.step(append(2, 1, 3, 1, entry(4, 1)))
    assert lab.out() == [AppendReply(2, 1, 1, 4)]
