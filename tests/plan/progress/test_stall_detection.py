"""When waiting alone does not help a service: what ends again and again, and what no node takes."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.specs import (
    ClusterSettings,
    Mode,
    Placement,
    Port,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    UpdateConfig,
)
from swarm.model.states import FailureAction, RestartCondition, TaskState, UpdateState
from swarm.plan.progress.reports import ServiceProgress
from swarm.plan.progress.stall_detection import ENDS_MAX
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.restart import STAYED_UP_S
from tests.plan.world import World, planners, service_progress, spec

DELAY_S = 5.0


def facts(world: World) -> ServiceProgress:
    return service_progress(world.store, world.service().id, world.now)


@pytest.mark.parametrize("history", [0, 1, 5, 100])
@pytest.mark.parametrize("mode", [Replicated(2), ReplicatedJob(2, 2)])
def test_a_task_that_fails_at_its_start_is_hopeless_after_five_times_however_short_the_history(
    mode: Mode, history: int
) -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=history))
    world.broken = {"1"}
    world.create(spec(mode=mode))
    world.pass_time((ENDS_MAX - 1) * DELAY_S - 1)
    assert not facts(world).hopeless
    world.pass_time(DELAY_S)
    found = facts(world)
    first = 1 if isinstance(mode, Replicated) else 0
    how = "failed (exit code 1)" if history > 1 else "ended"
    assert found.hopeless == f"web.{first} (and 1 more) {how}, again and again"
    assert not found.failed, "the cluster goes on trying"


def test_what_nodes_refuse_to_start_is_hopeless_after_one_delay_and_for_sure() -> None:
    """A wrong image name took as long to be told as a database that may still come up."""
    world = World("a")
    world.refused = {"1"}
    world.create(spec(replicas=2))
    world.pass_time(DELAY_S - 1)
    assert len(world.tasks()) > 2, "a replacement is prepared while its delay lasts, and refused as well"
    assert not facts(world).hopeless
    world.pass_time(DELAY_S)
    assert facts(world).hopeless == "web.1 (and 1 more) was rejected (no such image), again and again"
    assert facts(world).is_refused


def test_a_task_is_watched_for_as_long_as_its_service_says() -> None:
    """One that fails after 40 seconds of a monitor of 60 was neither converged nor hopeless, without end."""
    world = World("a", settings=ClusterSettings(task_history_limit=100))
    world.create(spec(update=UpdateConfig(monitor_s=60)))
    for number in range(ENDS_MAX):
        assert not facts(world).hopeless, number
        world.pass_time(40)
        (task,) = world.running()
        world.report(task.id, TaskState.FAILED, exit_code=1)
        world.pass_time(DELAY_S)
    assert facts(world).hopeless


def test_a_service_that_completes_instead_of_running_is_hopeless_too() -> None:
    world = World("a")
    world.finishing = {"1"}
    world.create(spec())
    world.pass_time(ENDS_MAX * DELAY_S)
    assert facts(world).hopeless.startswith(
        "web.1 completed, again and again: run a program that ends by itself as a job"
    )
    assert world.task(facts(world).failed_task).status.state is TaskState.COMPLETE


def test_what_comes_up_at_the_third_try_was_never_hopeless() -> None:
    world = World("a")
    world.broken = {"1"}
    world.create(spec())
    for _ in range(3):
        assert not facts(world).hopeless
        world.pass_time(DELAY_S)
    world.broken.clear()
    world.pass_time(DELAY_S)
    assert (facts(world).converged, facts(world).hopeless) == (True, "")


def test_a_task_that_stayed_up_begins_the_count_anew() -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=100))
    world.create(spec())
    for _ in range(2 * ENDS_MAX):
        world.pass_time(STAYED_UP_S)
        (task,) = world.running()
        world.report(task.id, TaskState.FAILED)
        world.pass_time(DELAY_S)
        assert not facts(world).hopeless
    world.broken = {"1"}
    world.report(world.running()[0].id, TaskState.FAILED)
    world.pass_time((ENDS_MAX - 2) * DELAY_S)
    assert not facts(world).hopeless
    world.pass_time(2 * DELAY_S)
    assert facts(world).hopeless


def test_a_policy_that_allows_more_attempts_gives_up_by_itself() -> None:
    world = World("a")
    world.broken = {"1"}
    world.create(spec(restart=RestartPolicy(RestartCondition.ANY, delay_s=DELAY_S, max_attempts=8)))
    for _ in range(9):
        assert not facts(world).hopeless
        world.pass_time(DELAY_S)
    assert facts(world).failed


def test_nothing_is_hopeless_while_another_slot_is_on_its_way() -> None:
    """As a database whose image is being pulled."""
    world = World("a")
    world.broken = {"1"}
    world.create(spec(replicas=2))
    world.pass_time(2 * ENDS_MAX * DELAY_S)
    assert facts(world).hopeless
    world.broken.clear()
    world.scale(3)
    world.settle()
    assert not facts(world).hopeless


def test_more_replicas_than_places_are_hopeless_once_the_update_is_complete() -> None:
    world = World("a b", all=[*planners(), Scheduler()])
    declared = evolve(spec(replicas=3), ports=(Port(80, 80),))
    world.create(declared)
    world.run()
    why = "web.3 cannot be placed: no suitable node (host port taken on 2 nodes)"
    assert facts(world).hopeless == why
    update = UpdateConfig(delay_s=100, monitor_s=1)
    world.declare(evolve(spec(replicas=3, version="2", update=update), ports=declared.ports))
    world.pass_time(50)
    assert world.update_state() is UpdateState.UPDATING
    assert not facts(world).hopeless, "the update goes on"
    world.pass_time(200)
    assert world.update_state() is UpdateState.COMPLETED
    assert facts(world).hopeless == why


def test_an_update_whose_step_no_node_takes_is_hopeless() -> None:
    world = World("a b", all=[*planners(), Scheduler()])
    world.create(spec(replicas=2))
    world.run()
    nowhere = Placement(constraints=("node.hostname == c",))
    world.declare(spec(replicas=2, version="2", placement=nowhere, update=UpdateConfig()))
    world.pass_time(10)
    assert facts(world).hopeless.startswith("web.1 cannot be placed: no suitable node")


def test_an_update_that_goes_on_over_failures_is_followed_to_its_end() -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=100))
    world.create(spec(replicas=3))
    world.run()
    world.broken = {"2"}
    update = UpdateConfig(delay_s=100, failure_action=FailureAction.CONTINUE)
    world.declare(spec(replicas=3, version="2", update=update))
    world.pass_time(150)
    assert not facts(world).hopeless
    world.pass_time(300)
    assert world.update_state() is UpdateState.COMPLETED
    assert facts(world).hopeless
