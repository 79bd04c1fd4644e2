"""What nodes have to measure, and what the leader keeps of it."""

from __future__ import annotations

from swarm.model.ids import ServiceId, TaskId
from swarm.model.specs import Measure, ScaleMetric
from swarm.model.states import TaskState
from swarm.model.usage import TaskUsage
from swarm.plan.autoscale import Figure
from swarm.plan.usage import EVERYTHING, KEPT_S, LOOK_S, Usages
from tests.plan.world import World, spec

WEB, DB = ServiceId("web"), ServiceId("db")
METRICS = (ScaleMetric(Measure.COMMAND, 5, "queue"), ScaleMetric(Measure.CPU, 70))


def test_only_what_somebody_looks_at_or_what_scales_is_measured() -> None:
    known = Usages()
    assert known.measured([WEB, DB]) == ()
    assert known.look([WEB], 0.0) and known.version == 1
    assert not known.look([WEB], 1.0), "it is measured already"
    assert known.measured([WEB, DB]) == ((WEB, ()),)
    known.scale({DB: METRICS}, 2.0)
    assert known.version == 2
    assert known.measured([WEB, DB]) == ((DB, METRICS), (WEB, ()))
    assert not known.look([DB], 3.0)
    known.scale({}, 4.0 + LOOK_S)
    assert known.measured([WEB, DB]) == ()
    assert known.look([EVERYTHING], 50.0)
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
