"""Tests for a member whose disk silently lost acknowledged entries at the end of its log, while the leader believes
that it has them.

The paper assumes that disks keep what they have flushed (section 5.2, "persistent state").
"""

from __future__ import annotations

import pytest
from attrs import evolve

from tests.raft.net import Network, Node


def start_network(size: int) -> tuple[Network, Node, Node]:
    """Return a network that has some log entries, along with its leader and one follower."""
    net = Network(seed=1, size=size)
    while net.leader() is None:
        net.quiet_tick()
    for _ in range(6):
        net.propose()
        net.exchange()
    leader = net.leader()
    assert leader is not None
    return net, leader, next(node for node in net.nodes.values() if node.id != leader.id)


def restart_with_truncated_log(follower: Node, count: int) -> None:
    follower.crash()
    follower.disk.entries = follower.disk.entries[:-count]
    hard_state = follower.disk.hard_state
    follower.disk.hard_state = evolve(hard_state, commit=min(hard_state.commit, follower.disk.entries[-1].index))
    follower.start()


@pytest.mark.parametrize("lost", [1, 3])
def test_follower_detects_lost_committed_entries_from_its_leader(lost: int) -> None:
    """The follower may also have lost a vote."""
    net, leader, follower = start_network(3)
    held = list(follower.disk.entries)
    assert held == leader.disk.entries
    restart_with_truncated_log(follower, lost)
    for _ in range(40):
        net.quiet_tick()
    assert net.leader() is leader, "no new term was needed"
    assert follower.raft.is_recovering and follower.raft.forgotten == held[-1].index
    assert follower.disk.entries == held[:-lost]


def test_lost_uncommitted_entries_are_sent_again() -> None:
    """This must happen even though no new entries are proposed."""
    net, leader, follower = start_network(5)
    away = [node.id for node in net.nodes.values() if node not in (leader, follower)]
    net.cut |= {pair for one in away for pair in ((one, leader.id), (leader.id, one))}
    leader.raft.propose(b"new")
    net.exchange()
    assert follower.disk.entries == leader.disk.entries
    assert leader.raft.uncommitted
    restart_with_truncated_log(follower, 1)
    net.exchange()
    net.cut.clear()
    for _ in range(40):
        net.quiet_tick()
    assert net.leader() is leader and not follower.raft.is_recovering
    assert follower.disk.entries == leader.disk.entries
    assert follower.applied == leader.applied
