"""Runs the conformance suite and simulation-specific tests against the simulated executor, in virtual time."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from swarm.executors.base import ExecutorError, TaskExited, TemporaryError, Workload
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import HealthCheck, ProcessSpec, ServiceSpec, TaskSpec
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine, TaskScript, scripts_by_service, use_script
from swarm.testing.executor_suite import ExecutorSuite, WorkloadBehavior


class SimulatedHarness:
    """A test harness for one simulated host."""

    def __init__(self) -> None:
        self.scripts: dict[str, TaskScript] = {}
        self.machine = SimulatedMachine(lambda workload: self.scripts[workload.spec.name])

    def executor(self) -> SimulatedExecutor:
        return SimulatedExecutor(self.machine)

    def workload(self, behaviour: WorkloadBehavior) -> Workload:
        return self.scripted(
            TaskScript(
                prepare_s=0.01,
                start_s=0.01,
                runs_s=behaviour.runs_s,
                exit_code=behaviour.exit_code,
                stop_s=None if behaviour.ignores_stop else 0.05,
                out=behaviour.out,
                err=behaviour.err,
            ),
            grace_s=behaviour.grace_s,
        )

    def broken_workload(self) -> Workload:
        return self.scripted(TaskScript(start_error="command 'x' was not found on this node"))

    def scripted(self, script: TaskScript, grace_s: float | None = None) -> Workload:
        number = len(self.scripts) + 1
        self.scripts[f"s{number}"] = script
        spec = ServiceSpec(f"s{number}", TaskSpec(ProcessSpec(("x",), stop_grace_s=grace_s)))
        ids = TaskId(f"t{number}"), ServiceId(f"s{number}"), RevisionNumber(1), Slot(1), NodeId("n")
        return Workload(*ids, "here", spec)

    async def leftovers(self, task_id: TaskId) -> list[str]:
        return [task_id] if task_id in self.machine.tasks else []


@pytest.fixture
def harness() -> SimulatedHarness:
    return SimulatedHarness()


class TestSimulatedExecutor(ExecutorSuite):
    """The conformance tests that every executor must pass."""


async def test_power_loss_stops_tasks_but_keeps_their_records(
    harness: SimulatedHarness, autojump_clock: MockClock
) -> None:
    workload = harness.scripted(TaskScript())
    controller = harness.executor().controller(workload)
    await controller.prepare()
    await controller.start()
    assert harness.machine.list_running() == [workload]
    harness.machine.power_off()
    assert harness.machine.list_running() == []
    assert (await controller.wait()).code is None
    assert await harness.executor().known_tasks() == {workload.task_id}


async def test_durations_use_virtual_time_and_are_recorded(
    harness: SimulatedHarness, autojump_clock: MockClock
) -> None:
    controller = harness.executor().controller(harness.scripted(TaskScript(prepare_s=3, start_s=4, runs_s=3600)))
    begin = trio.current_time()
    await controller.prepare()
    await controller.start()
    await controller.wait()
    assert trio.current_time() - begin == pytest.approx(3607)
    times = [(round(at - begin, 3), what) for at, what, _ in harness.machine.history]
    assert times == [(3, "prepared"), (7, "started")]


async def test_scripted_failures_are_raised(harness: SimulatedHarness, autojump_clock: MockClock) -> None:
    controller = harness.executor().controller(harness.scripted(TaskScript(temporary_errors=2, start_error="no")))
    for _ in range(2):
        with pytest.raises(TemporaryError):
            await controller.prepare()
    await controller.prepare()
    with pytest.raises(ExecutorError, match="no"):
        await controller.start()


def test_script_choosers_select_script_for_workload(harness: SimulatedHarness) -> None:
    workload = harness.scripted(TaskScript())
    assert use_script(TaskScript(exit_code=1))(workload).exit_code == 1
    assert scripts_by_service({"s1": TaskScript(exit_code=2)})(workload).exit_code == 2
    assert scripts_by_service({})(workload) == TaskScript()


async def test_health_check_determines_start_and_failure_times(autojump_clock: MockClock) -> None:
    machine = SimulatedMachine(use_script(TaskScript(healthy_s=5, unhealthy_s=20)))
    task = TaskSpec(ProcessSpec(("x",), health=HealthCheck(("CMD", "x"))))
    ids = TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n")
    controller = SimulatedExecutor(machine).controller(Workload(*ids, "here", ServiceSpec("s", task)))
    begun = trio.current_time()
    await controller.prepare()
    await controller.start()
    assert trio.current_time() == begun + 5
    with pytest.raises(TaskExited, match="health check failed"):
        await controller.wait()
    assert trio.current_time() == begun + 20
    assert machine.list_running() == []
