"""Tests a global job that loses a node during its run. Dependent services, the run history, `svc ls` and waiting
commands must agree.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve

from swarm.model.cron.runs import RunState
from swarm.model.specs import CronSchedule, Dependency, GlobalJob, Placement, StartCondition
from swarm.model.states import Availability, NodeState, TaskState
from swarm.plan.cron.planner import start_manual_run
from swarm.plan.progress.counts import ServiceCounts, count_service_tasks
from tests.plan.start_order.test_order import ONCE, list_wait_reasons, spec_with_dependencies
from tests.plan.world import World, list_remaining_changes, service_progress, spec

HOUR = 3600.0
WEB = spec_with_dependencies("web", Dependency("fill", StartCondition.COMPLETED), restart=ONCE)


def world_with_running_job(nodes: str = "b c", schedule: CronSchedule | None = None) -> World:
    """Return a world in which `fill` runs on `nodes`, and `web` waits for it on node a."""
    world = World("a")
    world.lasting = True
    world.create(WEB)
    world.run()
    for name in nodes.split():
        world.add_node(name, labels={"fill": "yes"})
    job = spec("fill", mode=GlobalJob(), placement=Placement(("node.labels.fill==yes",)))
    world.create(evolve(job, schedule=schedule))
    world.pass_time(HOUR, until=lambda: bool(world.running("fill")))
    return world


def finish_task_on(world: World, node: str, state: TaskState = TaskState.COMPLETE) -> None:
    (task,) = [task for task in world.running("fill") if task.node_id == node]
    world.report(task.id, state)
    world.run()


def runs(world: World) -> list[tuple[RunState, str]]:
    return [(run.state, run.note) for run in world.service("fill").runs]


def mark_node_down(world: World) -> None:
    world.set_node("c", state=NodeState.DOWN)


def orphan_node_task(world: World) -> None:
    mark_node_down(world)
    finish_task_on(world, "c", TaskState.ORPHANED)


def pause_node_then_fail_task(world: World) -> None:
    world.set_node("c", availability=Availability.PAUSE)
    finish_task_on(world, "c", TaskState.FAILED)


def fail_task_then_pause_node(world: World) -> None:
    finish_task_on(world, "c", TaskState.FAILED)
    world.set_node("c", availability=Availability.PAUSE)


@pytest.mark.parametrize("is_last", [True, False])
@pytest.mark.parametrize(
    ("leave", "note"),
    [
        (mark_node_down, "node c was lost during the run"),
        (orphan_node_task, "node c was lost during the run"),
        (pause_node_then_fail_task, "node c was paused during the run"),
        (fail_task_then_pause_node, "node c was paused during the run"),
        (lambda world: world.remove_node("c"), ""),
        (lambda world: world.remove_node("c", TaskState.SHUTDOWN), ""),
        (lambda world: world.set_node("c", availability=Availability.DRAIN, stops_stuck=True), ""),
    ],
)
def test_a_run_completes_without_a_node_that_is_gone(leave: Callable[[World], None], note: str, is_last: bool) -> None:
    world = world_with_running_job()
    steps = [leave, lambda world: finish_task_on(world, "b")]
    for step in reversed(steps) if is_last else steps:
        assert list_wait_reasons(world) and runs(world) == [(RunState.RUNNING, "")]
        step(world)
        world.run()
    job = world.service("fill")
    assert len(world.running()) == 1
    assert runs(world) == [(RunState.COMPLETED, note)]
    assert count_service_tasks(world.store, job) == ServiceCounts(0, 0, 1)
    assert service_progress(world.store, job.id, world.now).converged
    assert list_remaining_changes(world) == []


def test_run_waits_for_a_node_that_is_only_disconnected() -> None:
    world = world_with_running_job()
    world.set_node("c", state=NodeState.DISCONNECTED)
    finish_task_on(world, "b")
    assert list_wait_reasons(world) == ["fill: 1 of 2 completed"]


def test_returning_node_is_counted_again() -> None:
    world = world_with_running_job()
    mark_node_down(world)
    finish_task_on(world, "b")
    world.set_node("c", state=NodeState.READY)
    world.scale(2)
    world.run()
    assert list_wait_reasons(world) == ["fill: 1 of 2 completed"]
    finish_task_on(world, "c")
    assert len(world.running()) == 2


def test_a_run_that_has_lost_all_its_nodes_has_not_completed() -> None:
    world = world_with_running_job("c")
    mark_node_down(world)
    world.pass_time(HOUR)
    assert list_wait_reasons(world) == ["fill: 0 of 1 completed"]
    assert count_service_tasks(world.store, world.service("fill")) == ServiceCounts(0, 1, 0)
    world.write(start_manual_run(world.store, world.service("fill"), world.now, "m1"))
    assert runs(world)[0] == (RunState.FAILED, "node c was lost during the run")


def test_a_run_stays_completed_when_all_its_nodes_are_removed() -> None:
    world = world_with_running_job("c")
    finish_task_on(world, "c")
    world.remove_node("c")
    world.scale(2)
    world.run()
    assert runs(world) == [(RunState.COMPLETED, "")] and len(world.running()) == 2


def test_next_scheduled_run_decides_whether_dependents_start() -> None:
    world = world_with_running_job(schedule=CronSchedule("0 * * * *"))
    mark_node_down(world)
    finish_task_on(world, "b")
    assert list_wait_reasons(world) == ["fill: 1 of 2 completed"] and runs(world) == [(RunState.RUNNING, "")]
    world.lasting = False
    world.pass_time(HOUR)
    assert runs(world) == [(state, "node c was lost during the run") for state in (RunState.FAILED, RunState.COMPLETED)]
    assert len(world.running()) == 1


@pytest.mark.parametrize("is_last", [True, False])
def test_dependents_do_not_wait_for_the_next_run_of_a_paused_schedule(is_last: bool) -> None:
    world = world_with_running_job(schedule=CronSchedule("0 * * * *"))
    world.declare(evolve(world.service("fill").spec, schedule=CronSchedule("0 * * * *", is_paused=True)))
    steps = [mark_node_down, lambda world: finish_task_on(world, "b")]
    for step in reversed(steps) if is_last else steps:
        step(world)
        world.run()
    assert runs(world) == [(RunState.FAILED, "node c was lost during the run")]
    progress = service_progress(world.store, world.service().id, world.now)
    assert (
        progress.failed and progress.text == "a dependency cannot be met: fill failed: node c was lost during the run"
    )
