"""Tests for members whose disks lose flushed writes, including votes. No committed entry may be lost, and all members
must recover.

Members lose their newest writes at random, as long as fewer than a majority are missing data at any time. No protocol
can survive more than that.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.raft.messages import (
    AddLearner,
    AppendReply,
    Commit,
    Entry,
    HardState,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    RaftMessage,
    RaftSnapshot,
    Remove,
    VoteReply,
)
from swarm.raft.ready import RaftRole, Ready
from swarm.raft.recovery import MemberLogReport, RecoveryBlocked, RecoveryConditions, evaluate_recovery
from tests.raft.net import Disk, Network, Node, make_member
from tests.raft.world import Lab, append, entry, vote

STEPS = 3000
LOST_MAX = 6
"""The maximum number of writes that a disk loses at once."""


class ForgetfulDisk(Disk):
    """A disk that remembers its state before each of the last few writes."""

    def __init__(self, hard_state: HardState, entries: list[Entry]) -> None:
        super().__init__(hard_state, entries)
        self.past: list[tuple[HardState, list[Entry], RaftSnapshot]] = []

    def write(self, ready: Ready) -> None:
        if ready.must_write:
            self.past.append((self.hard_state, list(self.entries), self.snapshot))
            del self.past[:-LOST_MAX]
        super().write(ready)

    def compact(self, through: int) -> None:
        super().compact(through)
        self.past.clear()


class LossyNetwork(Network):
    """A network that immediately does what the actor does for a recovering member: query the other members, and rejoin
    as a new member if they have a leader.
    """

    def __init__(self, seed: int, size: int) -> None:
        self.losses = self.returns = self.rejoins = 0
        super().__init__(seed, size)
        for node in self.nodes.values():
            node.disk = ForgetfulDisk(node.disk.hard_state, node.disk.entries)

    def change(self) -> None:
        """Do nothing. In this network, membership changes only as a result of data loss."""

    def step(self) -> None:
        chance = self.random.random()
        if chance < 0.004:
            self.lose()
        elif chance < 0.05:
            self.look()
        super().step()

    def lose(self) -> None:
        """Crash a random member and discard its newest writes."""
        node = self.random.choice(list(self.nodes.values()))
        disk = node.disk
        others = sum(one.has_gap for one in self.nodes.values() if one is not node)
        voters = min(len(found) for one in self.nodes.values() if (found := one.raft.membership.voters))
        if not isinstance(disk, ForgetfulDisk) or not disk.past or others + 1 > voters // 2:
            return
        self.losses += 1
        node.crash()
        disk.hard_state, disk.entries, disk.snapshot = self.random.choice(disk.past)
        disk.hard_state = evolve(disk.hard_state, commit=min(disk.hard_state.commit, self.end_of(disk)))
        disk.past.clear()
        node.has_gap = True

    def end_of(self, disk: Disk) -> int:
        return disk.entries[-1].index if disk.entries else disk.snapshot.meta.index

    def look(self) -> None:
        """Let each member that is missing data check the other members and try to recover."""
        for node in list(self.nodes.values()):
            if node.up and node.has_gap:
                if node.raft.is_fully_recovered:
                    node.has_gap = False
                elif node.raft._state.is_recovering:
                    self.bring_back(node)

    def bring_back(self, node: Node) -> None:
        leader = self.leader()
        if leader is not None and leader is not node:
            self.join_anew(leader, node)
            return
        seen = [self.log_of(one) for one in self.up() if not {(one.id, node.id), (node.id, one.id)} & self.cut]
        back = evaluate_recovery(self.log_of(node), [log for log in seen if log.raft_id != node.id])
        if isinstance(back, RecoveryConditions):
            self.returns += 1
            node.raft.finish_recovery(back)

    def log_of(self, node: Node) -> MemberLogReport:
        status = node.raft.status
        voters = status.membership.voters
        return MemberLogReport(node.id, status.term, status.last_term, status.last_index, voters, node.has_gap)

    def join_anew(self, leader: Node, node: Node) -> None:
        """Remove the old Raft ID, and create a new member once the removal is committed. The new ID has made no promises."""
        log = leader.raft._state.log
        if node.id in log.membership_at(log.commit).removed:
            del self.nodes[node.id]
            fresh = self.nodes[self.next_id] = Node(self, self.next_id, HardState(), [])
            fresh.disk = ForgetfulDisk(HardState(), [])
            self.next_id += 1
            self.rejoins += 1
        else:
            self.attempt(lambda: leader.raft.change_membership(Remove(node.id)))

    def adopt(self) -> None:
        """Propose adding every node that is not yet a member as a learner."""
        leader = self.leader()
        if leader is not None:
            for node in self.nodes.values():
                if leader.raft.membership.find(node.id) is None:
                    self.attempt(lambda node=node: leader.raft.change_membership(AddLearner(make_member(node.id))))

    def quiet_tick(self) -> None:
        self.look()
        self.adopt()
        super().quiet_tick()


@pytest.mark.parametrize("size", [2, 3, 5])
@pytest.mark.parametrize("seed", range(8))
def test_no_committed_entry_is_lost_if_a_minority_of_disks_lose_writes(seed: int, size: int) -> None:
    net = LossyNetwork(seed, size)
    for _ in range(STEPS):
        net.step()
        if net.random.random() < 0.01:
            net.adopt()
    net.settle(2000)
    assert net.losses


def test_recovering_member_sends_no_messages() -> None:
    lab = Lab(is_recovering=True)
    assert lab.tick(100) == []
    assert lab.step(append(2, 1, 1, 1, entry(2, 1)), vote(2, 2), PreVote(1, 2, 2, 9, 9)) == []
    assert lab.role is RaftRole.FOLLOWER


def test_recovered_member_votes_only_for_complete_logs() -> None:
    """The member may have voted in the newest known term and may have acknowledged the newest entry."""
    lab = Lab(is_recovering=True)
    lab.raft.finish_recovery(RecoveryConditions(term=4, last_term=3, last_index=9))
    assert lab.step(vote(2, 4, 9, 3)) == [VoteReply(2, 1, 4, False)]
    assert lab.step(vote(3, 5, 8, 3)) == [VoteReply(3, 1, 5, False)]
    assert lab.step(PreVote(1, 3, 6, 8, 3)) == [PreVoteReply(3, 1, 5, False)]
    assert lab.step(vote(2, 5, 9, 3)) == [VoteReply(2, 1, 5, True)]
    lab.tick(100)
    assert lab.role is RaftRole.FOLLOWER, "it lacks entries itself"
    assert not lab.raft.is_fully_recovered
    new = [entry(index, 3) for index in range(2, 10)]
    assert lab.step(append(2, 5, 1, 1, *new)) == [AppendReply(2, 1, 5, 9)]
    assert lab.raft.is_fully_recovered


def test_recovery_completes_only_once_term_and_vote_are_durable() -> None:
    """The record of the gap used to be cleared first. After a crash between the two writes, the member could have voted
    twice in that term.
    """
    lab = Lab(is_recovering=True)
    lab.disk_works = False
    lab.raft.finish_recovery(RecoveryConditions(term=4, last_term=1, last_index=1))
    lab.out()
    assert not lab.raft.is_fully_recovered
    lab.flush()
    assert lab.raft.is_fully_recovered


def make_member_log(
    raft_id: int, last_index: int, *, last_term: int = 1, voters: int = 3, has_lost: bool = False
) -> MemberLogReport:
    return MemberLogReport(raft_id, raft_id, last_term, last_index, frozenset(range(1, voters + 1)), has_lost)


def test_automatic_recovery_needs_all_voters_and_a_majority_without_loss() -> None:
    lossy = make_member_log(2, 5, has_lost=True)
    assert evaluate_recovery(lossy, [make_member_log(1, 9), make_member_log(3, 7)]) == RecoveryConditions(3, 1, 9)
    assert evaluate_recovery(lossy, [make_member_log(3, 7)]) == RecoveryBlocked(frozenset({1}), 0), (
        "member 1 may have more than both"
    )
    assert evaluate_recovery(lossy, [make_member_log(1, 9, has_lost=True), make_member_log(3, 7)]) == RecoveryBlocked(
        frozenset(), 2
    )
    assert evaluate_recovery(
        make_member_log(2, 5), [make_member_log(1, 9), make_member_log(3, 7)]
    ) == RecoveryConditions(3, 1, 9)


def test_single_manager_recovers_unless_writes_are_known_to_be_lost() -> None:
    assert evaluate_recovery(make_member_log(1, 5, voters=1), []) == RecoveryConditions(1, 1, 5)
    assert evaluate_recovery(make_member_log(1, 5, voters=1, has_lost=True), []) == RecoveryBlocked(frozenset(), 1)


def test_recovery_waits_for_the_voters_of_the_newest_log() -> None:
    assert evaluate_recovery(make_member_log(1, 5, voters=2), [make_member_log(2, 9, voters=3)]) == RecoveryBlocked(
        frozenset({3}), 0
    )


# --- disks that were silently rolled back ---
@pytest.mark.parametrize("message", [Heartbeat(1, 2, 1, 5, 1), Commit(1, 2, 1, 5)])
def test_member_enters_recovery_if_the_leader_commit_exceeds_its_log(message: RaftMessage) -> None:
    """A leader never sends a member a commit index beyond what that member has acknowledged."""
    lab = Lab()
    assert lab.step(evolve(message, commit=1)) == [HeartbeatReply(2, 1, 1, 1, 1)] * isinstance(message, Heartbeat)
    assert not lab.raft.is_recovering
    assert lab.step(message, vote(3, 2, 9, 9), append(2, 1, 1, 1, entry(2, 1))) == []
    assert lab.raft.is_recovering and lab.raft.forgotten == 5 and lab.raft.leader == 0
    lab.raft.finish_recovery(RecoveryConditions(term=1, last_term=1, last_index=5))
    assert not lab.raft.is_recovering and not lab.raft.forgotten


def make_pre_vote_reply(voter: int, granted: bool) -> PreVoteReply:
    return PreVoteReply(1, voter, 2 if granted else 1, granted)


def test_freshly_started_member_yields_to_a_voter_that_rejects_it() -> None:
    """Otherwise the member and one other member that lacks the newest entries would form a majority."""
    lab = Lab(wary=True)
    lab.tick(10)
    lab.step(make_pre_vote_reply(2, True))
    assert lab.role is RaftRole.PRE_CANDIDATE
    lab.step(make_pre_vote_reply(3, False))
    assert lab.role is RaftRole.FOLLOWER and lab.draws[-1] == (10, 19), "the other one has time to win"
    lab.tick(10)
    lab.step(make_pre_vote_reply(2, True), make_pre_vote_reply(3, True))
    assert lab.role is RaftRole.CANDIDATE


def test_freshly_started_member_waits_only_briefly_for_a_voter_that_is_down() -> None:
    lab = Lab(wary=True)
    attempts = 0
    while lab.role is not RaftRole.CANDIDATE:
        attempts += any(isinstance(sent, PreVote) for sent in lab.tick())
        lab.step(make_pre_vote_reply(2, True))
    assert attempts == 4


def test_majority_suffices_after_seeing_a_leader_or_after_a_few_seconds() -> None:
    led, late = Lab(wary=True), Lab(wary=True)
    led.step(Heartbeat(1, 2, 1, 1, 1))
    late.tick(50)
    for lab in (led, late):
        while lab.role is not RaftRole.PRE_CANDIDATE:
            lab.tick()
        lab.step(make_pre_vote_reply(3, False), make_pre_vote_reply(2, True))
        assert lab.role is RaftRole.CANDIDATE
