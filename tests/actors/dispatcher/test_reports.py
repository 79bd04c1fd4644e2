"""Agents' status reports to the dispatcher: which are written, which are rejected, and when they are acknowledged."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.dispatcher.permissions import STATUS_TEXT_LENGTH_MAX
from swarm.model.changes import Create, Update
from swarm.model.ids import NO_NODE, Instant, TaskId, Version
from swarm.model.objects import TaskStatus
from swarm.model.specs import NodeDescription, NodeSpec
from swarm.model.states import NodeState, TaskState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.local_store import HoldProposals, RefuseProposals
from swarm.wire.messages.dispatcher import DescribeNode
from tests.actors.dispatcher.world import N2, NOW, caller, task, world

RUNNING = TaskStatus(TaskState.RUNNING, at=Instant(5.0), pid=7)


async def test_report_is_acknowledged_after_it_is_committed(autojump_clock: trio.testing.MockClock) -> None:
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        await here.store_ref.ask(HoldProposals(True), timeout_s=1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.report, ("t1", RUNNING))
            await trio.sleep(1)
            assert here.task("t1").status.state is TaskState.ASSIGNED
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        status = here.task("t1").status
        assert evolve(status, applied_at=Instant(0.0)) == RUNNING
        assert status.applied_at == pytest.approx(NOW, abs=5)


async def test_reports_arriving_during_a_proposal_go_into_the_next_one(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*(Create(task(number)) for number in range(20))) as here:
        agent = await here.ready()
        before = len(here.actor.proposals)
        await here.store_ref.ask(HoldProposals(True), timeout_s=1)
        async with trio.open_nursery() as nursery:
            for number in range(20):
                nursery.start_soon(agent.report, (f"t{number}", RUNNING))
                await trio.sleep(0.01)
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        assert [len(groups) for groups in here.actor.proposals[before:]] == [1, 19]
        assert all(here.task(f"t{number}").status.state is TaskState.RUNNING for number in range(20))


async def test_requests_fail_fast_while_writes_are_stalled(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: agents retry repeatedly, and all of their requests stayed queued for as long as a disk was full."""
    async with world(Create(task(1)), Create(task(2))) as here:
        agent = await here.ready()
        await here.store_ref.ask(HoldProposals(True), timeout_s=1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(agent.report, ("t1", RUNNING))
            for _ in range(7):
                await trio.sleep(5)
                await agent.beat()
            began = trio.current_time()
            for refused in (agent.report(("t2", RUNNING)), here.ready(caller(N2))):
                with pytest.raises(SwarmError, match="cannot commit changes") as caught:
                    await refused
                assert caught.value.code is ErrorCode.UNAVAILABLE
            assert trio.current_time() - began < 1
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        await trio.sleep(1)
        assert [here.task(id).status.state for id in ("t1", "t2")] == [TaskState.RUNNING] * 2, "what was told is kept"
        await here.ready(caller(N2))


async def test_duplicate_or_stale_status_is_accepted_without_a_write(autojump_clock: trio.testing.MockClock) -> None:
    async with world(Create(task(1, state=TaskState.FAILED)), Create(task(2))) as here:
        agent = await here.ready()
        await agent.report(("t2", RUNNING))
        written = len(here.actor.proposals)
        await agent.report(("t2", RUNNING), ("t1", RUNNING), ("gone", RUNNING))
        assert len(here.actor.proposals) == written
        await agent.report(("t2", evolve(RUNNING, message="healthy")))
        assert here.task("t2").status.message == "healthy"


async def test_repeated_terminal_status_is_written_only_once(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A new session resends statuses that the previous one accepted. That used to rewrite the whole task history with
    new timestamps.
    """
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        for status in (RUNNING, TaskStatus(TaskState.FAILED, error="exited with code 1")):
            await agent.report(("t1", status))
        ended, written = here.task("t1"), len(here.actor.proposals)
        await trio.sleep(5)
        await agent.report(("t1", TaskStatus(TaskState.FAILED, error="exited with code 1")))
        assert (here.task("t1"), len(here.actor.proposals)) == (ended, written)


async def test_long_text_is_truncated_and_not_rewritten_when_repeated(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: one 2 MB error could not be committed, and neither could the reports that shared its proposals."""
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        status = evolve(RUNNING, message="m" * 5000, error="no " * 1_000_000)
        await agent.report(("t1", status))
        written = here.task("t1").status
        assert (
            written.error == ("no " * 1_000_000)[: STATUS_TEXT_LENGTH_MAX - 1] + "…"
            and len(written.message) == STATUS_TEXT_LENGTH_MAX
        )
        before = len(here.actor.proposals)
        await agent.report(("t1", status))
        assert len(here.actor.proposals) == before


async def test_oversized_report_is_rejected_without_affecting_other_nodes(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(Create(task(1)), Create(task(2, N2))) as here:
        agent, other = await here.ready(), await here.ready(caller(N2))
        before = len(here.actor.proposals)
        with pytest.raises(SwarmError, match="status of a task is too large: 2000") as caught:
            await agent.report(("t1", evolve(RUNNING, handle="x" * 2_000_000)))
        assert caught.value.code is ErrorCode.INVALID
        huge = NodeDescription(hostname="x" * 2_000_000)
        with pytest.raises(SwarmError, match="description of a node is too large: 2000"):
            await agent.ref.ask(DescribeNode(agent.opened.session_id, huge), timeout_s=5, caller=agent.who)
        with pytest.raises(SwarmError, match="description of a node is too large: 2000"):
            await here.open(description=huge)
        assert len(here.actor.proposals) == before
        await agent.beat()
        await other.report(("t2", RUNNING))


async def test_report_containing_another_nodes_task_is_rejected_entirely(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(Create(task(1)), Create(task(2, N2))) as here:
        agent = await here.ready()
        with pytest.raises(SwarmError, match="not assigned to this node") as caught:
            await agent.report(("t1", RUNNING), ("t2", RUNNING))
        assert caught.value.code is ErrorCode.DENIED
        assert here.task("t1").status.state is TaskState.ASSIGNED


async def test_status_of_an_unassigned_task_is_ignored(autojump_clock: trio.testing.MockClock) -> None:
    """After a restore, a task that was placed since the backup may be pending again, so its resources are not reserved
    on its node.
    """
    waiting = evolve(task(1), status=TaskStatus(TaskState.PENDING))
    async with world(Create(waiting), Create(evolve(waiting, id=TaskId("t2"), node_id=NO_NODE))) as here:
        agent = await here.ready()
        await agent.report(("t1", RUNNING), ("t2", RUNNING))
        assert [here.task(id).status.state for id in ("t1", "t2")] == [TaskState.PENDING] * 2


@pytest.mark.parametrize("state", [TaskState.NEW, TaskState.ASSIGNED, TaskState.REMOVE])
async def test_agent_may_not_report_manager_owned_states(
    state: TaskState, autojump_clock: trio.testing.MockClock
) -> None:
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        with pytest.raises(SwarmError, match="an agent may not report the task state"):
            await agent.report(("t1", TaskStatus(state)))


async def test_report_with_an_unknown_outcome_returns_an_error_and_is_retried(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        await here.store_ref.ask(RefuseProposals(SwarmError(ErrorCode.UNAVAILABLE, "no quorum")), timeout_s=1)
        with pytest.raises(SwarmError, match="no quorum"):
            await agent.report(("t1", RUNNING))
        await here.store_ref.ask(RefuseProposals(None), timeout_s=1)
        await trio.sleep(1)
        assert here.task("t1").status.state is TaskState.RUNNING


async def test_node_update_is_retried_after_a_concurrent_change(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        await here.store_ref.ask(HoldProposals(True), timeout_s=1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(here.ready)
            await trio.sleep(1)
            here.store.apply(
                [(Update(evolve(here.node(), spec=NodeSpec(labels={"a": "b"}))),)], Version(here.store.version + 1)
            )
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        assert here.state() is NodeState.READY and here.node().spec.labels == {"a": "b"}
