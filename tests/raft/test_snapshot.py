"""Tests for snapshots: chunks that are lost, duplicated or from another sender, installation, and which followers
compaction waits for.

See section 7 and figure 13 of the paper, thesis 5.1 (what a snapshot represents, when it is installed, and which
entries are kept), and thesis 5.3 (taking a snapshot while the log grows). Numbered chunks with their own window are
specific to this implementation.
"""

from __future__ import annotations

import pytest

from swarm.raft.errors import InvariantBroken
from swarm.raft.messages import (
    Append,
    AppendReply,
    HeartbeatReply,
    RaftMembership,
    Removed,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotReply,
)
from swarm.raft.progress import ProgressState
from tests.raft.net import make_member
from tests.raft.world import CONFIG, Lab, append, entry, select_messages

THREE = RaftMembership((make_member(1), make_member(2), make_member(3)))
META = SnapshotMeta(10, 2, THREE)
CHUNKS = [b"a", b"b", b"c", b"d"]


def make_chunk(number: int, meta: SnapshotMeta = META, sender: int = 2, total: int = 4) -> SnapshotChunk:
    return SnapshotChunk(1, sender, 2, meta, number, total, CHUNKS[number])


def make_reply(next_number: int, **more: bool) -> SnapshotReply:
    return SnapshotReply(2, 1, 2, 10, next_number, **more)


def make_compacted_leader(config: object = CONFIG) -> Lab:
    """Return a leader whose log starts at index 8, and whose follower 3 has none of those entries."""
    lab = Lab(entries=[entry(index, 1) for index in range(2, 8)], config=config)  # type: ignore[arg-type]
    lab.become_leader()
    lab.acknowledge(2)
    meta = lab.raft.make_snapshot_meta(7)
    assert meta is not None and meta.membership == THREE
    lab.raft._state.progress[3].active = False
    assert lab.raft.record_snapshot(meta, kept_entries=0) == 7
    lab.beat_back(3)
    lab.step(AppendReply(1, 3, 2, 7, True, 1, 1))
    return lab


def supply_chunks(lab: Lab, total: int = 4) -> list[SnapshotChunk]:
    """Supply the requested chunks, and return the chunk messages that are sent."""
    wanted = [one for ready in lab.taken for one in ready.chunks_wanted]
    for ready in lab.taken:
        object.__setattr__(ready, "chunks_wanted", ())
    for one in wanted:
        lab.raft.supply_chunk(one, total, CHUNKS[one.number])
    return select_messages(lab.out(), SnapshotChunk)


# --- receiving -------------------------------------------------------------------------------------------------------
def test_chunks_in_order_make_a_snapshot_that_is_acknowledged_once_durable() -> None:
    lab = Lab()
    for number in range(3):
        assert lab.step(make_chunk(number)) == [make_reply(number + 1)]
    lab.disk_works = False
    assert lab.step(make_chunk(3)) == []
    ready = lab.readies[-1]
    assert ready.snapshot is not None and ready.snapshot.chunks == (b"a", b"b", b"c", b"d")
    assert ready.must_write and ready.hard_state is not None and ready.hard_state.commit == 10
    assert lab.flush() == [make_reply(4, installed=True)]
    assert (lab.raft.first_index, lab.raft.last_index, lab.raft.delivered) == (11, 10, 10)
    assert lab.raft.membership == THREE


def test_lost_chunk_is_requested_again_and_a_duplicate_counts_once() -> None:
    lab = Lab()
    lab.step(make_chunk(0))
    assert lab.step(make_chunk(2)) == [make_reply(1, gap=True)]
    assert lab.step(make_chunk(0)) == [make_reply(1)]
    lab.step(make_chunk(1), make_chunk(2), make_chunk(3))
    assert lab.raft.last_index == 10


def test_snapshot_transfer_must_start_with_a_valid_first_chunk() -> None:
    lab = Lab()
    assert lab.step(make_chunk(2)) == [make_reply(0, gap=True)]
    assert lab.step(make_chunk(0, total=0)) == [make_reply(0, gap=True)]
    assert lab.step(make_chunk(0, total=100_000_000)) == [make_reply(0, gap=True)]


def test_chunks_of_two_senders_are_never_mixed() -> None:
    lab = Lab()
    lab.step(make_chunk(0), make_chunk(1))
    again = SnapshotChunk(1, 3, 3, META, 2, 4, b"other")
    assert lab.step(again) == [SnapshotReply(3, 1, 3, 10, 0, gap=True)]


def test_snapshot_of_already_committed_entries_is_not_installed() -> None:
    lab = Lab(entries=[entry(index, 2) for index in range(2, 12)], term=2, commit=10)
    assert lab.step(make_chunk(0)) == [make_reply(4, installed=True)]
    assert lab.raft.last_index == 11
    assert not any(ready.snapshot for ready in lab.taken)


def test_7_a_log_that_holds_the_snapshots_last_entry_keeps_what_follows() -> None:
    """Paper section 7: entries covered are committed, entries after it are retained."""
    lab = Lab(entries=[entry(index, 2) for index in range(2, 13)], term=2)
    lab.step(*[make_chunk(number) for number in range(4)])
    assert (lab.raft.last_index, lab.raft.status.commit) == (12, 10)
    assert not any(ready.snapshot for ready in lab.taken)


def test_7_log_that_conflicts_with_the_snapshot_is_discarded_entirely() -> None:
    lab = Lab(entries=[entry(index, 1) for index in range(2, 13)], term=2)
    lab.disk_works = False
    lab.step(append(2, 2, 12, 1, entry(13, 2)))
    lab.step(*[make_chunk(number) for number in range(4)])
    assert lab.raft.last_index == 10
    lab.flush(1)
    assert lab.raft.status.persisted == 0, "what the earlier write made durable is void"
    lab.flush()
    assert lab.raft.status.persisted == 10
    assert lab.step(append(2, 2, 10, 2, entry(11, 2))) == []
    assert lab.flush() == [AppendReply(2, 1, 2, 11)]


def test_partial_snapshot_is_dropped_when_the_entries_arrive_instead() -> None:
    lab = Lab()
    lab.step(make_chunk(0))
    entries = [entry(index, 2) for index in range(2, 12)]
    lab.step(append(2, 2, 1, 1, *entries, commit=11))
    assert lab.raft._state.incoming is None


def test_member_learns_of_its_removal_from_a_snapshot() -> None:
    lab = Lab()
    meta = SnapshotMeta(10, 2, RaftMembership((make_member(2), make_member(3)), (1,)))
    lab.step(make_chunk(0, meta, total=1))
    assert lab.raft.is_removed


# --- sending ---------------------------------------------------------------------------------------------------------
def test_a_follower_that_needs_compacted_entries_gets_the_snapshot_in_a_window() -> None:
    config = CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, snapshot_window=2)
    lab = make_compacted_leader(config)
    assert lab.raft.status.progress[3].state is ProgressState.SNAPSHOT
    assert lab.raft.snapshots_in_transfer == {7}
    assert [sent.number for sent in supply_chunks(lab)] == [0], "how many there are is not known yet"
    assert [sent.number for sent in supply_chunks(lab)] == [1]
    lab.step(SnapshotReply(1, 3, 2, 7, 1))
    assert [sent.number for sent in supply_chunks(lab)] == [2]
    lab.step(SnapshotReply(1, 3, 2, 7, 3))
    assert [sent.number for sent in supply_chunks(lab)] == [3]
    sent = lab.step(SnapshotReply(1, 3, 2, 7, 4, installed=True))
    assert lab.raft.status.progress[3].state is ProgressState.REPLICATE
    assert [message.prev_index for message in select_messages(sent, Append) if message.to == 3] == [7]
    assert lab.raft.snapshots_in_transfer == frozenset()


def test_gap_rewinds_the_transfer_only_once() -> None:
    lab = make_compacted_leader()
    supply_chunks(lab)
    assert [sent.number for sent in supply_chunks(lab)] == [1, 2, 3]
    lab.step(SnapshotReply(1, 3, 2, 7, 1))
    lab.step(SnapshotReply(1, 3, 2, 7, 1, gap=True))
    assert [sent.number for sent in supply_chunks(lab)] == [1, 2, 3]
    lab.step(SnapshotReply(1, 3, 2, 7, 1, gap=True), SnapshotReply(1, 3, 2, 7, 1))
    assert supply_chunks(lab) == []


def test_stalled_transfer_resumes_where_it_stopped() -> None:
    lab = make_compacted_leader()
    supply_chunks(lab)
    supply_chunks(lab)
    lab.step(SnapshotReply(1, 3, 2, 7, 2))
    for _ in range(10):
        lab.beat_back(2, 3)
        lab.tick()
    assert [sent.number for sent in supply_chunks(lab)] == [2, 3]


def test_a_silent_follower_is_not_sent_a_snapshot_until_it_answers() -> None:
    lab = make_compacted_leader()
    lab.tick(10)
    for _ in range(10):
        lab.beat_back(2)
        lab.tick()
    assert lab.raft.status.progress[3].state is ProgressState.PROBE
    lab.taken.clear()
    lab.beat_back(3)
    assert [one.to for ready in lab.taken for one in ready.chunks_wanted] == [3]


def test_unavailable_chunk_restarts_the_transfer_with_the_newest_snapshot() -> None:
    lab = make_compacted_leader()
    wanted = lab.taken[-1].chunks_wanted[0]
    lab.raft.report_snapshot(3, ok=True)
    lab.raft.report_snapshot(9, ok=False)
    assert lab.raft.snapshots_in_transfer == {7}
    lab.raft.propose(b"x")
    lab.out()
    lab.acknowledge(2)
    newer = lab.raft.make_snapshot_meta(9)
    assert newer is not None
    lab.raft.record_snapshot(newer, kept_entries=0)
    assert lab.raft.snapshots_in_transfer == {7}, "a newer snapshot does not restart a transfer"
    lab.raft.report_snapshot(3, ok=False)
    lab.out()
    assert lab.raft.snapshots_in_transfer == {9}
    lab.raft.supply_chunk(wanted, 4, b"a")
    assert select_messages(lab.out(), SnapshotChunk) == [], "the old one is not wanted any more"


def test_replies_for_another_snapshot_are_dropped() -> None:
    lab = make_compacted_leader()
    supply_chunks(lab)
    before = lab.raft._state.progress[3].transfer
    lab.step(SnapshotReply(1, 3, 2, 5, 4, installed=True), SnapshotReply(1, 2, 2, 7, 1))
    assert lab.raft._state.progress[3].transfer is before
    assert lab.raft.status.progress[3].match == 0


def test_acknowledged_entries_cancel_the_snapshot_transfer() -> None:
    lab = make_compacted_leader()
    lab.acknowledge(3)
    assert lab.raft.status.progress[3].state is ProgressState.REPLICATE


# --- compaction ------------------------------------------------------------------------------------------------------
def test_compaction_keeps_entries_for_slow_followers() -> None:
    lab = Lab(entries=[entry(index, 1) for index in range(2, 101)])
    lab.become_leader()
    lab.settle()
    lab.out()
    meta = lab.raft.make_snapshot_meta(101)
    assert meta is not None
    assert lab.raft.record_snapshot(meta, kept_entries=20) == 81
    assert lab.raft.first_index == 82
    assert lab.raft.snapshot_index == 101
    assert lab.raft.make_snapshot_meta(101) is None
    assert lab.raft.record_snapshot(meta, kept_entries=50) == 81, "never back"


@pytest.mark.parametrize(("hold", "first"), [(1000, 11), (30, 72)])
def test_compaction_waits_for_live_followers_up_to_a_limit(hold: int, first: int) -> None:
    config = CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, compaction_hold_entries=hold)
    lab = Lab(entries=[entry(index, 1) for index in range(2, 101)], config=config)
    lab.become_leader()
    lab.acknowledge(2)
    lab.acknowledge(3, index=10)
    meta = lab.raft.make_snapshot_meta(101)
    assert meta is not None
    lab.raft.record_snapshot(meta, kept_entries=0)
    assert lab.raft.first_index == first


def test_compaction_does_not_wait_if_the_log_exceeds_its_byte_limit() -> None:
    config = CONFIG.__class__(election_ticks=10, heartbeat_ticks=2, compaction_hold_bytes=50)
    lab = Lab(entries=[entry(index, 1) for index in range(2, 101)], config=config)
    lab.become_leader()
    lab.acknowledge(2)
    lab.acknowledge(3, index=10)
    meta = lab.raft.make_snapshot_meta(101)
    assert meta is not None
    lab.raft.record_snapshot(meta, kept_entries=0)
    assert lab.raft.first_index == 102
    assert lab.raft.log_bytes == 0


def test_newer_snapshot_from_the_leader_supersedes_a_local_one() -> None:
    lab = Lab(entries=[entry(2, 1)], commit=2)
    lab.out()
    lab.step(*[make_chunk(number) for number in range(4)])
    assert lab.raft.make_snapshot_meta(2) is None
    lab.raft.record_snapshot(SnapshotMeta(2, 1, THREE), kept_entries=0)
    assert lab.raft.snapshot_index == 10


def test_removed_member_that_is_far_behind_is_notified() -> None:
    lab = make_compacted_leader()
    lab.raft._state.log.snapshot = SnapshotMeta(7, 1, RaftMembership((make_member(1), make_member(2)), (3,)))
    lab.raft._state.log._memberships = [(7, RaftMembership((make_member(1), make_member(2)), (3,)))]
    assert select_messages(lab.beat_back(3), Removed)


def test_compacted_entries_cannot_be_redelivered() -> None:
    lab = make_compacted_leader()
    with pytest.raises(InvariantBroken, match="compacted"):
        lab.raft.get_delivered_entries(2, 7)
    assert [found.index for found in lab.raft.get_delivered_entries(8, 8)] == [8]


def test_snapshot_does_not_replace_committed_entries_that_the_leader_lacks() -> None:
    """The member used to reject the leader's entries, but then lost its own as soon as the leader compacted its log."""
    lab = Lab(entries=[entry(2, 1)], commit=2)
    lab.step(append(2, 2, 1, 1, entry(2, 2)))
    assert lab.step(*[make_chunk(number) for number in range(4)]) == []
    assert (lab.raft.differs_at, lab.raft.last_index, lab.taken[-1].snapshot) == (2, 2, None)


def test_member_with_a_diverged_committed_log_is_sent_no_snapshot() -> None:
    lab = make_compacted_leader()
    supply_chunks(lab)
    for _ in range(6):
        lab.step(HeartbeatReply(1, 3, lab.term, 0, 9, differs_at=2))
        lab.beat_back(2)
        lab.tick(5)
        assert supply_chunks(lab) == []
    lab.beat_back(3)
    assert supply_chunks(lab), "its disk is a new one"
