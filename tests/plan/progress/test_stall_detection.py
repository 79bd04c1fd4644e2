"""Tests stall detection: a service is stalled when its tasks keep exiting or no node can run them."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.reports.progress import ServiceProgress
from swarm.model.specs import (
    ClusterSettings,
    Placement,
    Port,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
)
from swarm.model.states import FailureAction, RestartCondition, TaskState, UpdateState
from swarm.plan.progress.stall_detection import CRASH_LOOP_EXITS
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.restart import STABLE_UPTIME_S
from tests.plan.world import World, planners, service_progress, spec

DELAY_S = 5.0


def get_progress(world: World) -> ServiceProgress:
    return service_progress(world.store, world.service().id, world.now)


@pytest.mark.parametrize("history", [0, 1, 5, 100])
@pytest.mark.parametrize("mode", [Replicated(2), ReplicatedJob(2, 2)])
def test_service_is_stalled_after_five_start_failures_whatever_the_history_limit(
    mode: ServiceMode, history: int
) -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=history))
    world.broken = {"1"}
    world.create(spec(mode=mode))
    world.pass_time((CRASH_LOOP_EXITS - 1) * DELAY_S - 1)
    assert not get_progress(world).hopeless
    world.pass_time(DELAY_S)
    found = get_progress(world)
    first = 1 if isinstance(mode, Replicated) else 0
    how = "failed (exit code 1)" if history > 1 else "ended"
    assert found.hopeless == f"web.{first} (and 1 more) {how} repeatedly"
    assert not found.failed, "the cluster goes on trying"


def test_rejected_tasks_stall_the_service_after_one_restart_delay() -> None:
    """Regression test: a wrong image name took as long to report as a database that might still start."""
    world = World("a")
    world.refused = {"1"}
    world.create(spec(replicas=2))
    world.pass_time(DELAY_S - 1)
    assert len(world.tasks()) > 2, "a replacement is prepared while its delay lasts, and refused as well"
    assert not get_progress(world).hopeless
    world.pass_time(DELAY_S)
    assert get_progress(world).hopeless == "web.1 (and 1 more) was rejected (no such image) repeatedly"
    assert get_progress(world).is_refused


def test_stall_detection_uses_the_services_monitor_period() -> None:
    """Regression test: a task that failed 40 seconds into a 60-second monitor period left the service neither converged
    nor stalled, forever.
    """
    world = World("a", settings=ClusterSettings(task_history_limit=100))
    world.create(spec(update=UpdateConfig(monitor_s=60)))
    for number in range(CRASH_LOOP_EXITS):
        assert not get_progress(world).hopeless, number
        world.pass_time(40)
        (task,) = world.running()
        world.report(task.id, TaskState.FAILED, exit_code=1)
        world.pass_time(DELAY_S)
    assert get_progress(world).hopeless


def test_service_whose_tasks_keep_completing_is_stalled() -> None:
    world = World("a")
    world.finishing = {"1"}
    world.create(spec())
    world.pass_time(CRASH_LOOP_EXITS * DELAY_S)
    assert get_progress(world).hopeless.startswith(
        "web.1 completed repeatedly: to run a program that exits on its own, create a job"
    )
    assert world.task(get_progress(world).failed_task).status.state is TaskState.COMPLETE


def test_service_that_starts_after_three_failures_is_never_stalled() -> None:
    world = World("a")
    world.broken = {"1"}
    world.create(spec())
    for _ in range(3):
        assert not get_progress(world).hopeless
        world.pass_time(DELAY_S)
    world.broken.clear()
    world.pass_time(DELAY_S)
    assert (get_progress(world).converged, get_progress(world).hopeless) == (True, "")


def test_task_that_stayed_up_resets_the_failure_count() -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=100))
    world.create(spec())
    for _ in range(2 * CRASH_LOOP_EXITS):
        world.pass_time(STABLE_UPTIME_S)
        (task,) = world.running()
        world.report(task.id, TaskState.FAILED)
        world.pass_time(DELAY_S)
        assert not get_progress(world).hopeless
    world.broken = {"1"}
    world.report(world.running()[0].id, TaskState.FAILED)
    world.pass_time((CRASH_LOOP_EXITS - 2) * DELAY_S)
    assert not get_progress(world).hopeless
    world.pass_time(2 * DELAY_S)
    assert get_progress(world).hopeless


def test_service_with_max_attempts_fails_instead_of_stalling() -> None:
    world = World("a")
    world.broken = {"1"}
    world.create(spec(restart=RestartPolicy(RestartCondition.ANY, delay_s=DELAY_S, max_attempts=8)))
    for _ in range(9):
        assert not get_progress(world).hopeless
        world.pass_time(DELAY_S)
    assert get_progress(world).failed


def test_service_is_not_stalled_while_another_slot_is_starting() -> None:
    """An example is a database whose image is still being pulled."""
    world = World("a")
    world.broken = {"1"}
    world.create(spec(replicas=2))
    world.pass_time(2 * CRASH_LOOP_EXITS * DELAY_S)
    assert get_progress(world).hopeless
    world.broken.clear()
    world.scale(3)
    world.settle()
    assert not get_progress(world).hopeless


def test_unplaceable_replica_stalls_the_service_once_the_update_completes() -> None:
    world = World("a b", all=[*planners(), Scheduler()])
    declared = evolve(spec(replicas=3), ports=(Port(80, 80),))
    world.create(declared)
    world.run()
    why = "web.3 cannot be placed: no suitable node (host port taken on 2 nodes)"
    assert get_progress(world).hopeless == why
    update = UpdateConfig(delay_s=100, monitor_s=1)
    world.declare(evolve(spec(replicas=3, version="2", update=update), ports=declared.ports))
    world.pass_time(50)
    assert world.update_state() is UpdateState.UPDATING
    assert not get_progress(world).hopeless, "the update goes on"
    world.pass_time(200)
    assert world.update_state() is UpdateState.COMPLETED
    assert get_progress(world).hopeless == why


def test_update_with_an_unplaceable_task_is_stalled() -> None:
    world = World("a b", all=[*planners(), Scheduler()])
    world.create(spec(replicas=2))
    world.run()
    nowhere = Placement(constraints=("node.hostname == c",))
    world.declare(spec(replicas=2, version="2", placement=nowhere, update=UpdateConfig()))
    world.pass_time(10)
    assert get_progress(world).hopeless.startswith("web.1 cannot be placed: no suitable node")


def test_update_that_continues_on_failure_stalls_only_after_completing() -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=100))
    world.create(spec(replicas=3))
    world.run()
    world.broken = {"2"}
    update = UpdateConfig(delay_s=100, failure_action=FailureAction.CONTINUE)
    world.declare(spec(replicas=3, version="2", update=update))
    world.pass_time(150)
    assert not get_progress(world).hopeless
    world.pass_time(300)
    assert world.update_state() is UpdateState.COMPLETED
    assert get_progress(world).hopeless
