"""Tasks outlive their agent, and a bug in an executor harms neither the node nor other tasks."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve, frozen

from swarm.actors.agent.agent import Agent
from swarm.actors.agent.messages import GetAgentStatus
from swarm.actors.agent.tasks.supervisor import TaskRemoved
from swarm.executors.base import ExecutorError, Workload
from swarm.model.ids import Instant, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import NodeDescription
from swarm.runtime import ErrorCode, Message, SwarmError, Turn, handles
from swarm.testing.executor import (
    SimulatedController,
    SimulatedExecutor,
    SimulatedMachine,
    TaskScript,
    scripts_by_service,
)
from tests.actors.agent.world import Bench, FakeDispatcher, S, task


async def test_tasks_outlive_the_agent_and_are_adopted(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"short": TaskScript(runs_s=30), "web": TaskScript()})))
    tasks = [task("a"), task("b", S.COMPLETE, "short"), task("c", S.READY)]
    bench.dispatcher.first = (bench.assignments(*tasks, full=True),)
    async with bench.agent():
        await trio.sleep(5)
    assert len(bench.machine.list_running()) == 2
    await trio.sleep(100)  # b exits while no agent is running
    committed = evolve(bench.dispatcher.statuses[TaskId("a")], applied_at=Instant(1), running_at=Instant(2))
    bench.dispatcher = FakeDispatcher()
    bench.dispatcher.first = (bench.assignments(evolve(tasks[0], status=committed), *tasks[1:], full=True),)
    bench.dispatcher.refuse_open = SwarmError(ErrorCode.UNAVAILABLE, "no leader")
    history = list(bench.machine.history)
    async with bench.agent() as agent:
        await trio.sleep(1)
        # Before any session: the tasks are adopted from their records, b's exit is detected, and nothing is started twice.
        assert bench.machine.history == history
        assert bench.store.tasks[TaskId("b")].status == evolve(
            bench.store.tasks[TaskId("b")].status or TaskStatus(), state=S.COMPLETE, exit_code=0
        )
        assert (await agent.ask(GetAgentStatus(), timeout_s=1)).running == 1
        bench.dispatcher.refuse_open = None
        await trio.sleep(10)
        # On registration the agent reports every status that the managers lack, even one that they accepted earlier.
        assert {id: status.state for id, status in bench.dispatcher.statuses.items()} == {"b": S.COMPLETE, "c": S.READY}


async def test_terminal_status_from_old_managers_is_reported_to_restored_managers(autojump_clock: Any) -> None:
    bench = Bench()
    ended = evolve(task("a"), desired=S.SHUTDOWN, status=TaskStatus(S.COMPLETE))
    restored = evolve(task("a"), status=TaskStatus(S.RUNNING))
    bench.dispatcher.first = (bench.assignments(ended, full=True), bench.assignments(restored, full=True))
    async with bench.agent():
        await trio.sleep(5)
    assert bench.dispatcher.statuses[TaskId("a")].state is S.COMPLETE


@pytest.mark.parametrize("engine_answers", [True, False])
async def test_unrecorded_task_is_stopped_if_the_managers_consider_it_finished(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch, engine_answers: bool
) -> None:
    """The managers may have terminated a task that the engine still runs, because of a constraint or because the node
    was unreachable for too long.
    """
    bench = Bench()
    kept, given_up = task("kept"), task("given-up")
    bench.dispatcher.first = (bench.assignments(kept, given_up, full=True),)
    async with bench.agent():
        await trio.sleep(5)
    assert len(bench.machine.list_running()) == 2
    bench.store.tasks.clear()
    rejected = evolve(given_up, desired=S.SHUTDOWN, status=TaskStatus(S.REJECTED))
    running = evolve(kept, status=TaskStatus(S.RUNNING))
    bench.dispatcher = FakeDispatcher()
    bench.dispatcher.first = (bench.assignments(running, rejected, full=True),)
    if not engine_answers:  # the daemon restarts before the engine responds

        async def away(self: SimulatedExecutor) -> None:
            raise ExecutorError("the engine does not answer")

        with monkeypatch.context() as context:
            context.setattr(SimulatedExecutor, "known_tasks", away)
            async with bench.agent():
                await trio.sleep(5)
        assert len(bench.machine.list_running()) == 2
    async with bench.agent():
        await trio.sleep(5)
        assert [workload.task_id for workload in bench.machine.list_running()] == ["kept"]


@frozen
class Bomb(Message):
    pass


class CrashingAgent(Agent):
    @handles(Bomb)
    def explode(self, message: Bomb, turn: Turn[None]) -> None:
        raise RuntimeError("a bug in the agent")


async def test_agent_crash_does_not_affect_tasks(autojump_clock: Any) -> None:
    bench = Bench(agent_class=CrashingAgent)
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(5)
        history = list(bench.machine.history)
        await agent.tell(Bomb())
        await trio.sleep(5)
        assert bench.machine.history == history
        assert len(bench.dispatcher.opened_at) == 2
        status = await agent.ask(GetAgentStatus(), timeout_s=1)
        assert (status.registered, status.running) == (True, 1)


async def test_queued_removal_notice_does_not_crash_the_restarted_agent(autojump_clock: Any) -> None:
    lives: list[str] = []

    class Counted(CrashingAgent):
        async def on_start(self) -> None:
            lives.append("begun")
            await super().on_start()

    bench = Bench(agent_class=Counted)
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(5)
        await agent.tell(Bomb())
        await agent.tell(TaskRemoved(TaskId("a")))
        await trio.sleep(5)
        assert len(lives) == 2
        assert (await agent.ask(GetAgentStatus(), timeout_s=1)).running == 1


class BuggyController(SimulatedController):
    async def start(self) -> Any:
        raise RuntimeError("a bug in an executor")


class BuggyExecutor(SimulatedExecutor):
    def controller(self, workload: Workload) -> SimulatedController:
        if workload.spec.name == "bad-start":
            return BuggyController(self._machine, workload)
        if workload.spec.name == "bad":
            raise RuntimeError("a bug in an executor")
        return super().controller(workload)


class BuggyAllOver(SimulatedExecutor):
    """An executor whose background job, `describe` and `known_tasks` fail, but whose controllers work."""

    runs = 0

    async def run(self) -> None:
        self.runs += 1
        await trio.sleep(1)
        raise RuntimeError("a bug")

    async def describe(self, base: NodeDescription) -> NodeDescription:
        if self.runs > 2:
            raise KeyError("a bug")
        return await super().describe(base)

    async def known_tasks(self) -> frozenset[TaskId]:
        raise OSError("a bug")


@pytest.mark.parametrize("sees_tasks", [False, True])
async def test_executor_bug_does_not_take_down_the_node(autojump_clock: Any, monkeypatch, sees_tasks: bool) -> None:
    """Regression test: the agent crashed with its executor, and the fourth crash took down the daemon."""
    if not sees_tasks:
        monkeypatch.setattr(BuggyAllOver, "is_task_running", lambda *_: False)
    bench = Bench(executor_class=BuggyAllOver)
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(100)
        status = await agent.ask(GetAgentStatus(), timeout_s=1)
        assert (status.registered, status.running) == (True, 1)
        assert len(bench.dispatcher.opened_at) == 1
        assert "the executor process has a bug; see" in status.notes[0]
        description = bench.dispatcher.descriptions[-1]
        assert description.executors == description.stalled == (("process",) if sees_tasks else ())


async def test_executor_bug_fails_only_the_affected_task(autojump_clock: Any) -> None:
    bench = Bench(executor_class=BuggyExecutor)
    tasks = (task("a"), task("b", service="bad-start"), task("c", service="bad"))
    bench.dispatcher.first = (bench.assignments(*tasks, full=True),)
    async with bench.agent():
        await trio.sleep(5)
        assert len(bench.dispatcher.opened_at) == 1
        statuses = bench.dispatcher.statuses
        assert {id: status.state for id, status in statuses.items()} == {
            "a": S.RUNNING,
            "b": S.FAILED,
            "c": S.REJECTED,
        }
        assert "failed 3 times with an internal error" in statuses[TaskId("b")].error
        await bench.send(task("a"), full=True)
        await trio.sleep(5)
        assert set(bench.store.tasks) == {"a"}
