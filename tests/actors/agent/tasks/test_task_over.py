"""A task is marked as failed only after it has stopped completely, because otherwise its replacement would run
alongside it.
"""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.executors.base import ExecutorError, Exit, Running, TemporaryError, Workload
from swarm.model.ids import TaskId
from swarm.testing.executor import SimulatedController, SimulatedExecutor
from tests.actors.agent.world import Bench, S, task

A = TaskId("a")


class WaitErrorExecutor(SimulatedExecutor):
    """An executor whose controllers raise `error` from `wait`, and also fail in `terminate` until `answers_at`."""

    error: Exception = ExecutorError("the engine refused: 403")
    answers_at = 0.0

    def controller(self, workload: Workload) -> WaitErrorController:
        return WaitErrorController(self._machine, workload)

    async def discard(self, task_id: TaskId) -> None:
        _raise_if_unresponsive()
        await super().discard(task_id)


class WaitErrorController(SimulatedController):
    async def wait(self) -> Exit:
        raise WaitErrorExecutor.error

    async def terminate(self) -> None:
        _raise_if_unresponsive()
        await super().terminate()


def _raise_if_unresponsive() -> None:
    if trio.current_time() < WaitErrorExecutor.answers_at:
        raise TemporaryError("no answer")


@pytest.mark.parametrize("error", [ExecutorError("the engine refused: 403"), RuntimeError("a bug")])
@pytest.mark.parametrize("answers_at", [0.0, 30.0])
async def test_task_with_unknown_state_is_killed_before_it_is_marked_failed(
    error: Exception, answers_at: float, autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WaitErrorExecutor, "error", error)
    monkeypatch.setattr(WaitErrorExecutor, "answers_at", answers_at)
    bench = Bench(executor_class=WaitErrorExecutor)
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        if answers_at:
            await trio.sleep(answers_at - 1)
            status = bench.dispatcher.statuses[A]
            assert status.state is S.RUNNING and "may still be running on this node: no answer" in status.error
            assert bench.machine.list_running()
        await trio.sleep(60)
        assert bench.dispatcher.statuses[A].state is S.FAILED
        assert bench.did("a") == ["prepared", "started", "killed"], "its output stays"


async def test_removing_a_task_that_failed_on_a_bug_leaves_nothing_behind(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WaitErrorExecutor, "error", RuntimeError("a bug"))
    bench = Bench(executor_class=WaitErrorExecutor)
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(5)
        assert bench.dispatcher.statuses[A].state is S.FAILED
        await bench.send(removed=("a",))
        await trio.sleep(5)
        assert not bench.machine.tasks and not bench.store.tasks


class StricterExecutor(SimulatedExecutor):
    """A newer executor version, which rejects a task that has been running since before the upgrade."""

    def controller(self, workload: Workload) -> SimulatedController:
        raise ExecutorError("unknown placeholder")


async def test_running_task_rejected_after_an_upgrade_is_stopped(autojump_clock: Any) -> None:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(5)
    assert bench.machine.list_running()
    bench.executor_class = StricterExecutor
    async with bench.agent():
        await trio.sleep(5)
        status = bench.dispatcher.statuses[A]
        assert (status.state, status.error) == (S.FAILED, "unknown placeholder")
        assert not bench.machine.list_running()


class PartialStartExecutor(SimulatedExecutor):
    class controllers(SimulatedController):
        async def start(self) -> Running:
            await super().start()
            raise ExecutorError("it cannot be looked at")


async def test_partially_failed_start_leaves_nothing_running(autojump_clock: Any) -> None:
    bench = Bench(executor_class=PartialStartExecutor)
    bench.dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent():
        await trio.sleep(5)
        assert bench.dispatcher.statuses[A].state is S.FAILED
        assert not bench.machine.list_running()
