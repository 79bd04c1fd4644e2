"""Tests that a step of an update fails if, and only if, a missing path is all that keeps it from a node."""

import pytest

from swarm.model.reports.host_checks import PathFacts
from swarm.model.specs import UpdateConfig
from swarm.model.states import TaskState, UpdateState
from swarm.plan.nodes.host_paths import record_path_facts
from swarm.plan.scheduler.missing_paths import EXAMINED_STEPS_MAX, list_waiting_steps, reject_steps_without_paths
from tests.plan.blockers.test_blockers import BIND, NOWHERE, make_world, mounting, web


def run_without_path(first, *updates):
    """Create and update a service while no node has the source of `BIND`. Return the world and the waiting steps."""
    world = make_world()
    world.commit_all(record_path_facts(world.store, NOWHERE, ()))
    id = world.create(first)
    world.run()
    for spec in updates:
        world.declare(spec)
        world.pass_time(1)
    return world, list(list_waiting_steps(world.store, [id]))


def test_step_is_rejected_once_and_the_failure_action_applies():
    world, (step,) = run_without_path(web(), mounting(BIND, update=UpdateConfig()))
    world.commit_all(reject_steps_without_paths(world.store, [step], NOWHERE, world.now))
    status = world.task(step).status
    assert status.state is TaskState.REJECTED
    assert BIND.source in status.error and "/dev/fuse" not in status.error
    assert reject_steps_without_paths(world.store, [step, "deleted"], NOWHERE, world.now) == []
    world.run()
    assert world.update_state("shop_web") is UpdateState.PAUSED


@pytest.mark.parametrize(("gib", "facts"), [(0, {}), (5, NOWHERE)], ids=["no fresh answer", "too little memory too"])
def test_step_waits_unless_the_path_is_confirmed_as_the_only_obstacle(gib, facts):
    world, (step,) = run_without_path(web(), mounting(BIND, gib=gib))
    assert reject_steps_without_paths(world.store, [step], facts, world.now) == []


def test_step_that_now_fits_on_another_node_is_not_rejected():
    world, (step,) = run_without_path(web(), mounting(BIND))
    facts = {**NOWHERE, "b": PathFacts(present=(BIND.source,))}
    world.commit_all(record_path_facts(world.store, facts, ()))
    assert reject_steps_without_paths(world.store, [step], facts, world.now) == []


def test_new_services_task_keeps_waiting_for_its_path():
    world, steps = run_without_path(mounting(BIND))
    assert [task.status.state for task in world.live("shop_web")] == [TaskState.PENDING]
    assert steps == []


def test_number_of_examined_steps_is_limited():
    fields = {"replicas": EXAMINED_STEPS_MAX + 1, "update": UpdateConfig(parallelism=0)}
    _, steps = run_without_path(web(**fields), mounting(BIND, **fields))
    assert len(steps) == EXAMINED_STEPS_MAX
