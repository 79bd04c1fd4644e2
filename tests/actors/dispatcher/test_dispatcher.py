"""The dispatcher's sessions with agents: which nodes may register, and what ends a session."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node, NodeStatus
from swarm.model.specs import NodeSpec
from swarm.model.states import Membership, NodeState, Role, TaskState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.local_store import RefuseProposals
from swarm.wire.messages.dispatcher import (
    Assignments,
    DescribeNode,
    LeaveNode,
    NodeHeartbeat,
    ReportStatus,
    SessionChanged,
)
from tests.actors.dispatcher.world import HOST, N1, N2, NOW, ROOT, SPEC, caller, task, world


# --- registration --------------------------------------------------------------------------------------------------
async def test_registered_node_receives_its_session_and_all_assignments(autojump_clock: trio.testing.MockClock) -> None:
    async with world(Create(task(1)), Create(task(2, N2)), Create(task(3, state=TaskState.FAILED))) as here:
        agent = await here.open()
        assert 4.5 <= agent.opened.heartbeat_period_s <= 5.5
        news = await agent.next()
        assert isinstance(news, SessionChanged)
        assert news.node.id == N1 and news.managers == () and news.root_certificate == ROOT
        share = await agent.next()
        assert isinstance(share, Assignments) and share.full and share.sequence == 1
        assert [each.task.id for each in share.tasks] == ["t1", "t3"]
        assert [each.spec for each in share.specs] == [SPEC]
        node = here.node()
        assert node.status == NodeStatus(NodeState.READY, "", "10.0.0.7", node.status.since)
        assert node.description == HOST and node.status.since == pytest.approx(NOW, abs=1)


async def test_ready_node_registers_with_a_new_leader_without_a_write(
    autojump_clock: trio.testing.MockClock,
) -> None:
    node = Node(NodeId("n3"), status=NodeStatus(NodeState.READY, "", "10.0.0.7", Instant(NOW)), description=HOST)
    async with world(Create(node)) as here:
        await here.ready(caller("n3"))
        assert here.actor.proposals == []


async def test_registering_again_ends_the_earlier_session(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        first = await here.ready()
        second = await here.ready()
        assert first.opened.session_id != second.opened.session_id
        assert "newer session" in (await first.ended()).text
        with pytest.raises(SwarmError) as caught:
            await first.beat()
        assert caught.value.code is ErrorCode.NOT_FOUND
        await second.beat()
        await trio.sleep(5)
        await second.beat()
        assert here.state() is NodeState.READY, "the end of the first session is no lost link"


async def test_fourth_rapid_registration_is_refused_and_keeps_the_current_session(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        for _ in range(3):
            agent = await here.ready()
        with pytest.raises(SwarmError, match="too often") as caught:
            await here.open()
        assert caught.value.code is ErrorCode.UNAVAILABLE
        await agent.beat()
        await trio.sleep(9)
        await here.ready()


async def test_unknown_and_pending_nodes_cannot_register(autojump_clock: trio.testing.MockClock) -> None:
    async with world(Create(Node(NodeId("p"), NodeSpec(membership=Membership.PENDING)))) as here:
        with pytest.raises(SwarmError, match="rejoin with a token") as caught:
            await here.open(caller("stranger"))
        assert caught.value.code is ErrorCode.NOT_FOUND
        with pytest.raises(SwarmError) as caught:
            await here.open(caller("p"))
        assert caught.value.code is ErrorCode.DENIED


async def test_a_registration_that_cannot_be_committed_fails(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        await here.store_ref.ask(RefuseProposals(SwarmError(ErrorCode.UNAVAILABLE, "no quorum")), timeout_s=1)
        with pytest.raises(SwarmError, match="no quorum"):
            await here.open()
        await here.store_ref.ask(RefuseProposals(None), timeout_s=1)
        await here.ready()


async def test_a_description_is_refreshed_without_a_new_session(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.ready()
        new = evolve(HOST, engine_version="2")
        await here.dispatcher.ask(DescribeNode(agent.opened.session_id, new), timeout_s=5, caller=caller())
        assert here.node().description == new
        await agent.nothing()


# --- what ends a session -------------------------------------------------------------------------------------------
async def test_removed_node_is_notified(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.ready()
        await here.change(Delete(Kind.NODE, N1))
        error = await agent.ended()
        assert error.code is ErrorCode.NOT_FOUND and "rejoin with a token" in error.text
        await trio.sleep(60)


async def test_leaving_node_is_removed_permanently(autojump_clock: trio.testing.MockClock) -> None:
    leaving = Node(NodeId("n3"), certificate_expires_at=Instant(NOW + 5))
    extra = (Create(leaving), Create(task(1, "n3", TaskState.RUNNING)), Create(task(2, "n3", TaskState.FAILED)))
    async with world(*extra) as here:
        agent = await here.ready(caller("n3"))
        await here.dispatcher.ask(LeaveNode(agent.opened.session_id), timeout_s=5, caller=caller("n3"))
        assert here.store.node(leaving.id) is None
        assert [here.task(f"t{n}").status.state for n in (1, 2)] == [TaskState.SHUTDOWN, TaskState.FAILED]
        assert here.task("t1").status.error == "node host1 left the cluster"
        cluster = here.store.cluster
        assert cluster is not None and cluster.removed_nodes == {"n3": NOW + 5}
        assert (await agent.ended()).code is ErrorCode.NOT_FOUND


async def test_manager_must_be_demoted_before_leaving(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.ready()
        for node in (
            evolve(here.node(), role=Role.MANAGER),
            evolve(here.node(), spec=NodeSpec(desired_role=Role.MANAGER)),
        ):
            await here.change(Update(evolve(node, version=here.node().version)))
            with pytest.raises(SwarmError, match="swarm node demote") as caught:
                await here.dispatcher.ask(LeaveNode(agent.opened.session_id), timeout_s=5, caller=caller())
            assert caught.value.code is ErrorCode.PRECONDITION


async def test_changed_certificate_role_requires_a_new_session(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.ready()
        agent.who = caller(role="manager")
        with pytest.raises(SwarmError, match="certificate has changed") as caught:
            await agent.beat()
        assert caught.value.code is ErrorCode.NOT_FOUND
        await agent.ended()


@pytest.mark.parametrize("request_of", ["heartbeat", "report", "describe"])
async def test_calls_without_a_session_are_refused(request_of: str, autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.ready()
        for session_id, who in (("", caller()), ("wrong", caller()), (agent.opened.session_id, caller(N2))):
            request = {
                "heartbeat": NodeHeartbeat(session_id), "report": ReportStatus(session_id, ()),
                "describe": DescribeNode(session_id, HOST),
            }[request_of]  # fmt: skip
            with pytest.raises(SwarmError) as caught:
                await here.dispatcher.ask(request, timeout_s=5, caller=who)
            assert caught.value.code is ErrorCode.NOT_FOUND
