"""What agents report to the dispatcher: what is written of it, what is refused, and who is told when."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.dispatcher.permissions import TEXT_MAX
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


async def test_a_report_is_answered_when_it_is_committed(autojump_clock: trio.testing.MockClock) -> None:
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


async def test_all_that_arrives_while_a_proposal_is_in_flight_goes_into_the_next(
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


async def test_while_nothing_can_be_written_nobody_is_kept_waiting(autojump_clock: trio.testing.MockClock) -> None:
    """Agents ask again and again; all that they asked was kept for as long as a disk was full."""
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
                with pytest.raises(SwarmError, match="cannot write") as caught:
                    await refused
                assert caught.value.code is ErrorCode.UNAVAILABLE
            assert trio.current_time() - began < 1
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        await trio.sleep(1)
        assert [here.task(id).status.state for id in ("t1", "t2")] == [TaskState.RUNNING] * 2, "what was told is kept"
        await here.ready(caller(N2))


async def test_what_is_known_or_older_is_accepted_and_not_written(autojump_clock: trio.testing.MockClock) -> None:
    async with world(Create(task(1, state=TaskState.FAILED)), Create(task(2))) as here:
        agent = await here.ready()
        await agent.report(("t2", RUNNING))
        written = len(here.actor.proposals)
        await agent.report(("t2", RUNNING), ("t1", RUNNING), ("gone", RUNNING))
        assert len(here.actor.proposals) == written
        await agent.report(("t2", evolve(RUNNING, message="healthy")))
        assert here.task("t2").status.message == "healthy"


async def test_the_end_of_a_task_that_ran_is_written_once_however_often_its_agent_tells_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A new session tells again what was accepted in the last one: that wrote the whole history anew, with new times."""
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        for status in (RUNNING, TaskStatus(TaskState.FAILED, error="exited with code 1")):
            await agent.report(("t1", status))
        ended, written = here.task("t1"), len(here.actor.proposals)
        await trio.sleep(5)
        await agent.report(("t1", TaskStatus(TaskState.FAILED, error="exited with code 1")))
        assert (here.task("t1"), len(here.actor.proposals)) == (ended, written)


async def test_a_long_text_is_cut_and_is_no_news_the_next_time(autojump_clock: trio.testing.MockClock) -> None:
    """One error of 2 MB could not be committed, and with it none of the reports that shared its proposals."""
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        status = evolve(RUNNING, message="m" * 5000, error="no " * 1_000_000)
        await agent.report(("t1", status))
        written = here.task("t1").status
        assert written.error == ("no " * 1_000_000)[: TEXT_MAX - 1] + "…" and len(written.message) == TEXT_MAX
        before = len(here.actor.proposals)
        await agent.report(("t1", status))
        assert len(here.actor.proposals) == before


async def test_who_says_too_much_is_refused_alone(autojump_clock: trio.testing.MockClock) -> None:
    async with world(Create(task(1)), Create(task(2, N2))) as here:
        agent, other = await here.ready(), await here.ready(caller(N2))
        before = len(here.actor.proposals)
        with pytest.raises(SwarmError, match="status of a task has 2000") as caught:
            await agent.report(("t1", evolve(RUNNING, handle="x" * 2_000_000)))
        assert caught.value.code is ErrorCode.INVALID
        huge = NodeDescription(hostname="x" * 2_000_000)
        with pytest.raises(SwarmError, match="description of a node has 2000"):
            await agent.ref.ask(DescribeNode(agent.opened.session_id, huge), timeout_s=5, caller=agent.who)
        with pytest.raises(SwarmError, match="description of a node has 2000"):
            await here.open(description=huge)
        assert len(here.actor.proposals) == before
        await agent.beat()
        await other.report(("t2", RUNNING))


async def test_another_nodes_task_spoils_the_whole_report(autojump_clock: trio.testing.MockClock) -> None:
    async with world(Create(task(1)), Create(task(2, N2))) as here:
        agent = await here.ready()
        with pytest.raises(SwarmError, match="not a task of this node") as caught:
            await agent.report(("t1", RUNNING), ("t2", RUNNING))
        assert caught.value.code is ErrorCode.DENIED
        assert here.task("t1").status.state is TaskState.ASSIGNED


async def test_what_nobody_gave_to_the_node_is_no_news(autojump_clock: trio.testing.MockClock) -> None:
    """In a restored backup a task may wait that had been placed since: what it needs on its node is not set aside."""
    waiting = evolve(task(1), status=TaskStatus(TaskState.PENDING))
    async with world(Create(waiting), Create(evolve(waiting, id=TaskId("t2"), node_id=NO_NODE))) as here:
        agent = await here.ready()
        await agent.report(("t1", RUNNING), ("t2", RUNNING))
        assert [here.task(id).status.state for id in ("t1", "t2")] == [TaskState.PENDING] * 2


@pytest.mark.parametrize("state", [TaskState.NEW, TaskState.ASSIGNED, TaskState.REMOVE])
async def test_states_that_are_not_an_agents_to_report(
    state: TaskState, autojump_clock: trio.testing.MockClock
) -> None:
    async with world(Create(task(1))) as here:
        agent = await here.ready()
        with pytest.raises(SwarmError, match="not a status that an agent may report"):
            await agent.report(("t1", TaskStatus(state)))


async def test_a_report_whose_outcome_is_not_known_is_refused_and_still_tried(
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


async def test_a_node_object_that_changed_meanwhile_is_written_again(autojump_clock: trio.testing.MockClock) -> None:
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
