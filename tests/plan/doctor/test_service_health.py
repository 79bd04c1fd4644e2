"""Tests the findings of `swarm doctor` about services that do not run as declared."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.specs import ReplicatedJob, RestartPolicy, UpdateConfig
from swarm.model.states import NodeState, RestartCondition, TaskState, UpdateState
from swarm.plan.doctor.service_health import TASK_START_GRACE_S, check_service_health
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import World, planners, spec


def list_texts(world: World, *, later_s: float = 0.0) -> list[str]:
    return [finding.text for finding in check_service_health(world.store, world.service(), world.now + later_s)]


def test_starting_service_is_reported_only_after_the_grace_period() -> None:
    world = World("a")
    world.create(spec(replicas=2))
    world.settle()
    assert list_texts(world) == []
    assert list_texts(world, later_s=TASK_START_GRACE_S) == ["service web has 0 of 2 tasks running"]
    world.run()
    assert list_texts(world, later_s=TASK_START_GRACE_S) == []


@pytest.mark.parametrize("state", [TaskState.PREPARING, TaskState.STARTING])
def test_slow_pull_or_first_health_check_is_only_a_suggestion(state: TaskState) -> None:
    world = World("a", all=[*planners(), Scheduler()])
    world.create(spec())
    world.settle()
    world.report(world.tasks()[0].id, state)
    assert list_texts(world) == []
    (finding,) = check_service_health(world.store, world.service(), world.now + 300)
    assert (finding.text, finding.is_suggestion) == ("service web has 1 task still starting", True)


def test_task_on_a_down_node_counts_as_missing() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    assert list_texts(world) == ["service web has 0 of 1 task running"]


def test_crash_loop_is_reported() -> None:
    world = World("a")
    world.broken.add("1")
    world.create(spec())
    world.pass_time(30)
    assert list_texts(world) == ["service web has 0 of 1 task running and keeps failing"]


def test_paused_update_is_reported_but_a_running_one_is_not() -> None:
    world = World("a")
    world.create(spec(replicas=2, update=UpdateConfig()))
    world.run()
    world.declare(spec(replicas=2, version="2", update=UpdateConfig()))
    world.settle()
    assert world.update_state() is UpdateState.UPDATING and list_texts(world, later_s=TASK_START_GRACE_S) == []
    world.broken.add("2")
    world.run()
    (text,) = list_texts(world)
    assert text.endswith("has a paused update")
    world.scale(0)
    world.run()
    assert world.update_state() is UpdateState.PAUSED and list_texts(world) == []


def test_failed_job_is_a_suggestion() -> None:
    world = World("a")
    world.create(spec(mode=ReplicatedJob(), restart=RestartPolicy(RestartCondition.NONE)))
    world.settle()
    assert list_texts(world) == []
    world.broken.add("1")
    world.run()
    (finding,) = check_service_health(world.store, world.service(), world.now)
    assert (finding.text, finding.is_suggestion) == ("run 1 of job web failed", True)
    rolled_back = evolve(world.service(), waived_iteration=world.service().job_iteration)
    assert check_service_health(world.store, rolled_back, world.now) == []
