"""Joining, leaving and the quorum arithmetic, on an in-memory network under virtual time."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from swarm.actors.raft.membership import MembershipActor
from swarm.actors.raft.messages import ChangeMembership, CheckDemotion, MembershipAction
from swarm.actors.raft.start import MemberStartOptions
from swarm.model.features import VERSION
from swarm.model.ids import NodeId, RaftId
from swarm.model.specs import FIRST_PROTOCOL_VERSION
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller
from swarm.runtime.scope import Scope
from swarm.wire.messages.raft import JoinRaft, JoinRaftResult, LeaveRaft, RaftPeer
from tests.actors.raft.world import Dialler, Node, SeededEntropy, Switchboard


async def add_actor(node: Node, scope: Scope) -> None:
    dialler = Dialler(node.board, node)
    entropy = SeededEntropy(node.number)
    node.actors["membership"] = await scope.start(
        "membership",
        lambda: MembershipActor(
            node.raft,
            dialler,
            entropy,
            get_node_name=lambda id: f"m{id[4:]}",
            may_join=lambda id: id not in node.board.demoted,
            would_lower_level=lambda id: id in node.board.described_as_older,
        ),
    )


async def join(leader: Node, node: Node, address: str = "", raft_id: int = 0, version: int = VERSION) -> JoinRaftResult:
    request = JoinRaft(address or node.address, RaftId(raft_id), version)
    caller = Caller(node.name, "manager", "cluster", f"host{node.number}:55555")
    return await leader.actors["membership"].ask(request, timeout_s=30, caller=caller)


async def start_joined(board: Switchboard, number: int) -> Node:
    """Join and start a node that listens before joining, as a manager does. Its Raft ID is the one that the leader assigns."""
    leader = await board.leader()
    node = board.add(number)
    node.up = True
    membership = await join(leader, node)
    node.up = False
    node.raft_id = membership.raft_id
    await node.start(MemberStartOptions(node.me, members=membership.members))
    await wait_for_voters(leader, number)
    return node


async def wait_for_voters(leader: Node, count: int) -> None:
    with trio.fail_after(10):
        view = await leader.status()
        while view.pending_change or sum(not member.learner for member in view.members) != count:
            await trio.sleep(0.01)
            view = await leader.status()


async def start_cluster(nursery: trio.Nursery, size: int) -> Switchboard:
    board = Switchboard(nursery, seed=1)
    board.on_start = add_actor
    first = board.add(1)
    await first.start(MemberStartOptions(first.me, found=True))
    for number in range(2, size + 1):
        await start_joined(board, number)
    return board


@pytest.fixture
async def board(nursery: trio.Nursery, autojump_clock: MockClock) -> Switchboard:
    return await start_cluster(nursery, 3)


async def test_joining_members_become_learners_and_then_voters(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    await leader.propose(b"x")
    await board.agree()
    view = await leader.status()
    assert len(view.members) == 3 and not any(member.learner for member in view.members)
    assert len({member.raft_id for member in view.members}) == 3


async def test_joining_again_changes_nothing(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    node = board.nodes[2]
    before = (await leader.status()).last_index
    assert (await join(leader, node, raft_id=node.raft_id)).raft_id == node.raft_id
    assert (await leader.status()).last_index == before


async def test_changed_member_address_reaches_every_member(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    node = next(node for node in board.nodes.values() if node is not leader)
    await node.crash()
    node.address = "elsewhere:4242"
    await node.start()
    await join(leader, node, raft_id=node.raft_id)
    await board.agree()
    for other in board.nodes.values():
        found = [member.address for member in (await other.status()).members if member.node_id == node.name]
        assert found == ["elsewhere:4242"]


async def test_change_to_an_unreachable_address_is_rejected(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    node = next(node for node in board.nodes.values() if node is not leader)
    with pytest.raises(SwarmError, match="cannot reach the new manager at nowhere:1"):
        await join(leader, node, "nowhere:1", node.raft_id)
    known = [member.address for member in (await leader.status()).members if member.node_id == node.name]
    assert known == [node.address]


async def test_node_that_lost_its_log_gets_a_new_raft_id(board: Switchboard, autojump_clock: MockClock) -> None:
    """A voter that has forgotten its votes and acknowledgments must not count under its old Raft ID."""
    leader = await board.leader()
    node = next(node for node in board.nodes.values() if node is not leader)
    old = node.raft_id
    await node.crash()
    await node.disk.erase()
    node.up = True
    membership = await join(leader, node)
    node.up = False
    assert membership.raft_id != old
    assert [member.raft_id for member in membership.members if member.node_id == node.name] == [membership.raft_id]
    node.raft_id = membership.raft_id
    await node.start(MemberStartOptions(node.me, members=membership.members))
    await wait_for_voters(leader, 3)
    await board.agree()


async def test_unspecified_host_is_replaced_with_the_callers_address(
    board: Switchboard, autojump_clock: MockClock
) -> None:
    leader = await board.leader()
    node = board.add(4)
    node.up = True
    membership = await join(leader, node, "0.0.0.0:4242")
    assert [member.address for member in membership.members if member.node_id == "node4"] == ["host4:4242"]


async def test_unreachable_node_cannot_join(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    node = board.add(4)
    with pytest.raises(SwarmError, match="cannot reach the new manager at host4:4242") as caught:
        await join(leader, node)
    assert caught.value.code is ErrorCode.PRECONDITION
    with pytest.raises(SwarmError, match="expected node node4 at host2:4242, but found node node2"):
        await join(leader, node, "host2:4242")
    assert len((await leader.status()).members) == 3


@pytest.mark.parametrize("address", ["host4", "host4:0", "host4:http", "::1:4242"])
async def test_a_bad_address_is_refused_with_a_reason(
    board: Switchboard, autojump_clock: MockClock, address: str
) -> None:
    leader = await board.leader()
    with pytest.raises(SwarmError) as caught:
        await join(leader, board.add(4), address)
    assert caught.value.code is ErrorCode.INVALID and address in caught.value.text


async def test_older_version_cannot_join_newer_managers_but_existing_member_can_rejoin(
    board: Switchboard, autojump_clock: MockClock
) -> None:
    """An older manager would count toward the quorum and then stop at the first secret in the log. A cluster's second
    manager once took it down this way.
    """
    leader = await board.leader()
    with pytest.raises(SwarmError, match="upgrade it first") as caught:
        await join(leader, board.add(4), version=FIRST_PROTOCOL_VERSION)
    assert caught.value.code is ErrorCode.PRECONDITION and len((await leader.status()).members) == 3
    member = next(node for node in board.nodes.values() if node.up and node is not leader)
    assert (
        await join(leader, member, raft_id=member.raft_id, version=FIRST_PROTOCOL_VERSION)
    ).raft_id == member.raft_id


async def test_only_nodes_with_an_identity_join(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    with pytest.raises(SwarmError) as caught:
        await leader.actors["membership"].ask(JoinRaft("host9:1"), timeout_s=5)
    assert caught.value.code is ErrorCode.DENIED


async def test_node_demoted_while_offline_cannot_join(board: Switchboard, autojump_clock: MockClock) -> None:
    """Regression test: the node joined with its manager certificate, then received a worker certificate and left, so
    its vote was missing permanently.
    """
    leader = await board.leader()
    node = board.add(4)
    node.up = True
    board.demoted.add(node.name)
    with pytest.raises(SwarmError, match="swarm node promote") as refused:
        await join(leader, node)
    assert refused.value.code == ErrorCode.PRECONDITION
    board.demoted.clear()
    await join(leader, node)


async def test_follower_redirects_to_the_leader(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    follower = next(node for node in board.nodes.values() if node is not leader)
    with pytest.raises(SwarmError) as caught:
        await follower.actors["membership"].ask(LeaveRaft(RaftId(7)), timeout_s=5)
    assert caught.value.code is ErrorCode.NOT_LEADER and caught.value.details == {"leader": leader.address}


async def test_followers_leave_one_after_the_other(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    for node in [node for node in board.nodes.values() if node is not leader]:
        await leader.actors["membership"].ask(LeaveRaft(node.raft_id), timeout_s=10)
        await leader.actors["membership"].ask(LeaveRaft(node.raft_id), timeout_s=10)
        await node.stop()
    await leader.propose(b"alone")
    with pytest.raises(SwarmError, match="m1 is the only manager"):
        await leader.actors["membership"].ask(LeaveRaft(leader.raft_id), timeout_s=10)


async def test_leader_hands_over_before_it_is_removed(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    await leader.actors["membership"].ask(LeaveRaft(leader.raft_id), timeout_s=10)
    successor = await board.leader()
    assert successor is not leader
    view = await successor.status()
    assert leader.name not in [member.node_id for member in view.members]


async def test_removal_that_would_lose_quorum_is_refused_with_the_counts(
    board: Switchboard, autojump_clock: MockClock
) -> None:
    """With one of three managers down, the dead one may be removed but a live one may not."""
    leader = await board.leader()
    dead, live = [node for node in board.nodes.values() if node is not leader]
    await dead.crash()
    await trio.sleep(0.1)
    membership = leader.actors["membership"]
    with pytest.raises(SwarmError) as caught:
        await membership.ask(LeaveRaft(live.raft_id), timeout_s=10)
    assert caught.value.code is ErrorCode.PRECONDITION
    arithmetic = (
        f"2 of 3 managers are reachable: removing m{live.number} would leave 1 of 2 reachable, but a quorum requires 2"
    )
    assert caught.value.text.startswith(arithmetic)
    with pytest.raises(SwarmError, match="would leave 1 of 2"):
        await membership.ask(CheckDemotion(NodeId(live.name)), timeout_s=10)
    await membership.ask(CheckDemotion(NodeId(dead.name)), timeout_s=10)
    with pytest.raises(SwarmError) as caught:
        await membership.ask(CheckDemotion(NodeId("nobody")), timeout_s=10)
    assert caught.value.code is ErrorCode.NOT_FOUND
    await membership.ask(LeaveRaft(dead.raft_id), timeout_s=10)
    await leader.propose(b"two are left")


async def test_a_manager_that_fell_silent_does_not_count_for_the_quorum(
    board: Switchboard, autojump_clock: MockClock
) -> None:
    """After a power failure or a freeze, a manager's connections stay open for half a minute although it does not respond."""
    leader = await board.leader()
    silent, live = [node for node in board.nodes.values() if node is not leader]
    board.mute.add(silent.number)
    await trio.sleep(3.0)
    with pytest.raises(
        SwarmError, match=r"2 of 3 managers are reachable: .* would leave 1 of 2 reachable, but a quorum requires 2"
    ):
        await leader.actors["membership"].ask(LeaveRaft(live.raft_id), timeout_s=10)
    seen = {member.node_id: member for member in (await leader.status()).members}
    assert seen[live.name].reachable and not seen[live.name].problem
    assert not seen[silent.name].reachable and "not responding" in seen[silent.name].problem
    await leader.actors["membership"].ask(LeaveRaft(silent.raft_id), timeout_s=10)
    await leader.propose(b"two are left")


async def test_forced_removal_skips_the_quorum_check_and_completes_when_quorum_returns(
    board: Switchboard, autojump_clock: MockClock
) -> None:
    leader = await board.leader()
    dead, live = [node for node in board.nodes.values() if node is not leader]
    await dead.crash()
    await trio.sleep(0.1)
    async with trio.open_nursery() as nursery:
        request = LeaveRaft(live.raft_id, force=True)
        nursery.start_soon(lambda: leader.actors["membership"].ask(request, timeout_s=10))
        await trio.sleep(0.2)
        await dead.start()
    assert {member.node_id for member in (await leader.status()).members} == {leader.name, dead.name}


async def test_learner_is_removed_without_a_quorum_check(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    learner = RaftPeer(RaftId(99), NodeId("node99"), "host99:1")
    await leader.raft.ask(ChangeMembership(MembershipAction.ADD_LEARNER, learner), timeout_s=5)
    await leader.actors["membership"].ask(LeaveRaft(RaftId(99)), timeout_s=5)
    assert len((await leader.status()).members) == 3


async def test_concurrent_joins_are_serialized(board: Switchboard, autojump_clock: MockClock) -> None:
    leader = await board.leader()
    fresh = [board.add(number) for number in (4, 5, 6)]
    joined: list[JoinRaftResult] = []

    async def one(node: Node) -> None:
        node.up = True
        joined.append(await join(leader, node))

    async with trio.open_nursery() as nursery:
        for node in fresh:
            nursery.start_soon(one, node)
    assert len({membership.raft_id for membership in joined}) == 3
    assert len((await leader.status()).members) == 6


async def test_upgraded_node_joins_only_after_it_has_reported_its_version(
    board: Switchboard, autojump_clock: MockClock
) -> None:
    leader, node = await board.leader(), board.add(4)
    node.up = True
    board.described_as_older.add(node.name)
    with pytest.raises(SwarmError, match="not reported its new version"):
        await join(leader, node)
    assert node.name not in [member.node_id for member in (await leader.status()).members]
    board.described_as_older.clear()
    assert node.name in [member.node_id for member in (await join(leader, node)).members]
