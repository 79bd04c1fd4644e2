"""Tests that a verification ends, and deletes exactly its copy, whatever fails while it runs."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Running
from swarm.executors.health import HealthCheckFailed
from swarm.model.backups.verification import VerificationOutcome, VerificationResult
from swarm.model.health import FailedProbe
from swarm.model.specs import HealthCheck, ServiceSpec
from swarm.model.states import Availability, TaskState
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.server_state import OpenedDatabase, ServerObservation
from swarm.plan.backups.health import assess_all_backups
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.volumes.staging import list_stagings
from swarm.testing.doubles.restic import MemoryRestic
from swarm.testing.sim.containers import SimulatedContainerController
from swarm.testing.sim.volume_disk import DISK_BYTES
from swarm.testing.tasks import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.backups import BACKUP_API_ACTOR_NAME, SetBackupPolicy
from swarm.wire.messages.control import GetService, RemoveService, UpdateService
from swarm.wire.messages.volume_restores import (
    RESTORE_API_ACTOR_NAME,
    CancelVerification,
    InspectVerification,
    VerifyBackup,
)
from tests.sim.command_line import CommandLine
from tests.sim.scenario_helpers import change_node
from tests.sim.test_backup_operations import wait_for_call, wait_for_end
from tests.sim.test_volume_restores import Scenario, run_scenario

STARTED, INCONCLUSIVE = VerificationOutcome.STARTED, VerificationOutcome.INCONCLUSIVE


async def ask(it: Scenario, request: Any, through: str = "m1") -> Any:
    return await it.world.ask(through, request, to=RESTORE_API_ACTOR_NAME)


async def wait_until(condition: Callable[[], object]) -> None:
    with trio.fail_after(400):
        while not condition():
            await trio.sleep(0.2)


async def start_task(it: Scenario) -> str:
    """Request a verification, and return its ID once its task is starting on the copy."""
    id, store = (await ask(it, VerifyBackup("data"))).id, it.world.checkers.store
    await wait_until(lambda: any(t.is_verification and t.status.state is TaskState.STARTING for t in store.tasks()))
    await trio.sleep(2)
    assert it.get_disk().list_consumers(f"data.verify-{id}")
    return id


async def read_result(it: Scenario, id: str, through: str = "m1") -> VerificationResult:
    await wait_for_end(it.world, id, through)
    return (await ask(it, InspectVerification(id), through)).result


async def assert_clean(it: Scenario) -> None:
    store, disks = it.world.checkers.store, it.volumes.rules.disks
    await wait_until(lambda: not any(".verify-" in volume.name for disk in disks for volume in disk.list_volumes()))
    await wait_until(lambda: not any(task.is_verification for task in store.tasks()))
    assert [volume.name for volume in store.volumes.all()] == ["data"] and not any(map(list_stagings, disks))
    assert not list_problems(it.world)


def list_problems(world: World) -> list[str]:
    healths = assess_all_backups(world.checkers.store, world.leader.machine.clock.now())
    return [problem.kind.value for health in healths for problem in health.problems]


async def update_service(world: World, change: Callable[[ServiceSpec], ServiceSpec]) -> None:
    service = (await world.ask("m1", GetService("db"))).service
    await world.ask("m1", UpdateService(service.id, service.version, change(service.spec)))
    await world.converge(120, stays_s=1)


def add_health_check(spec: ServiceSpec) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, runtime=evolve(spec.task.runtime, health=HealthCheck(("CMD", "true")))))


def set_script(it: Scenario, script: TaskScript) -> None:
    it.world.nodes[it.host].machine.tasks.script = lambda workload: script


async def run_command(it: Scenario, line: str) -> tuple[int, str]:
    shell, results = CommandLine(it.world), []
    await shell.host(lambda: results.append(shell.run(line.split())))
    return results[0]


def test_verification_survives_restarts_and_a_new_leader_and_leaves_the_live_task_alone() -> None:
    async def story(it: Scenario) -> None:
        await update_service(it.world, lambda spec: evolve(spec, at_most_one=True))
        id = await start_task(it)
        (writer,) = it.volumes.rules.list_writers()
        assert (await ask(it, VerifyBackup("data"))).id == id  # as after a killed client
        await it.world.crash(it.host)
        it.world.start(it.host)
        await it.world.crash(leader := it.world.leader.name)
        result = await read_result(it, id, "m2" if leader == "m1" else "m1")
        assert (result.outcome, result.service) == (STARTED, "db") and "no health check" in result.limits[0]
        await assert_clean(it)
        assert it.volumes.rules.list_writers() == [writer]

    run_scenario(story, managers=3)


@pytest.mark.parametrize("steps", range(1, 22, 3))
def test_crash_at_any_step_leaves_no_copy(steps: int) -> None:
    async def story(it: Scenario) -> None:
        id = (await ask(it, VerifyBackup("data"))).id
        with trio.move_on_after(40):
            await it.volumes.crash_in_procedure(steps, power=False)
            it.world.start(it.host)
        assert (result := await read_result(it, id)).outcome is STARTED, result.reason
        await assert_clean(it)

    run_scenario(story)


async def lose_node(it: Scenario) -> None:
    await it.world.crash(it.host, power=True)
    await trio.sleep(90)
    it.world.start(it.host)


@pytest.mark.parametrize(
    "interrupt",
    [
        lose_node,
        lambda it: change_node(it.world, it.host, availability=Availability.DRAIN),
        lambda it: it.world.ask("m1", RemoveService("db")),
        lambda it: ask(it, CancelVerification("data")),
        lambda it: it.request(),
    ],
    ids=["lost node", "drain", "service removed", "canceled", "restore"],
)
def test_interruption_is_inconclusive_and_raises_no_alarm(interrupt: Callable[[Scenario], Awaitable[object]]) -> None:
    async def story(it: Scenario) -> None:
        id = await start_task(it)
        await interrupt(it)
        assert (await read_result(it, id)).outcome is INCONCLUSIVE
        await wait_until(lambda: not it.get_disk().has_volume(f"data.verify-{id}"))
        assert not list_problems(it.world)

    run_scenario(story)


def test_node_that_is_lost_during_the_download_does_not_fail_the_backup() -> None:
    async def story(it: Scenario) -> None:
        id = (await ask(it, VerifyBackup("data"))).id
        await wait_for_call(it.world, "restore")
        await lose_node(it)
        assert (await read_result(it, id)).outcome is INCONCLUSIVE
        await assert_clean(it)

    run_scenario(story)


@pytest.mark.parametrize("is_running", [False, True], ids=["download", "task"])
def test_full_disk_ends_a_verification_without_a_verdict(is_running: bool) -> None:
    async def story(it: Scenario) -> None:
        await update_service(it.world, add_health_check)
        set_script(it, TaskScript(healthy_s=60))
        it.get_disk().free_bytes = DISK_BYTES // 2 if is_running else 0
        id = await start_task(it) if is_running else (await ask(it, VerifyBackup("data"))).id
        it.get_disk().free_bytes = 0
        result = await read_result(it, id)
        assert result.outcome is INCONCLUSIVE and "disk" in result.reason
        it.get_disk().free_bytes = None
        await trio.sleep(30)
        await assert_clean(it)

    run_scenario(story)


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (
            ResticError(ResticErrorKind.INCOMPLETE, "some files are incomplete: x: no space left on device"),
            INCONCLUSIVE,
        ),
        (ResticError(ResticErrorKind.KILLED, "restic was killed"), INCONCLUSIVE),
        (OSError(errno.EDQUOT, "Disk quota exceeded"), INCONCLUSIVE),
        (ResticError(ResticErrorKind.INCOMPLETE, "the backup is incomplete"), VerificationOutcome.FAILED),
    ],
)
def test_download_error_fails_the_backup_unless_the_node_is_at_fault(
    error: Exception, outcome: VerificationOutcome, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*arguments: object) -> None:
        raise error

    async def story(it: Scenario) -> None:
        assert (await read_result(it, (await ask(it, VerifyBackup("data"))).id)).outcome is outcome

    monkeypatch.setattr(MemoryRestic, "restore", fail)
    run_scenario(story)


@pytest.mark.parametrize(
    ("script", "is_opened", "outcome", "text"),
    [
        (TaskScript(listens_s=40), True, STARTED, ""),
        (TaskScript(runs_s=35, exit_code=1, listens_s=40), True, VerificationOutcome.FAILED, "exited with code 1"),
        (TaskScript(runs_s=45, exit_code=1, listens_s=40), True, VerificationOutcome.FAILED, "exited with code 1"),
        (TaskScript(listens_s=400), False, INCONCLUSIVE, "did not open the backup's database in 5 minutes"),
        (TaskScript(listens_s=400, healthy_s=30), True, INCONCLUSIVE, "still recovering"),
        (TaskScript(listens_s=10, healthy_s=30), True, VerificationOutcome.FAILED, "health check did not pass"),
    ],
    ids=["slow", "fails late", "fails afterward", "never opened", "health check times out", "unhealthy afterward"],
)
def test_verdict_waits_for_the_recovery_of_the_database(
    script: TaskScript, is_opened: bool, outcome: VerificationOutcome, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(it: Scenario) -> None:
        if script.healthy_s:
            await update_service(it.world, add_health_check)
        set_script(it, script)
        id, began_at = await start_task(it), trio.current_time()
        with trio.fail_after(600):
            while not it.world.checkers.store.backups.get_operation(id).is_finished:
                await trio.sleep(1)
        result = await read_result(it, id)
        assert result.outcome is outcome and text in result.reason
        assert outcome is not STARTED or trio.current_time() - began_at > script.listens_s

    async def observe_server(self: SimulatedContainerController) -> ServerObservation:
        is_ready = (await observe(self)).is_listening and self not in stopping
        opened = (OpenedDatabase(DirectoryContent.MYSQL, is_ready),) * is_opened
        return ServerObservation(frozenset({DirectoryContent.MYSQL}), opened, is_ready)

    async def start(self: SimulatedContainerController) -> Running:
        running = await start_until_healthy(self)
        if script.healthy_s and self._workload.verification is not None:
            stopping.add(self)
            await trio.sleep(3)
            raise HealthCheckFailed("the health check did not pass", await self.shutdown(), FailedProbe(""))
        return running

    stopping = set()
    observe, start_until_healthy = SimulatedContainerController.observe_server, SimulatedContainerController.start
    monkeypatch.setattr(SimulatedContainerController, "start", start)
    monkeypatch.setattr(SimulatedContainerController, "observe_server", observe_server)
    run_scenario(story)


def test_scheduled_failure_makes_the_backups_unhealthy_until_one_passes() -> None:
    async def story(it: Scenario) -> None:
        await update_service(it.world, add_health_check)
        set_script(it, TaskScript(runs_s=0.5, exit_code=1, healthy_s=5))
        await it.world.ask("m1", SetBackupPolicy("data", verify="* * * * *"), to=BACKUP_API_ACTOR_NAME)
        await wait_until(lambda: list_problems(it.world) == ["verify-failed"])
        assert "did not start on the backup" in (await run_command(it, "volume ls"))[1]
        assert (await run_command(it, "volume verify data"))[0] == 1
        set_script(it, TaskScript())
        code, text = await run_command(it, "volume verify data")
        assert code == 0 and "passed its health check" in text and "has yet to delete" not in text
        assert not list_problems(it.world) and "verified" in (await run_command(it, "volume ls"))[1]

    run_scenario(story)


def test_restore_returns_when_the_service_is_ready_although_it_was_crashing() -> None:
    async def story(it: Scenario) -> None:
        await update_service(it.world, add_health_check)
        set_script(it, TaskScript(runs_s=0.5, exit_code=1, healthy_s=5))
        with it.allow_rollback():
            code, text = await run_command(it, "volume restore data --yes")
        assert code == 1 and "swarm volume restore data --undo" in text
        set_script(it, TaskScript(healthy_s=90))
        with it.allow_rollback():
            code, text = await run_command(it, "volume restore data --yes")
        assert code == 0, text
        assert any(task.is_ready for task in it.world.checkers.store.tasks())
        await run_command(it, "svc scale db=0")
        with it.allow_rollback():
            assert (await run_command(it, "volume restore data --yes"))[0] == 0

    run_scenario(story)
