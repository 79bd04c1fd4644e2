"""A global job loses a node during its run: what waits for the job, its runs, `svc ls` and waiting commands agree."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve

from swarm.model.cron.runs import RunState
from swarm.model.specs import Dependency, GlobalJob, Placement, Schedule, StartCondition
from swarm.model.states import Availability, NodeState, TaskState
from swarm.plan.cron.planner import run_by_hand
from swarm.plan.progress.counts import ServiceCounts, service_counts
from tests.plan.start_order.test_order import ONCE, after, waits
from tests.plan.world import World, nothing_to_do, service_progress, spec

HOUR = 3600.0
WEB = after("web", Dependency("fill", StartCondition.COMPLETED), restart=ONCE)


def begun(nodes: str = "b c", schedule: Schedule | None = None) -> World:
    """`fill` runs on these nodes, and `web` waits for it on node a."""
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


def end_on(world: World, node: str, state: TaskState = TaskState.COMPLETE) -> None:
    (task,) = [task for task in world.running("fill") if task.node_id == node]
    world.report(task.id, state)
    world.run()


def runs(world: World) -> list[tuple[RunState, str]]:
    return [(run.state, run.note) for run in world.service("fill").runs]


def down(world: World) -> None:
    world.set_node("c", state=NodeState.DOWN)


def given_up(world: World) -> None:
    down(world)
    end_on(world, "c", TaskState.ORPHANED)


def paused(world: World) -> None:
    world.set_node("c", availability=Availability.PAUSE)
    end_on(world, "c", TaskState.FAILED)


def paused_before_the_next_try(world: World) -> None:
    end_on(world, "c", TaskState.FAILED)
    world.set_node("c", availability=Availability.PAUSE)


@pytest.mark.parametrize("is_last", [True, False])
@pytest.mark.parametrize(
    ("leave", "note"),
    [
        (down, "node c was lost meanwhile"),
        (given_up, "node c was lost meanwhile"),
        (paused, "node c was paused meanwhile"),
        (paused_before_the_next_try, "node c was paused meanwhile"),
        (lambda world: world.remove_node("c"), ""),
        (lambda world: world.remove_node("c", TaskState.SHUTDOWN), ""),
        (lambda world: world.set_node("c", availability=Availability.DRAIN, stops_stuck=True), ""),
    ],
)
def test_a_run_completes_without_a_node_that_is_gone(leave: Callable[[World], None], note: str, is_last: bool) -> None:
    world = begun()
    steps = [leave, lambda world: end_on(world, "b")]
    for step in reversed(steps) if is_last else steps:
        assert waits(world) and runs(world) == [(RunState.RUNNING, "")]
        step(world)
        world.run()
    job = world.service("fill")
    assert len(world.running()) == 1
    assert runs(world) == [(RunState.COMPLETED, note)]
    assert service_counts(world.store, job) == ServiceCounts(0, 0, 1)
    assert service_progress(world.store, job.id, world.now).converged
    assert nothing_to_do(world) == []


def test_a_node_that_is_only_disconnected_is_waited_for() -> None:
    world = begun()
    world.set_node("c", state=NodeState.DISCONNECTED)
    end_on(world, "b")
    assert waits(world) == ["fill: 1 of 2 completed"]


def test_a_node_that_comes_back_counts_again() -> None:
    world = begun()
    down(world)
    end_on(world, "b")
    world.set_node("c", state=NodeState.READY)
    world.scale(2)
    world.run()
    assert waits(world) == ["fill: 1 of 2 completed"]
    end_on(world, "c")
    assert len(world.running()) == 2


def test_a_run_that_has_lost_all_its_nodes_has_not_completed() -> None:
    world = begun("c")
    down(world)
    world.pass_time(HOUR)
    assert waits(world) == ["fill: 0 of 1 completed"]
    assert service_counts(world.store, world.service("fill")) == ServiceCounts(0, 1, 0)
    world.write(run_by_hand(world.store, world.service("fill"), world.now, "m1"))
    assert runs(world)[0] == (RunState.FAILED, "node c was lost meanwhile")


def test_a_run_stays_completed_when_all_its_nodes_are_removed() -> None:
    world = begun("c")
    end_on(world, "c")
    world.remove_node("c")
    world.scale(2)
    world.run()
    assert runs(world) == [(RunState.COMPLETED, "")] and len(world.running()) == 2


def test_with_a_schedule_the_next_run_decides() -> None:
    world = begun(schedule=Schedule("0 * * * *"))
    down(world)
    end_on(world, "b")
    assert waits(world) == ["fill: 1 of 2 completed"] and runs(world) == [(RunState.RUNNING, "")]
    world.lasting = False
    world.pass_time(HOUR)
    assert runs(world) == [(RunState.FAILED, "node c was lost meanwhile"), (RunState.COMPLETED, "")]
    assert len(world.running()) == 1


@pytest.mark.parametrize("is_last", [True, False])
def test_with_a_paused_schedule_no_next_run_is_waited_for(is_last: bool) -> None:
    world = begun(schedule=Schedule("0 * * * *"))
    world.declare(evolve(world.service("fill").spec, schedule=Schedule("0 * * * *", is_paused=True)))
    steps = [down, lambda world: end_on(world, "b")]
    for step in reversed(steps) if is_last else steps:
        step(world)
        world.run()
    assert runs(world) == [(RunState.FAILED, "node c was lost meanwhile")]
    (task,) = world.tasks()
    assert task.status.error == "what it waits for will not come: fill failed: node c was lost meanwhile"
