"""Tests for `ticks_until_due`: the number of ticks that a caller may batch before a tick produces output."""

from __future__ import annotations

import pytest

from swarm.raft.config import Config
from swarm.raft.ready import RaftRole
from tests.examples import examples
from tests.raft.net import SMALL, Network, Node
from tests.raft.world import Lab

STEPS = 2000


def make_settled_network(seed: int = 1) -> Network:
    net = Network(seed, 3)
    net.settle()
    net.settle()
    return net


class DueCheckingNetwork(Network):
    """A network that reads `ticks_until_due` before each tick and checks that an earlier tick produces no output."""

    slept = 0

    def tick(self, node: Node) -> None:
        node.pump()
        early = node.raft.ticks_until_due > 1
        super().tick(node)
        if early:
            self.slept += 1
            assert node.raft.ready() is None


@pytest.mark.parametrize("seed", range(20))
def test_tick_before_the_due_tick_produces_no_output(seed: int) -> None:
    net = DueCheckingNetwork(seed, 3)
    for _ in range(examples(STEPS)):
        net.step()
    net.settle()
    assert net.slept > 100


def test_only_heartbeats_are_due_while_idle() -> None:
    net = make_settled_network()
    leader = net.leader()
    assert leader is not None
    leader.raft.tick()  # The leader is now just before or just after a heartbeat.
    assert leader.raft.ticks_until_due in (1, SMALL.heartbeat_ticks)
    followers = [node.raft for node in net.up() if node is not leader]
    assert all(raft.ticks_until_due > SMALL.heartbeat_ticks for raft in followers), "a heartbeat comes before"


def test_successful_quorum_check_needs_no_extra_wakeup() -> None:
    lab = Lab(config=Config(election_ticks=10, heartbeat_ticks=3, retry_ticks=3))
    lab.become_leader()
    lab.settle()
    for _ in range(60):
        is_due = lab.raft.ticks_until_due == 1
        sent = lab.tick()
        assert is_due == bool(sent)
        if sent:
            lab.beat_back(2, 3)
    assert lab.raft.is_leader


def test_leader_and_partitioned_member_still_skip_ticks() -> None:
    net = make_settled_network()
    leader = net.leader()
    assert leader is not None
    lost = next(node for node in net.up() if node is not leader)
    net.cut = {(lost.id, other) for other in net.nodes} | {(other, lost.id) for other in net.nodes}
    slept = {leader.id: 0, lost.id: 0}
    for _ in range(100):
        for node in (leader, lost):
            slept[node.id] += node.raft.ticks_until_due > 1
        net.quiet_tick()
    assert leader.raft.is_leader and lost.raft.status.role is not RaftRole.FOLLOWER
    assert min(slept.values()) >= 30, "half of the ticks are heartbeats here"


def test_single_member_does_not_wake_for_heartbeats() -> None:
    net = Network(1, 1)
    net.settle()
    assert net.nodes[1].raft.ticks_until_due > SMALL.heartbeat_ticks


@pytest.mark.parametrize("seed", range(5))
def test_stalled_member_allows_time_for_a_heartbeat_before_timing_out(seed: int) -> None:
    net = make_settled_network(seed)
    terms = {node.raft.status.term for node in net.nodes.values()}
    for _ in range(200):
        for node in net.up():
            due = node.raft.ticks_until_due
            for _ in range(due):
                node.raft.tick()
            if due > SMALL.heartbeat_ticks:
                assert node.raft.ticks_until_due >= SMALL.heartbeat_ticks, "time for one heartbeat at least"
        net.exchange()
        net.check()
    assert {node.raft.status.term for node in net.nodes.values()} == terms
