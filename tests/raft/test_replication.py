"""Tests for log replication and commitment. `tests/raft/world.py` explains the section numbers in the test names."""

from __future__ import annotations

import pytest

from swarm.raft.config import Config
from swarm.raft.errors import InvariantBroken
from swarm.raft.messages import (
    Append,
    AppendReply,
    Commit,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    PreVoteReply,
    ReadRequest,
    SnapshotChunk,
    SnapshotMeta,
    VoteReply,
)
from swarm.raft.ready import RaftRole
from tests.raft.world import CONFIG, Lab, append, entry, select_messages, vote


# --- paper 5.3: replication ------------------------------------------------------------------------------------------
def test_5_3_a_leader_appends_and_sends_in_parallel() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.disk_works = False
    index = lab.raft.propose(b"x")
    sent = select_messages(lab.out(), Append)
    assert [(message.to, message.entries[-1].index) for message in sent] == [(2, index), (3, index)]
    assert lab.raft.status.persisted < index, "sent while its own write is under way (thesis 10.2.1)"


def test_5_3_an_entry_is_committed_once_a_majority_holds_it() -> None:
    lab = Lab(5)
    lab.become_leader()
    lab.settle()
    index = lab.raft.propose(b"x")
    lab.out()
    lab.acknowledge(2)
    assert lab.raft.status.commit < index
    lab.acknowledge(3)
    assert lab.raft.status.commit == index
    assert lab.committed[-1].data == b"x"


def test_5_3_committing_an_entry_commits_all_before_it() -> None:
    lab = Lab()
    lab.become_leader()
    for number in range(3):
        lab.raft.propose(b"%d" % number)
    lab.out()
    lab.acknowledge(2)
    assert [entry.data for entry in lab.committed if entry.data] [-3:] == [b"0", b"1", b"2"]  # fmt: skip


def test_5_3_followers_learn_the_commit_index_from_the_leader() -> None:
    lab = Lab()
    lab.step(append(2, 1, 1, 1, entry(2, 1), entry(3, 1), commit=2))
    assert lab.raft.status.commit == 2
    lab.step(append(2, 1, 3, 1, commit=9))
    assert lab.raft.status.commit == 3, "never beyond what is known to agree"


def test_5_3_the_commit_index_travels_with_the_next_append_or_heartbeat() -> None:
    lab = Lab()
    lab.become_leader()
    lab.settle()
    lab.tick()
    index = lab.raft.propose(b"x")
    lab.out()
    assert lab.acknowledge(2, 3) == []
    lab.raft.propose(b"y")
    assert {message.commit for message in select_messages(lab.out(), Append)} == {index}
    lab.acknowledge(2, 3)
    sent = lab.tick(2)
    assert select_messages(sent, Commit) == []
    assert [(message.to, message.commit) for message in select_messages(sent, Heartbeat)] == [
        (2, index + 1),
        (3, index + 1),
    ]


def test_5_3_commit_of_earlier_term_entries_is_announced_on_the_next_tick() -> None:
    lab = Lab(entries=[entry(2, 1, b"of an earlier leader")])
    lab.become_leader()
    lab.acknowledge(2)
    assert [(message.to, message.commit) for message in select_messages(lab.tick(), Commit)] == [(2, 3)]
    lab.acknowledge(3)
    sent = lab.tick()
    assert {message.commit for message in sent if isinstance(message, Commit | Heartbeat) and message.to == 3} == {3}


def test_5_2_only_an_acknowledged_append_replaces_a_heartbeat() -> None:
    lab = Lab(config=Config(election_ticks=10, heartbeat_ticks=4))
    lab.become_leader()
    lab.settle()
    lab.tick(4)
    beaten = []
    for _ in range(8):
        lab.raft.propose(b"x")
        lab.out()
        lab.acknowledge(2)
        beaten += [message.to for message in select_messages(lab.tick(), Heartbeat)]
    assert beaten == [3, 3], "whose disk may hang"


def test_5_2_heartbeats_realign_after_one_member_was_slower() -> None:
    """While nothing was written, the heartbeat for each member used to wake the leader at a different time."""
    lab = Lab(config=Config(election_ticks=10, heartbeat_ticks=6))
    lab.become_leader()
    lab.settle()
    lab.tick(6)
    for in_time in ((2,), (2, 3)):
        lab.raft.propose(b"x")
        lab.out()
        lab.acknowledge(*in_time)
        lab.tick(3)
    beaten = []
    for _ in range(18):
        sent = select_messages(lab.tick(), Heartbeat)
        lab.beat_back(*[message.to for message in sent])
        beaten += [[message.to for message in sent]] if sent else []
    assert beaten == [[2, 3]] * 3


def test_5_3_append_that_fails_the_consistency_check_is_rejected() -> None:
    lab = Lab(entries=[entry(2, 1)])
    assert lab.step(append(2, 2, 5, 1, entry(6, 2))) == [AppendReply(2, 1, 2, 5, True, 2, 1)]
    assert lab.step(append(2, 2, 2, 2, entry(3, 2))) == [AppendReply(2, 1, 2, 2, True, 2, 1)]
    assert lab.raft.last_index == 2


def test_5_3_a_conflicting_entry_and_all_after_it_are_replaced() -> None:
    lab = Lab(entries=[entry(2, 1, b"a"), entry(3, 1, b"b"), entry(4, 1, b"c")], term=2)
    assert lab.step(append(2, 3, 2, 1, entry(3, 3, b"new"))) == [AppendReply(2, 1, 3, 3)]
    assert lab.raft.last_index == 3
    assert [found.data for found in lab.taken[-1].entries] == [b"new"]


def test_5_3_stale_or_duplicate_append_keeps_matching_entries() -> None:
    lab = Lab()
    later = append(2, 1, 1, 1, entry(2, 1), entry(3, 1))
    lab.step(later)
    lab.step(append(2, 1, 1, 1, entry(2, 1)))
    assert lab.raft.last_index == 3
    lab.step(later)
    assert lab.raft.last_index == 3


def test_5_3_a_committed_entry_is_never_replaced() -> None:
    lab = Lab(entries=[entry(2, 1)], commit=2)
    assert lab.step(append(2, 2, 1, 1, entry(2, 2))) == [], "it was acknowledged, as if the logs were equal"
    assert lab.step(Heartbeat(1, 2, 2, 0, 0)) == [HeartbeatReply(2, 1, 2, 0, 2, differs_at=2)]
    assert lab.raft._state.log.term_at(2) == 1


def test_member_with_a_diverged_committed_log_neither_votes_nor_campaigns() -> None:
    lab = Lab(entries=[entry(2, 1)], commit=2)
    lab.step(append(2, 2, 1, 1, entry(2, 2)))
    assert lab.raft.differs_at == 2
    lab.tick(100)
    assert lab.role is RaftRole.FOLLOWER
    assert lab.step(vote(3, 3, 9, 9)) == [VoteReply(3, 1, 3, False)]


def test_diverged_member_participates_again_if_the_next_leader_matches_its_log() -> None:
    lab = Lab(entries=[entry(2, 1)], commit=2)
    lab.step(append(2, 2, 1, 1, entry(2, 2)))
    assert lab.step(append(3, 3, 1, 1, entry(2, 1), entry(3, 3))) == [AppendReply(3, 1, 3, 2)]
    assert lab.raft.differs_at == 0


def test_leader_reports_which_member_has_a_diverged_committed_log() -> None:
    """The follower used to show as `Reachable, 36 behind` forever, with no explanation."""
    lab = Lab()
    lab.become_leader()
    lab.step(HeartbeatReply(1, 2, lab.term, 0, 40, differs_at=2))
    assert [lab.raft.status.progress[raft_id].differs_at for raft_id in (2, 3)] == [2, 0]


def test_snapshot_from_a_diverged_history_is_not_reported_as_installed() -> None:
    lab = Lab(entries=[entry(2, 1)], commit=2)
    assert lab.step(SnapshotChunk(1, 2, 2, SnapshotMeta(2, 2), 0, 1, b"x")) == []
    assert lab.raft.differs_at == 2


def test_5_3_a_leader_never_changes_its_own_log() -> None:
    lab = Lab(entries=[entry(2, 1), entry(3, 1)])
    lab.become_leader()
    lab.step(AppendReply(1, 2, 2, 3, True, 1, 1), AppendReply(1, 3, 2, 3, True, 1, 1))
    assert [lab.raft._state.log.term_at(index) for index in (1, 2, 3, 4)] == [1, 1, 1, 2]


def test_5_3_rejection_makes_the_leader_back_off_by_whole_terms() -> None:
    """Paper 5.3: there is one rejection per conflicting term instead of one per entry. The leader also skips its own
    newer terms.
    """
    lab = Lab(entries=[entry(index, 4) for index in range(2, 50)], term=4)
    lab.become_leader()
    sent = lab.step(AppendReply(1, 2, 5, 49, True, 30, 3))
    assert [message.prev_index for message in select_messages(sent, Append) if message.to == 2] == [1]


def test_5_3_follower_hints_at_the_last_index_that_may_match() -> None:
    lab = Lab(entries=[entry(2, 1), *[entry(index, 3) for index in range(3, 9)]], term=3)
    assert lab.step(append(2, 4, 8, 2)) == [AppendReply(2, 1, 4, 8, True, 2, 1)]


def test_5_3_stale_rejection_is_ignored() -> None:
    lab = Lab()
    lab.become_leader()
    lab.acknowledge(2)
    before = lab.raft.status.progress[2]
    lab.step(AppendReply(1, 2, 2, 1, True, 0, 0))
    assert lab.raft.status.progress[2].match == before.match
    lab.step(AppendReply(1, 3, 2, 17, True, 0, 0))
    assert lab.raft.status.progress[3].next == 2, "a probe is answered by its own refusal only"


# --- paper 5.4: safety -----------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"), [(3, 2, True), (2, 3, True), (9, 1, False), (2, 2, False), (4, 2, True)]
)
def test_5_4_1_vote_is_granted_only_to_a_log_that_is_at_least_as_up_to_date(
    last_index: int, last_term: int, granted: bool
) -> None:
    lab = Lab(entries=[entry(2, 2), entry(3, 2)], term=3)
    assert select_messages(lab.step(vote(2, 4, last_index, last_term)), VoteReply) == [VoteReply(2, 1, 4, granted)]


def test_5_4_2_earlier_term_entries_commit_only_with_a_current_term_entry() -> None:
    """See figure 8 of the paper."""
    lab = Lab(entries=[entry(2, 1)], term=1)
    lab.become_leader()
    lab.acknowledge(2, 3, index=2)
    assert lab.raft.status.commit == 1, "entry 2 is on all members, but of an earlier term"
    lab.acknowledge(2, index=3)
    assert lab.raft.status.commit == 3


def test_6_4_a_new_leader_begins_with_an_empty_entry() -> None:
    lab = Lab()
    sent = lab.become_leader()
    assert [found.kind for found in select_messages(sent, Append)[0].entries] == [EntryKind.EMPTY]


# --- unexpected input ---
def test_late_or_misdirected_replies_are_dropped() -> None:
    lab = Lab()
    for message in (
        AppendReply(1, 2, 1, 5),
        HeartbeatReply(1, 2, 1, 1),
        VoteReply(1, 2, 1, True),
        PreVoteReply(1, 2, 2, True),
        ReadRequest(1, 2, 1, 1),
        AppendReply(9, 2, 1, 5),
    ):
        assert lab.step(message) == []
    assert lab.role is RaftRole.FOLLOWER
    lab.become_leader()
    assert lab.step(AppendReply(1, 9, 2, 2), HeartbeatReply(1, 9, 2, 1), AppendReply(1, 2, 2, 99)) == []
    assert lab.raft.status.progress[2].match == 0


def test_heartbeats_carry_no_commit_beyond_what_the_follower_is_known_to_hold() -> None:
    lab = Lab()
    lab.become_leader()
    lab.acknowledge(2)
    assert {beat.to: beat.commit for beat in select_messages(lab.tick(2), Heartbeat)} == {2: 2, 3: 0}


def test_member_id_zero_and_undelivered_indexes_are_rejected() -> None:
    with pytest.raises(ValueError, match="0 is not a valid Raft ID"):
        Lab(raft_id=0)
    lab = Lab()
    with pytest.raises(InvariantBroken, match="delivered only through"):
        lab.raft.mark_applied(99)
    with pytest.raises(InvariantBroken, match="delivered only through"):
        lab.raft.make_snapshot_meta(99)
    with pytest.raises(InvariantBroken, match="delivered only through"):
        lab.raft.get_delivered_entries(1, 99)
    assert [found.index for found in lab.raft.get_delivered_entries(1, 0)] == []


def test_committed_entries_are_delivered_in_bounded_batches() -> None:
    config = CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, apply_bytes_max=10, applying_entries_max=4)
    lab = Lab(config=config)
    entries = [entry(index, 1, b"12345678") for index in range(2, 10)]
    lab.raft.step(append(2, 1, 1, 1, *entries, commit=9))
    portions = []
    while (ready := lab.raft.ready()) is not None:
        lab.raft.mark_persisted(ready)
        portions.append([found.index for found in ready.committed])
    assert portions == [[1], [2], [3], [4]], "one that is larger than the portion goes alone; four are out"
    lab.raft.mark_applied(4)
    ready = lab.raft.ready()
    assert ready is not None and [found.index for found in ready.committed] == [5]


def test_5_3_follower_does_not_commit_entries_that_the_leader_has_not_confirmed() -> None:
    lab = Lab(entries=[entry(index, 1) for index in range(2, 6)], term=2)
    lab.step(append(2, 3, 1, 1, entry(2, 1), commit=5))
    assert lab.raft.status.commit == 2, "3 to 5 may be of another history"
