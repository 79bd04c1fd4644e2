"""Tests what keeps an agent without a leader from restarting a task, and what it reports afterward."""

from __future__ import annotations

import pytest
import trio
from attrs import define
from trio.testing import MockClock

from swarm.actors.agent.messages import ShutDownTasks
from swarm.actors.agent.tasks.volume_gate import NotAdmitted
from swarm.executors.base import Exit, Workload
from swarm.model.ids import TaskId
from swarm.runtime import ErrorCode, SwarmError
from swarm.testing.executor import TaskScript, use_script
from tests.actors.agent.world import Bench, S, task

A = TaskId("a")


def make_bench(service: str = "web") -> Bench:
    bench = Bench()
    bench.dispatcher.first = (bench.assignments(task("a", service=service), full=True),)
    return bench


async def lose_leader(bench: Bench, code: ErrorCode = ErrorCode.UNAVAILABLE) -> None:
    await trio.sleep(2)
    bench.finder.error = SwarmError(code, "no")
    bench.finder.gone.set()
    await trio.sleep(15)


async def regain_leader(bench: Bench) -> None:
    bench.finder.error = None
    await trio.sleep(15)


def end_task(bench: Bench, exit: Exit | None = None) -> None:
    bench.machine.tasks[A].schedule_exit(trio.current_time(), exit or Exit(1))


def count_starts(bench: Bench) -> int:
    return bench.did("a").count("started")


async def test_restarted_task_has_its_secrets_and_its_earlier_output(autojump_clock: MockClock) -> None:
    bench = make_bench("database")
    bench.machine.script = use_script(TaskScript(out=("hello",)))
    async with bench.agent():
        await lose_leader(bench)
        files = dict(bench.machine.tasks[A].files)
        end_task(bench)
        await trio.sleep(6)
        run = bench.machine.tasks[A]
        assert (run.is_running, len(run.lines), len(files), run.files) == (True, 2, 2, files)
        await regain_leader(bench)
        assert set(bench.dispatcher.states("a")) == {S.RUNNING}


async def test_task_that_was_stopped_from_outside_restarts_at_once_and_uses_no_attempt(
    autojump_clock: MockClock,
) -> None:
    bench = make_bench()
    async with bench.agent():
        await lose_leader(bench)
        end_task(bench, Exit(0, "the engine stopped", is_interrupted=True))
        await trio.sleep(1)
        assert count_starts(bench) == 2
        await regain_leader(bench)
        restarts = bench.dispatcher.statuses[A].in_place_restarts
        assert restarts is not None and (restarts.count, restarts.attempts) == (1, 0)


async def test_task_whose_failure_may_have_reached_the_leader_is_not_restarted(autojump_clock: MockClock) -> None:
    bench = make_bench()
    async with bench.agent():
        await trio.sleep(2)
        bench.dispatcher.refuse_report = lambda request: SwarmError(ErrorCode.TIMEOUT, "the reply was lost")
        end_task(bench)
        await lose_leader(bench)
        await trio.sleep(60)
        assert count_starts(bench) == 1


async def test_task_that_was_told_to_stop_is_not_restarted(autojump_clock: MockClock) -> None:
    bench = make_bench()
    bench.machine.script = use_script(TaskScript(stop_s=8))
    async with bench.agent():
        await trio.sleep(2)
        await bench.send(task("a", S.SHUTDOWN))
        await lose_leader(bench)
        await trio.sleep(60)
        assert (count_starts(bench), bench.machine.list_running()) == (1, [])


async def test_rejected_node_restarts_nothing(autojump_clock: MockClock) -> None:
    bench = make_bench()
    async with bench.agent():
        await lose_leader(bench, ErrorCode.DENIED)
        end_task(bench)
        await trio.sleep(60)
        assert count_starts(bench) == 1


async def test_shutdown_during_the_restart_delay_ends_the_task(autojump_clock: MockClock) -> None:
    bench = make_bench()
    async with bench.agent() as agent:
        await lose_leader(bench)
        end_task(bench)
        await trio.sleep(2)
        await agent.ask(ShutDownTasks(), timeout_s=60)
        await trio.sleep(60)
        await regain_leader(bench)
        assert count_starts(bench) == 1 and bench.dispatcher.statuses[A].state.is_terminal


@define
class Gate:
    refuses_until_s: float

    async def admit(self, workload: Workload, *, is_starting: bool) -> None:
        pass

    async def admit_restart(self, workload: Workload) -> None:
        if trio.current_time() < self.refuses_until_s:
            raise NotAdmitted("volume data is being moved")


@pytest.mark.parametrize(("refuses_until_s", "state", "attempts"), [(50, S.RUNNING, 1), (500, S.FAILED, None)])
async def test_waiting_for_a_volume_uses_no_attempt(
    refuses_until_s: float, state: S, attempts: int | None, autojump_clock: MockClock
) -> None:
    bench = make_bench()
    bench.start_gate = Gate(refuses_until_s)
    async with bench.agent():
        await lose_leader(bench)
        end_task(bench)
        await trio.sleep(30)
        assert count_starts(bench) == 1
        await trio.sleep(30)
        await regain_leader(bench)
        status = bench.dispatcher.statuses[A]
        assert (status.state, status.in_place_restarts and status.in_place_restarts.attempts) == (state, attempts)
