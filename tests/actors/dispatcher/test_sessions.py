"""The updates that the dispatcher sends each agent about its tasks, the managers and the root certificates."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
import trio
from attrs import evolve

from swarm.actors.dispatcher.batch import NODES_PER_PROPOSAL_MAX
from swarm.ca.roots import hash_root_key
from swarm.model.changes import Advance, Assign, Create, Delete, Kind, Update
from swarm.model.ids import NodeId, RaftId, TaskId, Version
from swarm.model.objects import ManagerStatus, Node, NodeStatus, TaskStatus
from swarm.model.specs import NodeSpec
from swarm.model.states import NodeState, Role, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.nodes.assignments import AssignmentTracker, AssignmentUpdate
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.local_store import HoldProposals
from swarm.wire.messages.dispatcher import Assignments, ReportStatus, SessionChanged
from tests.actors.dispatcher.world import HOST, N1, N2, NEW_ROOT, caller, task, world


async def test_task_changes_are_sent_only_to_the_assigned_node(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        first, second = await here.ready(), await here.ready(caller(N2))
        await here.change(Create(evolve(task(1, ""), status=TaskStatus(TaskState.PENDING))))
        await here.change(
            Assign(TaskId("t1"), here.task("t1").version, N1, TaskStatus(TaskState.ASSIGNED)), Create(task(2, N2))
        )
        share = await first.next()
        assert isinstance(share, Assignments) and not share.full and share.sequence == 2
        assert [each.task.id for each in share.tasks] == ["t1"] and len(share.specs) == 1
        other = await second.next()
        assert isinstance(other, Assignments) and [each.task.id for each in other.tasks] == ["t2"]
        await here.change(Advance(TaskId("t1"), status=TaskStatus(TaskState.RUNNING)))
        await first.nothing()
        await here.change(Advance(TaskId("t1"), desired=TaskState.SHUTDOWN))
        share = await first.next()
        assert isinstance(share, Assignments) and share.sequence == 3
        assert share.tasks[0].task.desired is TaskState.SHUTDOWN and share.specs == ()
        await here.change(Delete(Kind.TASK, "t1"))
        share = await first.next()
        assert isinstance(share, Assignments) and share.removed == ("t1",)
        await second.nothing()


async def test_changes_for_a_slow_reader_are_coalesced(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.open(window=1)
        for number in range(50):
            await here.change(Create(task(number)))
        for number in range(25):
            await here.change(Delete(Kind.TASK, f"t{number}"))
        await trio.sleep(1)
        known: set[str] = set()
        messages = 0
        with trio.move_on_after(1.5):
            while True:
                item = await agent.next()
                if isinstance(item, Assignments):
                    messages += 1
                    assert item.sequence == messages
                    known |= {each.task.id for each in item.tasks}
                    known -= set(item.removed)
        assert known == {f"t{number}" for number in range(25, 50)}
        assert messages <= 3
        assert here.state() is NodeState.READY


async def test_watch_overrun_resends_the_full_assignment_set(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.ready()
        here.actor.fail_watchers(SwarmError(ErrorCode.OVERRUN, "too slow"))
        here.store.apply([(Create(task(1)),)], Version(here.store.version + 1))
        assert isinstance(await agent.next(), SessionChanged)
        share = await agent.next()
        assert isinstance(share, Assignments) and share.full and [each.task.id for each in share.tasks] == ["t1"]


async def test_manager_without_an_address_is_not_announced(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        agent = await here.ready()
        here.actor.fail_watchers(SwarmError(ErrorCode.OVERRUN, "too slow"))  # the dispatcher then reads all nodes again
        restored = Node(NodeId("restored"), manager=ManagerStatus(RaftId(1), ""))
        here.store.apply([(Create(restored),)], Version(here.store.version + 1))
        update = await agent.next()
        assert isinstance(update, SessionChanged) and update.managers == ()


async def test_changes_to_own_node_managers_and_roots_are_sent(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        first, second = await here.ready(), await here.ready(caller(N2))
        await here.change(Update(evolve(here.node(), spec=NodeSpec(desired_role=Role.MANAGER))))
        news = await first.next()
        assert isinstance(news, SessionChanged) and news.node.spec.desired_role is Role.MANAGER
        await second.nothing()
        await here.change(Update(evolve(here.node(), manager=ManagerStatus(RaftId(1), "10.0.0.1:4242"))))
        for agent in (first, second):
            news = await agent.next()
            assert isinstance(news, SessionChanged)
            assert [(each.node_id, each.address) for each in news.managers] == [(N1, "10.0.0.1:4242")]
        cluster = here.store.cluster
        assert cluster is not None
        await here.change(Update(evolve(cluster, root_certificate=NEW_ROOT)))
        for agent in (first, second):
            news = await agent.next()
            assert isinstance(news, SessionChanged)
            assert (news.root_certificate, news.issuer) == (NEW_ROOT, hash_root_key(NEW_ROOT))
        await here.change(Delete(Kind.NODE, N1))
        news = await second.next()
        assert isinstance(news, SessionChanged) and news.managers == ()


async def test_dispatcher_crash_ends_sessions_and_new_ones_can_open(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        agent = await here.ready()
        with pytest.raises(SwarmError):
            await here.dispatcher.ask(ReportStatus(agent.opened.session_id, None), timeout_s=5, caller=caller())
        assert (await agent.ended()).code is ErrorCode.ACTOR_DIED
        await here.ready()


async def test_each_of_a_thousand_nodes_receives_only_its_own_tasks(autojump_clock: trio.testing.MockClock) -> None:
    names = [NodeId(f"m{number}") for number in range(1000)]
    async with world(*(Create(Node(name)) for name in names)) as here:
        agents = [await here.ready(caller(name)) for name in names]
        await here.change(*(Create(task(number, name)) for number, name in enumerate(names)))
        for number, agent in enumerate(agents):
            share = await agent.next()
            assert isinstance(share, Assignments) and [each.task.id for each in share.tasks] == [f"t{number}"]
        assert await agents[0].beat() >= 1000 / 80 - 0.5, "the period has grown with the cluster"


async def test_unchanged_nodes_reregister_without_waiting_for_the_next_tick(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Regression test: thousands of nodes registered with a new leader during a write. They got their sessions at one
    batch per tick, and the last ones timed out.
    """
    names = [NodeId(f"m{number}") for number in range(3 * NODES_PER_PROPOSAL_MAX)]
    known = NodeStatus(NodeState.READY, address="10.0.0.7")
    async with world(*(Create(Node(name, status=known, description=HOST)) for name in names)) as here:
        await here.store_ref.ask(HoldProposals(True), timeout_s=1)
        async with trio.open_nursery() as nursery:
            for name in (N1, *names):
                nursery.start_soon(here.ready, caller(name))
            await trio.testing.wait_all_tasks_blocked()
            began = trio.current_time()
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        assert trio.current_time() == began


async def test_bug_in_one_nodes_assignments_ends_only_that_nodes_session(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = AssignmentTracker.build_incremental_update

    def change(self: AssignmentTracker, view: StoreView, task_ids: Iterable[TaskId]) -> AssignmentUpdate | None:
        if self.node_id == N1:
            raise RecursionError
        return original(self, view, task_ids)

    monkeypatch.setattr(AssignmentTracker, "build_incremental_update", change)
    async with world() as here:
        first, second = await here.ready(caller(N1)), await here.ready(caller(N2))
        await here.change(Create(task(1, N1)), Create(task(2, N2)))
        assert "prevents sending tasks to this node: RecursionError" in (await first.ended()).text
        assert isinstance(await second.next(), Assignments)
        await here.ready(caller(N1))
