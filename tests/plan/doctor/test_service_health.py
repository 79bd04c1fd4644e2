"""Tests the findings of `swarm doctor` about services that do not run as declared."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.specs import ReplicatedJob, RestartPolicy, UpdateConfig
from swarm.model.states import NodeState, RestartCondition, TaskState, UpdateState
from swarm.plan.conditions.jobs import assess_last_run
from swarm.plan.conditions.services import TASK_START_GRACE_S
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.conditions.findings import list_findings
from tests.plan.world import World, planners, spec


def list_texts(world: World, *, later_s: float = 0.0) -> list[str]:
    return [finding.text for finding in list_findings(world, "service", later_s=later_s)]


def test_starting_service_is_reported_only_after_the_grace_period() -> None:
    world = World("a")
    world.create(spec(replicas=2))
    world.settle()
    assert list_texts(world) == []
    assert list_texts(world, later_s=TASK_START_GRACE_S) == ["service web has no running task"]
    world.run()
    assert list_texts(world, later_s=TASK_START_GRACE_S) == []


@pytest.mark.parametrize("state", [TaskState.PREPARING, TaskState.STARTING])
def test_slow_pull_or_first_health_check_is_only_a_suggestion(state: TaskState) -> None:
    world = World("a", all=[*planners(), Scheduler()])
    world.create(spec())
    world.settle()
    world.report(world.tasks()[0].id, state)
    assert list_texts(world) == []
    (finding,) = list_findings(world, "service", later_s=300)
    assert (finding.text, finding.is_suggestion) == ("service web has 1 task still starting", True)


def test_task_on_a_down_node_counts_as_missing() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    assert list_texts(world) == ["service web has no running task: node a is down"]


def test_crash_loop_is_reported() -> None:
    world = World("a")
    world.broken.add("1")
    world.create(spec())
    world.pass_time(30)
    assert sorted(it.partition(":")[0] for it in list_texts(world)) == [
        "service web has no running task",
        "service web keeps failing",
    ]


def test_paused_update_is_reported_but_a_running_one_is_not() -> None:
    world = World("a")
    world.create(spec(replicas=2, update=UpdateConfig()))
    world.run()
    world.declare(spec(replicas=2, version="2", update=UpdateConfig()))
    world.settle()
    assert world.update_state() is UpdateState.UPDATING and list_texts(world, later_s=TASK_START_GRACE_S) == []
    world.broken.add("2")
    world.run()
    assert any(text.startswith("service web: update paused") for text in list_texts(world))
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
    (finding,) = list_findings(world, "service")
    assert (finding.text, finding.is_suggestion) == ("run 1 of job web failed", True)
    rolled_back = evolve(world.service(), waived_iteration=world.service().job_iteration)
    assert [*assess_last_run(world.store, rolled_back, world.now)] == []
