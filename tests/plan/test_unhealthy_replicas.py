"""Tests that plans and reports do not rely on a replica that keeps running while it is unhealthy."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.ui.rows import build_task_row
from swarm.commands.ui.tones import Tone
from swarm.model.changes import Advance
from swarm.model.health import FailedProbe
from swarm.model.objects import Task
from swarm.model.specs.autoscale import Autoscale, MetricKind, ScaleMetric
from swarm.model.states import Availability, NodeState
from swarm.model.usage import TaskUsage
from swarm.plan.drills import DrillTracker, ServiceImpact, list_drill_blockers
from swarm.plan.nodes.task_step import mark_health
from swarm.plan.progress.tally import TaskTally
from swarm.plan.slices import run_to_completion
from swarm.plan.usage import ReportedUsage, UsageTracker, collect_metric_samples
from swarm.plan.what_if.predict import WhatIfScenario, predict_scenario
from swarm.wire.messages.control import TaskView
from tests.plan.world import CountingIds, World, spec


def make_world(replicas: int = 2) -> tuple[World, list[Task]]:
    world = World("a b")
    world.create(spec(replicas=replicas))
    world.pass_time(60)
    return world, world.running()


def report_unhealthy(world: World, task: Task) -> None:
    world.commit(Advance(task.id, status=mark_health(task.status, FailedProbe("exit code 1"), world.now)))


@pytest.mark.parametrize("unhealthy", range(3))
def test_scale_down_removes_the_unhealthy_replica(unhealthy):
    world, tasks = make_world(3)
    report_unhealthy(world, tasks.pop(unhealthy))
    world.declare(spec(replicas=2))
    world.run()
    assert [task.id for task in world.running()] == [task.id for task in tasks]


def test_scale_down_keeps_the_only_healthy_replica_while_it_moves():
    world, (unhealthy, healthy) = make_world()
    report_unhealthy(world, unhealthy)
    world.set_node(healthy.node_id, availability=Availability.DRAIN)
    world.declare(spec(replicas=1))
    world.settle()
    assert world.task(healthy.id).is_ready


def test_autoscaling_counts_an_unhealthy_replica_without_its_load():
    world, tasks = make_world()
    report_unhealthy(world, tasks[0])
    scaled = evolve(world.service().spec, autoscale=Autoscale(1, 5, (ScaleMetric(MetricKind.CPU, 70),)))
    tracker = UsageTracker()
    tracker.tasks.update({task.id: ReportedUsage(TaskUsage(task.id, cpus=1), world.now) for task in tasks})
    (samples,) = collect_metric_samples(world.store, evolve(world.service(), spec=scaled), tracker, world.now)
    assert {sample and sample.value for sample in samples} == {None, 100}


def test_unhealthy_replica_blocks_a_drill():
    world, tasks = make_world()
    report_unhealthy(world, tasks[0])
    assert list_drill_blockers(world.store) == ["service web has 1 unhealthy task"]


def test_drill_measures_an_outage_while_the_other_replica_is_unhealthy():
    world, (other, frozen) = make_world()
    tracker = DrillTracker.start_tracking(world.store, frozen.node_id, 0.0)
    report_unhealthy(world, other)
    tracker.observe(world.store, 2.0)
    assert tracker.report(5.0).services == (ServiceImpact("web", 1, 3.0, None),)


@pytest.mark.parametrize(("replicas", "lost", "outages"), [(2, 1, ["web"]), (2, 0, []), (1, 0, ["web"])])
def test_what_if_predicts_an_outage_unless_a_healthy_replica_is_left(replicas, lost, outages):
    world, tasks = make_world(replicas)
    report_unhealthy(world, tasks[0])
    scenario = WhatIfScenario(lost=frozenset({tasks[lost].node_id}))
    work = predict_scenario(world.store.dump(), world.store.version, scenario, world.now, CountingIds("p"))
    assert [outage.service for outage in run_to_completion(work).outages] == outages


@pytest.mark.parametrize("state", [NodeState.READY, NodeState.DOWN])
def test_metrics_subtract_an_unhealthy_replica_once(state):
    world, (task, _) = make_world()
    report_unhealthy(world, task)
    world.set_node(task.node_id, state=state)
    list((tally := TaskTally()).build(world.store))
    assert tally.services[task.service_id].running - tally.count_lost_tasks(world.store)[task.service_id] == 1


def test_ui_marks_an_unhealthy_replica():
    world, (task, _) = make_world()
    report_unhealthy(world, task)
    row = build_task_row(TaskView(world.task(task.id), "web", "a"))
    assert row.tone is Tone.WAITING and "unhealthy" in row.note
