"""The agent's session with the managers: opening it, keeping it alive, recovering from failures, and leaving."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.messages import (
    AgentStatus,
    GetAgentStatus,
    LeaveSession,
    LeftRaft,
    RemoveAllTasks,
    SessionUpdate,
    StayInCluster,
)
from swarm.executors.base import ExecutorError
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Node, TaskStatus
from swarm.model.specs import NodeDescription
from swarm.runtime import AskTimeout, ErrorCode, SwarmError
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine, TaskScript, scripts_by_service
from swarm.wire.messages.dispatcher import ManagerAddress, SessionChanged
from tests.actors.agent.world import ME, Bench, Hang, S, Send, task


async def test_heartbeats_follow_the_requested_interval(autojump_clock: Any) -> None:
    bench = Bench()
    async with bench.agent():
        await trio.sleep(20)
        assert bench.dispatcher.heartbeats == [5, 9, 13, 17]


async def test_any_failure_ends_the_session_and_retries_back_off_until_registered(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.refuse_open = SwarmError(ErrorCode.UNAVAILABLE, "no leader")
    async with bench.agent() as agent:
        await trio.sleep(30)
        opened = bench.dispatcher.opened_at
        pauses = [round(later - earlier, 3) for earlier, later in pairwise(opened)]
        assert pauses[:8] == [0.1, 0.3, 0.7, 1.5, 3.1, 6.3, 8.0, 8.0]
        status = await agent.ask(GetAgentStatus(), timeout_s=1)
        assert status == AgentStatus(False, "no leader", ("process",))
        bench.dispatcher.refuse_open = None
        await trio.sleep(8)
        bench.dispatcher.heartbeats.clear()
        at = trio.current_time()
        await bench.dispatcher_ref.tell(Hang())
        await trio.sleep(1)
        assert bench.dispatcher.opened_at[-1] == pytest.approx(at + 0.1)
        bench.dispatcher.refuse_heartbeat = SwarmError(ErrorCode.NOT_FOUND, "no such session")
        count = len(bench.dispatcher.opened_at)
        await trio.sleep(5)
        assert len(bench.dispatcher.opened_at) == count + 1
        bench.dispatcher.refuse_heartbeat = None
        bench.finder.gone.set()
        await trio.sleep(1)
        assert len(bench.dispatcher.opened_at) == count + 2
        status = await agent.ask(GetAgentStatus(), timeout_s=1)
        assert (status.registered, status.manager, status.waiting) == (True, "manager1", "")
        assert bench.finder.goods[-1] and not bench.finder.goods[0]


async def test_node_removed_from_raft_contacts_other_managers_immediately(autojump_clock: Any) -> None:
    """Regression test: the node had retried its own manager for so long that its backoff kept a new cluster waiting for
    half a minute.
    """
    bench = Bench()
    bench.dispatcher.refuse_open = SwarmError(ErrorCode.UNAVAILABLE, "no leader")
    async with bench.agent() as agent:
        await trio.sleep(30)
        bench.dispatcher.refuse_open = None
        at = trio.current_time()
        await agent.tell(LeftRaft())
        await trio.sleep(1)
        assert bench.dispatcher.opened_at[-1] == pytest.approx(at)


async def test_denial_stays_in_the_status_until_the_node_registers(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.refuse_open = SwarmError(ErrorCode.DENIED, "this node was removed")
    async with bench.agent() as agent:
        await trio.sleep(1)
        bench.dispatcher.refuse_open = SwarmError(ErrorCode.UNAVAILABLE, "no leader")
        await trio.sleep(20)
        status = await agent.ask(GetAgentStatus(), timeout_s=1)
        assert (status.waiting, status.refused) == ("no leader", "this node was removed")
        bench.dispatcher.refuse_open = None
        await trio.sleep(20)
        status = await agent.ask(GetAgentStatus(), timeout_s=1)
        assert (status.registered, status.refused) == (True, "")


async def test_a_gap_in_the_sequence_opens_one_new_session(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(1)
        bench.sequence += 1
        for name in ("b", "c", "d"):
            bench.dispatcher_ref.offer(Send(bench.assignments(task(name))))
        bench.dispatcher.first = (bench.assignments(task("a"), task("z"), full=True),)
        await trio.sleep(10)
        assert len(bench.dispatcher.opened_at) == 2
        assert set(bench.store.tasks) == {"a", "z"}


async def test_task_without_its_spec_is_treated_as_a_sequence_gap(autojump_clock: Any) -> None:
    bench = Bench()
    async with bench.agent():
        await trio.sleep(1)
        whole = bench.assignments(task("a"), full=True)
        await bench.dispatcher_ref.tell(Send(evolve(whole, specs=())))
        bench.dispatcher.first = (whole,)
        await trio.sleep(1)
        assert len(bench.dispatcher.opened_at) == 2
        assert set(bench.store.tasks) == {"a"}


async def test_changed_node_description_is_sent_again(autojump_clock: Any) -> None:
    bench = Bench()
    async with bench.agent():
        await trio.sleep(50)
        assert len(bench.dispatcher.descriptions) == 1
        assert bench.dispatcher.descriptions[0].executors == ("process",)
        bench.base = evolve(bench.base, hostname="renamed")
        await trio.sleep(20)
        assert [description.hostname for description in bench.dispatcher.descriptions] == ["me", "renamed"]
        assert len(bench.dispatcher.opened_at) == 1


async def test_unresponsive_executor_is_omitted_from_the_description(autojump_clock: Any) -> None:
    class Broken(SimulatedExecutor):
        async def describe(self, base: NodeDescription) -> NodeDescription:
            raise ExecutorError("the engine does not answer")

    bench = Bench(executor_class=Broken)
    async with bench.agent():
        await trio.sleep(1)
        assert bench.dispatcher.descriptions[0].executors == ()


async def test_an_engine_that_never_answers_is_logged_once(autojump_clock: Any, caplog: Any) -> None:
    """Regression test: every node without Docker logged the same line every 30 seconds."""

    class Absent(SimulatedExecutor):
        async def known_tasks(self) -> frozenset[TaskId]:
            raise ExecutorError("the engine does not answer")

    caplog.set_level("INFO")
    bench = Bench(executor_class=Absent)
    bench.dispatcher.first = (bench.assignments(full=True),)
    async with bench.agent():
        await trio.sleep(600)
    assert caplog.text.count("cannot list tasks to check for leftovers (process): the engine does not answer") == 1


async def test_session_changes_are_forwarded_to_the_node_and_the_finder(autojump_clock: Any) -> None:
    bench = Bench()
    managers = (ManagerAddress(NodeId("m1"), "10.0.0.1:4242"),)
    bench.dispatcher.first = (SessionChanged(Node(ME), managers, b"roots", serves_routes=True),)
    async with bench.agent():
        await trio.sleep(1)
        assert bench.front.news == [
            SessionUpdate(Node(ME), managers, b"roots", serves_routes=True, session_id="session1")
        ]
        assert bench.finder.known == managers


async def test_leaving_removes_every_task_and_accepts_no_new_ones(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(stop_s=3)})))
    bench.dispatcher.first = (bench.assignments(task("a"), task("b"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(1)
        await agent.ask(RemoveAllTasks(), timeout_s=60)
        assert trio.current_time() == pytest.approx(4)
        assert bench.machine.tasks == {} and bench.store.tasks == {}
        await bench.send(task("c"))
        await trio.sleep(1)
        assert bench.machine.tasks == {}
        await agent.ask(RemoveAllTasks(), timeout_s=1)
        await agent.ask(LeaveSession(), timeout_s=1)
        assert bench.dispatcher.left == ["session1"]


async def test_node_accepts_tasks_again_after_a_failed_leave(autojump_clock: Any) -> None:
    """Found by seed 47 at 3,4 and 1.5 minutes: no manager could be notified, and the node stayed ready but ignored
    every assignment.
    """
    bench = Bench()
    async with bench.agent() as agent:
        await trio.sleep(1)
        await agent.ask(RemoveAllTasks(), timeout_s=60)
        bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
        await agent.tell(StayInCluster())
        await trio.sleep(5)
        assert bench.dispatcher.session == "session2"
        assert bench.dispatcher.states("a")[-1] is S.RUNNING


@pytest.mark.parametrize("disk", ["", "the disk is full"])
async def test_task_being_removed_during_a_failed_leave_is_reported_as_failed(disk: str, autojump_clock: Any) -> None:
    """Regression test: the managers were never notified of the task's exit, so they considered it running and did not
    replace it.
    """
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(stop_s=5)})))
    running = evolve(task("a"), status=TaskStatus(S.RUNNING))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(1)
        with pytest.raises(AskTimeout):
            await agent.ask(RemoveAllTasks(), timeout_s=1)
        bench.store.refusing = disk
        bench.dispatcher.first = (bench.assignments(running, full=True),)
        await agent.tell(StayInCluster())
        await trio.sleep(10)
        assert bench.machine.tasks == {}
        assert bench.dispatcher.states("a")[-1] is S.FAILED
        bench.store.refusing = ""
        await trio.sleep(2)
        assert set(bench.store.tasks) == {"a"}


async def test_task_reassigned_and_removed_again_during_its_removal_is_gone(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(stop_s=None)})))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(1)
        await bench.send(removed=("a",))
        await bench.send(task("a"))
        await bench.send(removed=("a",))
        await trio.sleep(30)
        assert bench.machine.tasks == {} and bench.store.tasks == {}


async def test_leaving_without_a_session_is_refused(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.refuse_open = SwarmError(ErrorCode.UNAVAILABLE, "no leader")
    async with bench.agent() as agent:
        await trio.sleep(1)
        with pytest.raises(SwarmError, match="cannot notify a manager that this node is leaving: no leader"):
            await agent.ask(LeaveSession(), timeout_s=1)
