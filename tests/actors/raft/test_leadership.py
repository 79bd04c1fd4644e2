"""Raft leadership: failover, handover, and leadership notifications."""

from __future__ import annotations

import statistics

import pytest
import trio
import trio.testing

from swarm.actors.raft.clients import PROPOSAL_OUTCOME_TIMEOUT_S
from swarm.actors.raft.messages import ReadIndex, TransferLeadership, WatchLeadership
from swarm.model.ids import RaftId
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.actors.raft.world import Node, open_cluster, propose_until_done


async def test_a_crashed_leader_is_replaced_long_before_an_election_timeout(
    autojump_clock: trio.testing.MockClock,
) -> None:
    took = []
    for seed in range(10):
        async with open_cluster(3, seed) as board:
            leader = await board.leader()
            await leader.propose(b"before")
            await leader.crash()
            began = trio.current_time()
            await propose_until_done(board, b"after")
            took.append(trio.current_time() - began)
            await board.agree()
            assert next(node for node in board.nodes.values() if node.up).data == [b"before", b"after"]
    assert statistics.median(took) < 0.3 and max(took) < 1.2, took


async def test_a_leader_that_falls_silent_is_replaced_within_three_seconds(
    autojump_clock: trio.testing.MockClock,
) -> None:
    for seed in range(5):
        async with open_cluster(3, seed) as board:
            leader = await board.leader()
            board.mute.add(leader.number)
            began = trio.current_time()
            await propose_until_done(board, b"after")
            assert trio.current_time() - began < 3.0
            board.heal()
            await board.agree()


async def test_isolated_follower_does_not_disrupt_the_leader(autojump_clock: trio.testing.MockClock) -> None:
    """Raft thesis, section 9.6: the follower's pre-votes fail and its term does not change, so the leader stays when
    the follower returns.
    """
    async with open_cluster(3) as board:
        leader = await board.leader()
        term = (await leader.status()).term
        follower = next(node for node in board.nodes.values() if node is not leader)
        board.isolate(follower.number)
        await trio.sleep(30)
        await leader.propose(b"while it was away")
        board.heal()
        await board.agree()
        assert (await leader.status()).term == term and (await leader.status()).role == "leader"


async def test_a_leader_without_a_quorum_steps_down_and_refuses(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        others = [node for node in board.nodes.values() if node is not leader]
        for node in others:
            await node.crash()
        with pytest.raises(SwarmError) as caught:
            await leader.propose(b"lost", timeout_s=30)
        assert caught.value.code is ErrorCode.UNAVAILABLE and "may still take effect" in caught.value.text
        with pytest.raises(SwarmError) as caught:
            await leader.raft.ask(ReadIndex(), timeout_s=30)
        assert caught.value.code is ErrorCode.UNAVAILABLE and "no leader" in caught.value.text
        with pytest.raises(SwarmError) as caught:
            await leader.propose(b"lost")
        assert caught.value.code is ErrorCode.NOT_LEADER
        for node in others:
            await node.start()
        await board.leader()
        await board.agree()


async def test_a_handover_loses_no_proposal(autojump_clock: trio.testing.MockClock) -> None:
    """Related to issue 3: a graceful stop of the leader must not fail any client call."""
    async with open_cluster(3) as board:
        leader = await board.leader()
        outcomes: list[int] = []

        async def client(number: int) -> None:
            outcomes.append(await leader.propose(b"%d" % number))

        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(client, number)
            await trio.sleep(0.0005)
            began = trio.current_time()
            await leader.raft.ask(TransferLeadership(), timeout_s=5)
            assert trio.current_time() - began < 0.1
        assert len(outcomes) == 100
        successor = await board.leader()
        assert successor is not leader
        with pytest.raises(SwarmError) as caught:
            await leader.propose(b"late")
        assert caught.value.code is ErrorCode.NOT_LEADER
        assert caught.value.details == {"leader": successor.address}


async def test_reelected_leader_acknowledges_its_new_proposals(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: five seconds after losing leadership, the member also reported its proposals from the new term
    as lost.
    """
    async with open_cluster(3) as board:
        board.latency_s = 0.02
        leader = await board.leader()
        other = next(node for node in board.nodes.values() if node is not leader)
        await leader.raft.ask(TransferLeadership(other.raft_id), timeout_s=5)
        await other.raft.ask(TransferLeadership(leader.raft_id), timeout_s=5)
        give_up_at = trio.current_time() + PROPOSAL_OUTCOME_TIMEOUT_S + 1.0
        while trio.current_time() < give_up_at:
            await leader.propose(b"again")


async def test_proposals_wait_for_a_handover_to_finish(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        target = next(node for node in board.nodes.values() if node is not leader)
        board.mute.add(target.number)
        failed: list[SwarmError] = []

        async def hand_over() -> None:
            try:
                await leader.raft.ask(TransferLeadership(RaftId(target.number)), timeout_s=10)
            except SwarmError as error:
                failed.append(error)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(hand_over)
            await trio.sleep(0.01)
            began = trio.current_time()
            await leader.propose(b"held")
            assert trio.current_time() - began > 0.5
        assert failed[0].code is ErrorCode.TIMEOUT


async def test_proposal_held_by_a_handover_fails_if_no_leader_emerges(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Regression test: the proposal waited for a leader forever, and could be applied hours after its client had given up."""
    async with open_cluster(3) as board:
        leader = await board.leader()
        others = [node for node in board.nodes.values() if node is not leader]
        board.mute |= {node.number for node in others}
        await trio.sleep(1.5)  # the leader will step down before the handover times out
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_transfer, leader, others[0])
            await trio.sleep(0.01)
            began = trio.current_time()
            with pytest.raises(SwarmError, match="no leader is known") as caught:
                await leader.propose(b"held", timeout_s=60)
            assert caught.value.code is ErrorCode.UNAVAILABLE
            assert trio.current_time() - began < 2 * PROPOSAL_OUTCOME_TIMEOUT_S
        board.heal()
        await board.leader()
        await board.agree()
        assert leader.data == []


async def _transfer(leader: Node, target: Node) -> None:
    with pytest.raises(SwarmError):
        await leader.raft.ask(TransferLeadership(target.raft_id), timeout_s=10)


async def test_graceful_stop_hands_over_leadership(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        await leader.propose(b"x")
        began = trio.current_time()
        await leader.stop()
        await board.leader()
        assert trio.current_time() - began < 0.1


async def test_idle_cluster_holds_no_elections(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(5) as board:
        leader = await board.leader()
        term = (await leader.status()).term
        await trio.sleep(120)
        assert {(await node.status()).term for node in board.nodes.values()} == {term}


async def test_leadership_is_published_once_it_is_usable(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        async with leader.raft.stream(WatchLeadership()) as inlet:
            first = await inlet.receive()
            assert first.is_leader and first.leader_address == leader.address and first.leader_node == leader.name
            await leader.raft.ask(TransferLeadership(), timeout_s=5)
            later = await inlet.receive()
            assert not later.is_leader
            while later.leader is None:
                later = await inlet.receive()
            assert later.term > first.term and later.leader != leader.number


async def test_slow_leadership_watcher_skips_changes_but_gets_the_current_state(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_cluster(3) as board:
        watched = await board.leader()
        async with watched.raft.stream(WatchLeadership(), window=2) as inlet:
            for _ in range(4):
                leader = await board.leader()
                await leader.raft.ask(TransferLeadership(), timeout_s=5)
            leader = await board.leader()
            await trio.sleep(1)
            with trio.fail_after(5):
                while (await inlet.receive()).term != (await leader.status()).term:
                    pass
