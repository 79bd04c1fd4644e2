"""The lifecycle of a task in the agent: every state, failure and kind of stop."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.executors.base import Exit, TemporaryError, Workload
from swarm.model.ids import RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.states import TaskState
from swarm.testing.executor import (
    SimulatedController,
    SimulatedExecutor,
    SimulatedMachine,
    TaskScript,
    scripts_by_service,
)
from tests.actors.agent.world import ME, STOPPING, Bench, S, spec_of, task


async def test_each_task_state_is_recorded_and_reported(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"job": TaskScript(prepare_s=1, start_s=1, runs_s=3)})))
    bench.dispatcher.first = (bench.assignments(task("a", S.COMPLETE, "job"), full=True),)
    async with bench.agent():
        await trio.sleep(20)
        assert bench.dispatcher.states("a")[-1] is S.COMPLETE
        assert [state for state in bench.dispatcher.states("a") if state in (S.PREPARING, S.STARTING, S.RUNNING)] == [
            S.PREPARING,
            S.STARTING,
            S.RUNNING,
        ]
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.exit_code, status.error, status.at) == (0, "", 1005.0)
        assert bench.store.tasks[TaskId("a")].status == status
        assert bench.did("a") == ["prepared", "started"]


@pytest.mark.parametrize(
    ("script", "state", "error"),
    [
        (TaskScript(prepare_error="no such program"), S.REJECTED, "no such program"),
        (TaskScript(start_error="port 80 is taken"), S.FAILED, "port 80 is taken"),
        (TaskScript(runs_s=1, exit_code=3), S.FAILED, "exited with code 3"),
    ],
)
async def test_prepare_errors_reject_the_task_and_later_errors_fail_it(
    script: TaskScript, state: TaskState, error: str, autojump_clock: Any
) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": script})))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(5)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.state, status.error) == (state, error)


async def test_missing_runtime_rejects_the_task(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a", service="container"), full=True),)
    async with bench.agent():
        await trio.sleep(5)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert status.state is S.REJECTED and "cannot run docker tasks" in status.error


async def test_temporary_errors_are_retried_with_backoff(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(temporary_errors=3)})))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(0.4)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.state, status.error) == (S.PREPARING, "the simulated runtime is not responding")
        await trio.sleep(10)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.state, status.error) == (S.RUNNING, "")
        assert bench.machine.history[0][0] == pytest.approx(0.5 + 1 + 2)


class UnresponsiveController(SimulatedController):
    """A controller whose runtime does not report whether the task is running until `answers_at`."""

    answers_at = 0.0

    async def wait(self) -> Exit:
        if trio.current_time() < self.answers_at:
            raise TemporaryError("the engine does not answer")
        return await super().wait()


class UnresponsiveExecutor(SimulatedExecutor):
    def controller(self, workload: Workload) -> UnresponsiveController:
        return UnresponsiveController(self._machine, workload)


async def test_error_is_cleared_when_the_runtime_responds_again(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(UnresponsiveController, "answers_at", 20.0)
    bench = Bench(executor_class=UnresponsiveExecutor)
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(15)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.state, status.error) == (S.RUNNING, "the engine does not answer")
        await trio.sleep(60)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.state, status.error) == (S.RUNNING, "")
        assert bench.did("a") == ["prepared", "started"]


async def test_task_pauses_at_ready_until_desired_state_is_running(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a", S.READY), full=True),)
    async with bench.agent():
        await trio.sleep(5)
        assert bench.dispatcher.states("a")[-1] is S.READY
        assert bench.did("a") == ["prepared"]
        await bench.send(task("a", S.RUNNING))
        await trio.sleep(1)
        assert bench.dispatcher.states("a")[-1] is S.RUNNING
        await bench.send(task("a", S.READY))  # the desired state never moves backward
        await trio.sleep(1)
        assert bench.store.tasks[TaskId("a")].task.desired is S.RUNNING
        assert bench.dispatcher.states("a")[-1] is S.RUNNING


@pytest.mark.parametrize("desired", STOPPING)
@pytest.mark.parametrize("after_s", [0.5, 1.5, 5.0])
async def test_stop_takes_effect_immediately_in_every_state(
    desired: TaskState, after_s: float, autojump_clock: Any
) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(prepare_s=1, start_s=1, stop_s=2)})))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(after_s)
        await bench.send(task("a", desired))
        await trio.sleep(0.001)
        if after_s > 2:
            assert bench.machine.history[-1] == (pytest.approx(after_s), "signalled", "a")
        await trio.sleep(3)
        status = bench.dispatcher.statuses[TaskId("a")]
        assert (status.state, status.error) == (S.SHUTDOWN, "")
        assert bench.dispatcher.reports[-1][0] == pytest.approx(after_s + (2 if after_s > 2 else 0), abs=0.01)
        assert status.exit_code == (143 if after_s > 2 else None)


async def test_stop_interrupts_the_retry_delay(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(temporary_errors=100)})))
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(20.2)
        await bench.send(task("a", S.SHUTDOWN))
        await trio.sleep(0.01)
        assert bench.dispatcher.states("a")[-1] is S.SHUTDOWN


async def test_removed_tasks_are_stopped_and_forgotten(autojump_clock: Any) -> None:
    bench = Bench(SimulatedMachine(scripts_by_service({"web": TaskScript(stop_s=2)})))
    bench.dispatcher.first = (bench.assignments(task("a"), task("b"), task("c"), full=True),)
    async with bench.agent():
        await trio.sleep(1)
        await bench.send(removed=("a", "unknown"))
        await trio.sleep(5)
        assert bench.did("a") == ["prepared", "started", "signalled", "removed"]
        assert set(bench.store.tasks) == {"b", "c"}
        # A full assignment set removes the tasks that it does not list.
        await bench.send(task("b"), full=True)
        await trio.sleep(5)
        assert set(bench.store.tasks) == set(bench.machine.tasks) == {"b"}


async def test_orphaned_tasks_are_removed_after_the_first_full_assignment(autojump_clock: Any) -> None:
    bench = Bench()
    stray = SimulatedExecutor(bench.machine).controller(
        Workload(TaskId("stray"), ServiceId("web"), RevisionNumber(1), Slot(1), ME, "me", spec_of(task("stray")))
    )
    await stray.prepare()
    await stray.start()
    async with bench.agent():
        await trio.sleep(5)
        assert len(bench.machine.list_running()) == 1  # the node has not received its assignments yet
        await bench.send(task("a"), full=True)
        await trio.sleep(5)
        assert [workload.task_id for workload in bench.machine.list_running()] == ["a"]
