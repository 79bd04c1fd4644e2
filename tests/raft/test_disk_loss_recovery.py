"""Members whose disks lose what they had flushed, votes included: nothing that was committed is lost, and all come back.

Each loses its newest writes at random, as long as fewer than a majority lack anything at a time: no protocol survives more.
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
from swarm.raft.recovery import MemberLog, Return, ReturnBlocked, way_back
from tests.raft.net import Disk, Network, Node, member
from tests.raft.world import Lab, append, entry, vote

STEPS = 3000
LOST_MAX = 6
"""Writes that a disk forgets at once."""


class ForgetfulDisk(Disk):
    """Knows how it was a few writes ago."""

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
    """What an actor does for a silent member is done here at once: it asks the others, and joins anew when they have a leader."""

    def __init__(self, seed: int, size: int) -> None:
        self.losses = self.returns = self.rejoins = 0
        super().__init__(seed, size)
        for node in self.nodes.values():
            node.disk = ForgetfulDisk(node.disk.hard_state, node.disk.entries)

    def change(self) -> None:
        """Members come and go by their losses alone."""

    def step(self) -> None:
        chance = self.random.random()
        if chance < 0.004:
            self.lose()
        elif chance < 0.05:
            self.look()
        super().step()

    def lose(self) -> None:
        """One that is down, or goes down now, comes back without its newest writes."""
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
        """Members that lack something look after the others."""
        for node in list(self.nodes.values()):
            if node.up and node.has_gap:
                if node.raft.is_complete:
                    node.has_gap = False
                elif node.raft._state.is_recovering:
                    self.bring_back(node)

    def bring_back(self, node: Node) -> None:
        leader = self.leader()
        if leader is not None and leader is not node:
            self.join_anew(leader, node)
            return
        seen = [self.log_of(one) for one in self.up() if not {(one.id, node.id), (node.id, one.id)} & self.cut]
        back = way_back(self.log_of(node), [log for log in seen if log.raft_id != node.id])
        if isinstance(back, Return):
            self.returns += 1
            node.raft.take_part(back)

    def log_of(self, node: Node) -> MemberLog:
        status = node.raft.status
        voters = status.membership.voters
        return MemberLog(node.id, status.term, status.last_term, status.last_index, voters, node.has_gap)

    def join_anew(self, leader: Node, node: Node) -> None:
        """The old number goes, and once that is committed a new one comes: its node has promised nothing."""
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
        """Whoever is no member yet becomes one."""
        leader = self.leader()
        if leader is not None:
            for node in self.nodes.values():
                if leader.raft.membership.find(node.id) is None:
                    self.attempt(lambda node=node: leader.raft.change_membership(AddLearner(member(node.id))))

    def quiet_tick(self) -> None:
        self.look()
        self.adopt()
        super().quiet_tick()


@pytest.mark.parametrize("size", [2, 3, 5])
@pytest.mark.parametrize("seed", range(8))
def test_no_committed_entry_is_lost_with_fewer_than_a_majority_of_the_disks(seed: int, size: int) -> None:
    net = LossyNetwork(seed, size)
    for _ in range(STEPS):
        net.step()
        if net.random.random() < 0.01:
            net.adopt()
    net.settle(2000)
    assert net.losses


def test_a_silent_member_says_nothing_and_asks_for_nothing() -> None:
    lab = Lab(is_recovering=True)
    assert lab.tick(100) == []
    assert lab.step(append(2, 1, 1, 1, entry(2, 1)), vote(2, 2), PreVote(1, 2, 2, 9, 9)) == []
    assert lab.role is RaftRole.FOLLOWER


def test_a_member_that_came_back_votes_only_for_logs_that_have_everything() -> None:
    """It may have voted in the newest term that is known, and have acknowledged the newest entry that there is."""
    lab = Lab(is_recovering=True)
    lab.raft.take_part(Return(term=4, last_term=3, last_index=9))
    assert lab.step(vote(2, 4, 9, 3)) == [VoteReply(2, 1, 4, False)]
    assert lab.step(vote(3, 5, 8, 3)) == [VoteReply(3, 1, 5, False)]
    assert lab.step(PreVote(1, 3, 6, 8, 3)) == [PreVoteReply(3, 1, 5, False)]
    assert lab.step(vote(2, 5, 9, 3)) == [VoteReply(2, 1, 5, True)]
    lab.tick(100)
    assert lab.role is RaftRole.FOLLOWER, "it lacks entries itself"
    assert not lab.raft.is_complete
    new = [entry(index, 3) for index in range(2, 10)]
    assert lab.step(append(2, 5, 1, 1, *new)) == [AppendReply(2, 1, 5, 9)]
    assert lab.raft.is_complete


def test_a_member_has_everything_again_only_once_its_term_and_vote_are_durable() -> None:
    """Its disk forgot the gap first: a crash in between, and it could have voted twice in that term."""
    lab = Lab(is_recovering=True)
    lab.disk_works = False
    lab.raft.take_part(Return(term=4, last_term=1, last_index=1))
    lab.out()
    assert not lab.raft.is_complete
    lab.flush()
    assert lab.raft.is_complete


def log_of(raft_id: int, last_index: int, *, last_term: int = 1, voters: int = 3, has_lost: bool = False) -> MemberLog:
    return MemberLog(raft_id, raft_id, last_term, last_index, frozenset(range(1, voters + 1)), has_lost)


def test_who_may_come_back_by_itself() -> None:
    lossy = log_of(2, 5, has_lost=True)
    assert way_back(lossy, [log_of(1, 9), log_of(3, 7)]) == Return(3, 1, 9)
    assert way_back(lossy, [log_of(3, 7)]) == ReturnBlocked(frozenset({1}), 0), "member 1 may have more than both"
    assert way_back(lossy, [log_of(1, 9, has_lost=True), log_of(3, 7)]) == ReturnBlocked(frozenset(), 2)
    assert way_back(log_of(2, 5), [log_of(1, 9), log_of(3, 7)]) == Return(3, 1, 9)


def test_a_lone_manager_comes_back_unless_it_is_certain_that_writes_are_lost() -> None:
    assert way_back(log_of(1, 5, voters=1), []) == Return(1, 1, 5)
    assert way_back(log_of(1, 5, voters=1, has_lost=True), []) == ReturnBlocked(frozenset(), 1)


def test_members_that_the_newest_log_names_are_waited_for() -> None:
    assert way_back(log_of(1, 5, voters=2), [log_of(2, 9, voters=3)]) == ReturnBlocked(frozenset({3}), 0)


# --- disks that were set back without a trace --------------------------------------------------------------------------
@pytest.mark.parametrize("message", [Heartbeat(1, 2, 1, 5, 1), Commit(1, 2, 1, 5)])
def test_a_member_whose_leader_knows_that_it_had_more_falls_silent(message: RaftMessage) -> None:
    """A leader tells a member of no commit beyond what that member has acknowledged."""
    lab = Lab()
    assert lab.step(evolve(message, commit=1)) == [HeartbeatReply(2, 1, 1, 1, 1)] * isinstance(message, Heartbeat)
    assert not lab.raft.is_recovering
    assert lab.step(message, vote(3, 2, 9, 9), append(2, 1, 1, 1, entry(2, 1))) == []
    assert lab.raft.is_recovering and lab.raft.forgotten == 5 and lab.raft.leader == 0
    lab.raft.take_part(Return(term=1, last_term=1, last_index=5))
    assert not lab.raft.is_recovering and not lab.raft.forgotten


def answer(voter: int, granted: bool) -> PreVoteReply:
    return PreVoteReply(1, voter, 2 if granted else 1, granted)


def test_a_member_that_has_just_started_leaves_the_election_to_whoever_refuses_it() -> None:
    """Its own log and another one that lacks the newest entries would make a majority."""
    lab = Lab(wary=True)
    lab.tick(10)
    lab.step(answer(2, True))
    assert lab.role is RaftRole.PRE_CANDIDATE
    lab.step(answer(3, False))
    assert lab.role is RaftRole.FOLLOWER and lab.draws[-1] == (10, 19), "the other one has time to win"
    lab.tick(10)
    lab.step(answer(2, True), answer(3, True))
    assert lab.role is RaftRole.CANDIDATE


def test_it_waits_only_for_a_while_for_a_voter_that_is_down() -> None:
    lab = Lab(wary=True)
    attempts = 0
    while lab.role is not RaftRole.CANDIDATE:
        attempts += any(isinstance(sent, PreVote) for sent in lab.tick())
        lab.step(answer(2, True))
    assert attempts == 4


def test_it_needs_a_majority_only_once_it_has_known_a_leader_or_after_some_seconds() -> None:
    led, late = Lab(wary=True), Lab(wary=True)
    led.step(Heartbeat(1, 2, 1, 1, 1))
    late.tick(50)
    for lab in (led, late):
        while lab.role is not RaftRole.PRE_CANDIDATE:
            lab.tick()
        lab.step(answer(3, False), answer(2, True))
        assert lab.role is RaftRole.CANDIDATE
