"""Checks Raft components against slow but obvious reference models: quorum arithmetic by counting, the log as a
dictionary, and the codec by round trip.
"""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.raft import codec
from swarm.raft.bootstrap import bootstrap_cluster, force_new_cluster
from swarm.raft.codec import BadMessage
from swarm.raft.config import Config
from swarm.raft.errors import InvariantBroken
from swarm.raft.log import Log
from swarm.raft.messages import (
    Append,
    AppendReply,
    Commit,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    Member,
    PreVote,
    PreVoteReply,
    RaftMembership,
    RaftMessage,
    ReadReply,
    ReadRequest,
    Removed,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from swarm.raft.rules import quorum
from tests.examples import examples
from tests.raft.net import make_member

ids = st.sets(st.integers(1, 7), max_size=7)


# --- quorum ----------------------------------------------------------------------------------------------------------
@given(ids, st.dictionaries(st.integers(1, 9), st.integers(0, 6)))
def test_quorum_index_matches_brute_force_counting(voters: set[int], acked: dict[int, int]) -> None:
    best = 0
    for number in range(7):
        if voters and 2 * sum(acked.get(voter, 0) >= number for voter in voters) > len(voters):
            best = number
    assert quorum.compute_quorum_index([acked.get(voter, 0) for voter in voters]) == best


@given(ids, st.dictionaries(st.integers(1, 9), st.booleans()))
def test_vote_result_matches_the_best_and_worst_case_outcomes(voters: set[int], votes: dict[int, bool]) -> None:
    def wins(all_votes: dict[int, bool]) -> bool:
        return 2 * sum(all_votes[voter] for voter in voters) > len(voters)

    best = {voter: votes.get(voter, True) for voter in voters}
    worst = {voter: votes.get(voter, False) for voter in voters}
    wanted = (
        quorum.VoteResult.WON if wins(worst) else quorum.VoteResult.PENDING if wins(best) else quorum.VoteResult.LOST
    )
    assert quorum.tally_votes(voters, votes) is wanted


@given(ids, ids, st.integers(1, 7))
def test_removal_reports_the_remaining_quorum(voters: set[int], reachable: set[int], target: int) -> None:
    after = quorum.evaluate_removal(voters, reachable, target)
    rest = {voter for voter in voters if voter != target}
    assert after.keeps_quorum == (2 * len(rest & reachable) > len(rest))
    assert (after.voters, after.reachable) == (len(voters), len(voters & reachable))


@given(ids, ids)
def test_quorum_is_active_only_with_a_majority(voters: set[int], active: set[int]) -> None:
    assert quorum.has_active_majority(voters, active.__contains__) == (2 * len(voters & active) > len(voters))


# --- the log ---------------------------------------------------------------------------------------------------------
class SlowLog:
    """A reference model of the log as a mapping from index to term, without lists, offsets or write markers."""

    def __init__(self) -> None:
        self.terms = {0: 0}
        self.disk = {0: 0}
        self.writes: list[dict[int, int]] = []
        self.commit = 0

    @property
    def last(self) -> int:
        return max(self.terms)

    def accept(self, prev: int, terms: list[int]) -> None:
        for place, term in enumerate(terms, prev + 1):
            if self.terms.get(place) != term:
                self.terms = {index: known for index, known in self.terms.items() if index < place}
                self.terms[place] = term

    def take(self) -> None:
        self.writes.append(dict(self.terms))

    def written(self) -> None:
        self.disk = self.writes.pop(0)

    def persisted(self) -> int:
        """Return the highest index up to which the disk, all in-flight writes, and memory agree."""
        index = 0
        while all(index + 1 in one for one in (self.disk, self.terms, *self.writes)) and all(
            one[index + 1] == self.terms[index + 1] for one in (self.disk, *self.writes)
        ):
            index += 1
        return index


steps = st.lists(
    st.tuples(st.sampled_from(["append", "accept", "take", "written", "commit"]), st.integers(0, 6), st.integers(0, 3)),
    max_size=40,
)


@settings(max_examples=examples(300))
@given(steps)
def test_log_agrees_with_the_reference_model(script: list[tuple[str, int, int]]) -> None:
    log, twin, term = Log(SnapshotMeta(), [], 0), SlowLog(), 1
    for verb, place, count in script:
        if verb == "append":
            term += place % 2
            entries = [Entry(log.last_index + n, term, EntryKind.NORMAL, b"") for n in range(1, count + 1)]
            twin.accept(twin.last, [term] * count)
            log.append(entries)
        elif verb == "accept":
            term += 1
            prev = max(twin.commit, twin.last - place)
            assert log.matches(prev, twin.terms[prev])
            entries = [Entry(prev + n, term, EntryKind.NORMAL, b"") for n in range(1, count + 1)]
            twin.accept(prev, [term] * count)
            assert log.append_from_leader(prev, entries) == prev + count
        elif verb == "take":
            twin.take()
            log.start_write()
        elif verb == "written" and twin.writes:
            twin.written()
            log.finish_write()
        elif verb == "commit":
            twin.commit = max(twin.commit, min(twin.last, twin.commit + count))
            log.commit = twin.commit
        assert log.last_index == twin.last
        assert [log.term_at(index) for index in range(twin.last + 2)] == [
            *[twin.terms[index] for index in range(twin.last + 1)],
            None,
        ]
        assert log.persisted <= twin.persisted(), "never claims more than is durable and stands"
        if not twin.writes:
            untaken = min((index for index in twin.terms if twin.disk.get(index) != twin.terms[index]), default=None)
            assert log.persisted == (twin.last if untaken is None else untaken - 1)


@given(st.lists(st.integers(0, 2), min_size=1, max_size=12), st.integers(0, 14), st.integers(0, 8))
def test_last_possibly_matching_index_agrees_with_a_linear_search(rises: list[int], index: int, term: int) -> None:
    terms, entries = 1, []
    for place, rise in enumerate(rises, 1):
        terms += rise
        entries.append(Entry(place, terms, EntryKind.NORMAL, b""))
    log = Log(SnapshotMeta(), entries, 0)
    wanted = max(
        place for place in range(len(entries) + 1) if place <= index and (place == 0 or entries[place - 1].term <= term)
    )
    assert log.find_conflict_by_term(index, term) == (wanted, log.term_at(wanted))


@given(st.lists(st.integers(0, 30), max_size=10), st.integers(1, 10), st.integers(0, 60), st.integers(1, 10))
def test_slices_are_as_long_as_the_limits_allow_and_never_empty(
    sizes: list[int], low: int, limit: int, count: int
) -> None:
    entries = [Entry(place, 1, EntryKind.NORMAL, b"x" * size) for place, size in enumerate(sizes, 1)]
    log = Log(SnapshotMeta(), entries, 0)
    found = log.slice(low, len(sizes), limit, count)
    wanted = [entry for entry in entries if entry.index >= low][:count]
    while len(wanted) > 1 and sum(len(entry.data) for entry in wanted) > limit:
        wanted.pop()
    assert list(found) == wanted


def membership_entry(index: int, term: int, *raft_ids: int) -> Entry:
    membership = RaftMembership(tuple(make_member(raft_id) for raft_id in raft_ids))
    return Entry(index, term, EntryKind.MEMBERSHIP, codec.encode_membership(membership))


def test_membership_follows_log_truncation_and_compaction() -> None:
    entries = [membership_entry(1, 1, 1), Entry(2, 1, EntryKind.NORMAL, b""), membership_entry(3, 1, 1, 2)]
    log = Log(SnapshotMeta(), entries, 1)
    assert (log.voters, log.membership_index) == ({1, 2}, 3)
    assert log.membership_at(2).voters == {1}
    log.append_from_leader(2, [Entry(3, 2, EntryKind.NORMAL, b"")])
    assert (log.voters, log.membership_index) == ({1}, 1)
    log.commit = 3
    log.snapshot = SnapshotMeta(3, 2, log.membership)
    log.append([membership_entry(4, 2, 1, 2, 3)])
    log.compact(2)
    assert log.first_index == 3 and log.membership_at(3).voters == {1}
    with pytest.raises(InvariantBroken, match="index 2 was compacted"):
        Log(SnapshotMeta(5, 1, RaftMembership()), [], 5).membership_at(2)
    with pytest.raises(InvariantBroken, match="compacted"):
        log.slice(1, 2, 1, 1)


# --- on-disk state ---
def make_entries(*places: tuple[int, int]) -> list[Entry]:
    return [Entry(index, term, EntryKind.NORMAL, b"") for index, term in places]


def test_a_log_and_a_snapshot_join_without_a_gap() -> None:
    meta = SnapshotMeta(5, 2, RaftMembership())
    log = Log(meta, make_entries((3, 1), (4, 2), (5, 2), (6, 2)), 6)
    assert (log.first_index, log.last_index, log.term_at(3)) == (4, 6, 1), "the first entry is kept for its term"
    assert Log(meta, make_entries((6, 2), (7, 2)), 5).first_index == 6
    assert Log(meta, make_entries((1, 1), (2, 1)), 2).last_index == 5, "a log that ends before the snapshot is void"
    assert Log(meta, make_entries((4, 1), (5, 1), (6, 1)), 5).last_index == 5, "so is one of another history"
    assert Log(meta, [], 0).commit == 5


@pytest.mark.parametrize(
    ("entries", "commit", "text"),
    [
        (make_entries((7, 2)), 5, "begins at index 7"),
        (make_entries((6, 2), (8, 2)), 5, "has entry 8 where entry 7 was expected"),
        (make_entries((6, 2)), 9, "was committed through index 9"),
    ],
)
def test_inconsistent_on_disk_state_is_rejected(entries: list[Entry], commit: int, text: str) -> None:
    with pytest.raises(InvariantBroken, match=text):
        Log(SnapshotMeta(5, 2, RaftMembership()), entries, commit)


def test_overwriting_committed_entries_is_rejected() -> None:
    log = Log(SnapshotMeta(), make_entries((1, 1), (2, 1)), 2)
    with pytest.raises(InvariantBroken, match="the log is committed through index 2"):
        log.append_from_leader(0, make_entries((1, 2)))
    with pytest.raises(InvariantBroken, match="snapshot at index 2"):
        log.restore(SnapshotMeta(2, 1, RaftMembership()))


def test_force_new_cluster_keeps_the_log_and_leaves_one_member() -> None:
    hard_state, entries = bootstrap_cluster([make_member(3), make_member(1), make_member(2)])
    entries += make_entries((2, 1), (3, 4))
    forced = force_new_cluster(hard_state, SnapshotMeta(), entries, make_member(2))
    assert forced.hard_state == HardState(5, 2, 4)
    assert (forced.entry.index, forced.entry.term) == (4, 5)
    alone = codec.decode_membership(forced.entry.data)
    assert alone == RaftMembership((make_member(2),), (1, 3))
    assert [one.raft_id for one in forced.lost] == [1, 3]
    later = force_new_cluster(
        HardState(9, 1, 7), SnapshotMeta(7, 6, RaftMembership((make_member(2), make_member(5)))), [], make_member(2)
    )
    assert (later.entry.index, later.entry.term, [one.raft_id for one in later.lost]) == (8, 10, [5])


# --- the codec -------------------------------------------------------------------------------------------------------
numbers = st.integers(0, (1 << 63) - 1)
members = st.builds(Member, numbers, st.text(max_size=5), st.text(max_size=5), st.booleans())
memberships = st.builds(
    RaftMembership, st.lists(members, max_size=3).map(tuple), st.lists(numbers, max_size=3).map(tuple)
)
metas = st.builds(SnapshotMeta, numbers, numbers, memberships)
head = (numbers, numbers, numbers)


@st.composite
def appends(draw: st.DrawFn) -> Append:
    prev = draw(st.integers(0, 1 << 40))
    kinds = draw(st.lists(st.tuples(st.integers(1, 3), st.sampled_from(EntryKind), st.binary(max_size=8)), max_size=5))
    entries = tuple(Entry(prev + place, term, kind, data) for place, (term, kind, data) in enumerate(kinds, 1))
    return Append(draw(numbers), draw(numbers), draw(numbers), prev, draw(numbers), draw(numbers), entries)


messages: st.SearchStrategy[RaftMessage] = st.one_of(
    appends(),
    st.builds(PreVote, *head, numbers, numbers),
    st.builds(PreVoteReply, *head, st.booleans()),
    st.builds(Vote, *head, numbers, numbers, st.booleans()),
    st.builds(VoteReply, *head, st.booleans()),
    st.builds(AppendReply, *head, numbers, st.booleans(), numbers, numbers),
    st.builds(Heartbeat, *head, numbers, numbers),
    st.builds(HeartbeatReply, *head, numbers),
    st.builds(Commit, *head, numbers),
    st.builds(SnapshotChunk, *head, metas, numbers, numbers, st.binary(max_size=9)),
    st.builds(SnapshotReply, *head, numbers, numbers, st.booleans(), st.booleans()),
    st.builds(ReadRequest, *head, numbers),
    st.builds(ReadReply, *head, numbers, numbers),
    st.builds(TimeoutNow, *head),
    st.builds(Removed, *head),
)


@settings(max_examples=examples(300))
@given(messages)
def test_every_message_round_trips(message: RaftMessage) -> None:
    decoded = codec.decode(codec.encode(message))
    assert decoded == message and type(decoded) is type(message)


@given(memberships, metas)
def test_memberships_and_snapshot_metadata_round_trip(membership: RaftMembership, meta: SnapshotMeta) -> None:
    assert codec.decode_membership(codec.encode_membership(membership)) == membership
    assert codec.decode_snapshot_meta(codec.encode_snapshot_meta(meta)) == meta


@given(messages, st.data())
def test_truncated_or_flipped_bytes_raise_only_bad_message(message: RaftMessage, data: st.DataObject) -> None:
    raw = bytearray(codec.encode(message))
    place = data.draw(st.integers(0, len(raw) - 1))
    with pytest.raises(BadMessage):
        codec.decode(bytes(raw[:place]))
    raw[place] ^= 1 << data.draw(st.integers(0, 7))
    try:
        codec.decode(bytes(raw))
    except BadMessage:
        pass


@pytest.mark.parametrize("bad", [b"", b"\xc0", b"\x91\x63", b"\x95\x07\x01\x01\x01\xa1x"])
def test_bytes_that_are_not_a_message_are_rejected(bad: bytes) -> None:
    with pytest.raises(BadMessage, match="as a Raft message"):
        codec.decode(bad)


def test_error_for_a_corrupt_entry_omits_its_data() -> None:
    """One wrong byte makes the data decode as an invalid string, and the data may be a password."""
    entry = Entry(1, 1, EntryKind.NORMAL, b"\xffhunter2")
    raw = codec.encode(Append(1, 2, 1, 0, 0, 0, (entry,)))
    with pytest.raises(BadMessage, match="UnicodeDecodeError") as refused:
        codec.decode(raw.replace(b"\xc4\x08\xff", b"\xd9\x08\xff"))
    assert "hunter2" not in str(refused.value) + repr(entry)


def test_number_of_terms_and_kinds_must_match_the_entries() -> None:
    import msgpack

    with pytest.raises(BadMessage):
        codec.decode(msgpack.packb((5, 1, 2, 3, 0, 0, 0, [1, 2], 0, [b"a"])))


def test_heartbeat_period_must_be_below_the_election_timeout() -> None:
    with pytest.raises(ValueError, match="must be less than"):
        Config(election_ticks=5, heartbeat_ticks=5)
