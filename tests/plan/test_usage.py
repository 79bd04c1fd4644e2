"""Tests for which metrics nodes must collect, and which samples the leader keeps."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.ids import Instant, ServiceId, TaskId
from swarm.model.specs import Autoscale, MetricKind, ResourceRequirements, Resources, ScaleMetric
from swarm.model.states import TaskState
from swarm.model.usage import MetricFailure, TaskUsage
from swarm.plan.autoscale import SAMPLE_AGE_MAX_S, WARMUP_S, MetricSample
from swarm.plan.usage import (
    ALL_SERVICES,
    USAGE_RETENTION_S,
    USAGE_WATCH_DURATION_S,
    UsageTracker,
    collect_metric_samples,
    describe_metric_failures,
)
from tests.plan.world import World, spec

WEB, DB = ServiceId("web"), ServiceId("db")
METRICS = (ScaleMetric(MetricKind.COMMAND, 5, "queue"), ScaleMetric(MetricKind.CPU, 70))


def test_only_watched_or_autoscaled_services_are_measured() -> None:
    known = UsageTracker()
    assert known.select_measured_services([WEB, DB]) == ()
    assert known.watch([WEB], 0.0) and known.version == 1
    assert not known.watch([WEB], 1.0), "it is measured already"
    assert known.select_measured_services([WEB, DB]) == ((WEB, ()),)
    known.set_autoscaled_services({DB: METRICS}, 2.0)
    assert known.version == 2
    assert known.select_measured_services([WEB, DB]) == ((DB, METRICS), (WEB, ()))
    assert not known.watch([DB], 3.0)
    known.set_autoscaled_services({}, 4.0 + USAGE_WATCH_DURATION_S)
    assert known.select_measured_services([WEB, DB]) == ()
    assert known.watch([ALL_SERVICES], 50.0)
    assert known.select_measured_services([WEB, DB]) == ((DB, ()), (WEB, ()))


def test_metric_without_a_new_sample_keeps_its_last_one() -> None:
    known, task = UsageTracker(), TaskId("a")
    known.record_usage([TaskUsage(task, 0.5, answers=(None, 7.0))], 1.0)
    assert known.tasks[task].answers == (None, MetricSample(7.0, 1.0))
    known.record_usage([TaskUsage(task, 0.5, answers=(3.0, None))], 2.0)
    assert known.tasks[task].answers == (MetricSample(3.0, 2.0), MetricSample(7.0, 1.0))
    known.record_usage([TaskUsage(task, 0.5, answers=(None,))], 3.0)
    assert known.tasks[task].answers == (None,), "its service has other metrics now"


def test_metric_failure_is_shown_until_it_expires_or_the_metrics_change() -> None:
    world, tracker = World("a"), UsageTracker()
    service = world.create(spec("web"))
    world.run()
    (task,) = world.running()
    tracker.set_autoscaled_services({service: METRICS}, 0.0)
    for index in (0, -1, 2):
        tracker.record_failure(service, MetricFailure(task.id, index, "exit code 127:\nnot found " + "x" * 999), 1.0)
    tracker.set_autoscaled_services({service: METRICS}, 2.0)
    (note,) = describe_metric_failures(world.store, service, tracker, 2.0)
    assert note.startswith("web.1 returned no value for the metric command: exit code 127: not found x")
    assert len(note) < 300
    assert describe_metric_failures(world.store, service, tracker, 2.0 + SAMPLE_AGE_MAX_S) == []
    tracker.set_autoscaled_services({service: METRICS[1:]}, 2.0)
    assert describe_metric_failures(world.store, service, tracker, 2.0) == []


def test_exited_task_has_no_usage() -> None:
    world, known = World("a"), UsageTracker()
    world.create(spec("web", replicas=2))
    world.run()
    ended, running = world.running()
    known.record_usage([TaskUsage(ended.id, 0.5), TaskUsage(running.id, 0.5)], 1.0)
    world.report(ended.id, TaskState.FAILED)
    assert [usage.task_id for usage in known.list_for_tasks(world.tasks())] == [running.id]


def test_busiest_tasks_come_first_and_old_samples_expire() -> None:
    known = UsageTracker()
    known.record_usage([TaskUsage(TaskId("idle"), 0.1), TaskUsage(TaskId("busy"), 2.0)], 10.0)
    known.record_usage([TaskUsage(TaskId("old"), 1.0)], 1.0)
    assert [usage.task_id for usage in known.list_since(0.0)] == ["busy", "old", "idle"]
    assert [usage.task_id for usage in known.list_since(5.0)] == ["busy", "idle"]
    known.set_autoscaled_services({WEB: METRICS}, 5.0 + USAGE_RETENTION_S)
    known.verdicts[WEB] = "enough"
    assert set(known.tasks) == {"idle", "busy"}
    known.set_autoscaled_services({}, 5.0 + USAGE_RETENTION_S)
    assert known.verdicts == {}
    known.clear()
    assert known.list_since(0.0) == ()


def make_autoscaled_world(*metrics: ScaleMetric, resources: ResourceRequirements | None = None) -> World:
    """Return a world in which two tasks of an autoscaled service have just started, on a node with 8,000 bytes of memory."""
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
def test_utilization_is_relative_to_limit_then_reservation_then_core_or_node(
    resources: ResourceRequirements, cpu: float, memory: float
) -> None:
    world, known = (
        make_autoscaled_world(ScaleMetric(MetricKind.CPU, 70), ScaleMetric(MetricKind.MEMORY, 70), resources=resources),
        UsageTracker(),
    )
    known.record_usage([TaskUsage(world.running()[0].id, 0.5, 1000)], 7.0)
    found = collect_metric_samples(world.store, world.service(), known, Instant(world.now + WARMUP_S))
    assert found == [[MetricSample(cpu, 7.0), None], [MetricSample(memory, 7.0), None]], (
        "the second task was not measured"
    )


def test_task_on_a_node_without_memory_accounting_has_only_a_cpu_sample() -> None:
    world = make_autoscaled_world(ScaleMetric(MetricKind.CPU, 70), ScaleMetric(MetricKind.MEMORY, 70))
    tracker = UsageTracker()
    tracker.record_usage([TaskUsage(world.running()[0].id, 0.5, 0)], 7.0)
    found = collect_metric_samples(world.store, world.service(), tracker, Instant(world.now + WARMUP_S))
    assert found == [[MetricSample(50.0, 7.0), None], [None, None]]


def test_sample_applies_only_to_its_own_metric_and_a_running_task() -> None:
    world, known = (
        make_autoscaled_world(ScaleMetric(MetricKind.COMMAND, 5, "queue"), ScaleMetric(MetricKind.COMMAND, 5, "new")),
        UsageTracker(),
    )
    one, other = world.running()
    known.record_usage([TaskUsage(one.id, answers=(3.0,)), TaskUsage(other.id, answers=(9.0,))], 7.0)
    world.report(other.id, TaskState.FAILED)
    assert collect_metric_samples(world.store, world.service(), known, Instant(world.now + WARMUP_S)) == [
        [MetricSample(3.0, 7.0)],
        [None],
    ]
