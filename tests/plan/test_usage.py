"""What nodes have to measure, and what the leader keeps of it."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.ids import Instant, ServiceId, TaskId
from swarm.model.specs import Autoscale, Measure, ResourceRequirements, Resources, ScaleMetric
from swarm.model.states import TaskState
from swarm.model.usage import TaskUsage
from swarm.plan.autoscale import SETTLED_S, Figure
from swarm.plan.usage import EVERYTHING, KEPT_S, WATCHED_S, Usages, figures
from tests.plan.world import World, spec

WEB, DB = ServiceId("web"), ServiceId("db")
METRICS = (ScaleMetric(Measure.COMMAND, 5, "queue"), ScaleMetric(Measure.CPU, 70))


def test_only_what_somebody_looks_at_or_what_scales_is_measured() -> None:
    known = Usages()
    assert known.measured([WEB, DB]) == ()
    assert known.watch([WEB], 0.0) and known.version == 1
    assert not known.watch([WEB], 1.0), "it is measured already"
    assert known.measured([WEB, DB]) == ((WEB, ()),)
    known.scale({DB: METRICS}, 2.0)
    assert known.version == 2
    assert known.measured([WEB, DB]) == ((DB, METRICS), (WEB, ()))
    assert not known.watch([DB], 3.0)
    known.scale({}, 4.0 + WATCHED_S)
    assert known.measured([WEB, DB]) == ()
    assert known.watch([EVERYTHING], 50.0)
    assert known.measured([WEB, DB]) == ((DB, ()), (WEB, ()))


def test_a_metric_without_an_answer_keeps_its_last_one() -> None:
    known, task = Usages(), TaskId("a")
    known.take([TaskUsage(task, 0.5, answers=(None, 7.0))], 1.0)
    assert known.tasks[task].answers == (None, Figure(7.0, 1.0))
    known.take([TaskUsage(task, 0.5, answers=(3.0, None))], 2.0)
    assert known.tasks[task].answers == (Figure(3.0, 2.0), Figure(7.0, 1.0))
    known.take([TaskUsage(task, 0.5, answers=(None,))], 3.0)
    assert known.tasks[task].answers == (None,), "its service has other metrics now"


def test_a_task_that_has_ended_uses_nothing() -> None:
    world, known = World("a"), Usages()
    world.create(spec("web", replicas=2))
    world.run()
    ended, running = world.running()
    known.take([TaskUsage(ended.id, 0.5), TaskUsage(running.id, 0.5)], 1.0)
    world.report(ended.id, TaskState.FAILED)
    assert [usage.task_id for usage in known.of(world.tasks())] == [running.id]


def test_the_busiest_tasks_come_first_and_old_figures_go() -> None:
    known = Usages()
    known.take([TaskUsage(TaskId("idle"), 0.1), TaskUsage(TaskId("busy"), 2.0)], 10.0)
    known.take([TaskUsage(TaskId("old"), 1.0)], 1.0)
    assert [usage.task_id for usage in known.since(0.0)] == ["busy", "old", "idle"]
    assert [usage.task_id for usage in known.since(5.0)] == ["busy", "idle"]
    known.scale({WEB: METRICS}, 5.0 + KEPT_S)
    known.verdicts[WEB] = "enough"
    assert set(known.tasks) == {"idle", "busy"}
    known.scale({}, 5.0 + KEPT_S)
    assert known.verdicts == {}
    known.clear()
    assert known.since(0.0) == ()


def scaling(*metrics: ScaleMetric, resources: ResourceRequirements | None = None) -> World:
    """A world in which two tasks of a service that scales by itself have just begun to run, on a node with 8,000 bytes."""
    world = World()
    world.add_node("a", resources=Resources(4 * 10**9, 8000))
    declared = spec(replicas=2, resources=resources or ResourceRequirements())
    world.create(evolve(declared, autoscale=Autoscale(1, 5, metrics)))
    world.run()
    return world


@pytest.mark.parametrize(
    ("resources", "cpu", "memory"),
    [
        (ResourceRequirements(limits=Resources(2 * 10**9, 4000), reservations=Resources(10**8, 10)), 25.0, 25.0),
        (ResourceRequirements(reservations=Resources(10**9 // 4, 2000)), 200.0, 50.0),
        (ResourceRequirements(), 50.0, 12.5),
    ],
)
def test_a_share_is_of_the_limit_else_of_the_reservation_else_of_a_core_or_the_node(
    resources: ResourceRequirements, cpu: float, memory: float
) -> None:
    world, known = scaling(ScaleMetric(Measure.CPU, 70), ScaleMetric(Measure.MEMORY, 70), resources=resources), Usages()
    known.take([TaskUsage(world.running()[0].id, 0.5, 1000)], 7.0)
    found = figures(world.store, world.service(), known, Instant(world.now + SETTLED_S))
    assert found == [[Figure(cpu, 7.0), None], [Figure(memory, 7.0), None]], "the second task was not measured"


def test_an_answer_counts_for_its_own_metric_and_only_from_a_task_that_runs() -> None:
    world, known = scaling(ScaleMetric(Measure.COMMAND, 5, "queue"), ScaleMetric(Measure.COMMAND, 5, "new")), Usages()
    one, other = world.running()
    known.take([TaskUsage(one.id, answers=(3.0,)), TaskUsage(other.id, answers=(9.0,))], 7.0)
    world.report(other.id, TaskState.FAILED)
    assert figures(world.store, world.service(), known, Instant(world.now + SETTLED_S)) == [[Figure(3.0, 7.0)], [None]]
