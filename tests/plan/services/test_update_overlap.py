"""Tests that an update limits its extra tasks to its parallelism, and replaces healthy tasks last."""

import pytest
from attrs import evolve

from swarm.model.health import FailedProbe
from swarm.model.specs import Global, Replicated, UpdateConfig
from swarm.model.states import NodeState, TaskState, UpdateOrder, UpdateState
from swarm.plan.services.restart import OLD_TASK_STOP_TIMEOUT_S
from tests.plan.world import World, list_remaining_changes, spec

FOUR = Replicated(4)


def start_update(mode=FOUR, parallelism=1, is_rollback=False):
    """Return a world in which an update of four tasks has begun, and no old task stops until the test reports it."""
    config = UpdateConfig(parallelism, order=UpdateOrder.START_FIRST)
    old = spec(mode=mode, update=config, rollback=config)
    world = World("a b c d")
    world.create(old)
    world.pass_time(600)
    world.declare(evolve(old, task=spec(version="2").task))
    if is_rollback:
        world.pass_time(600)
        world.roll_back()
    world.stubborn.update(task.id for task in world.running())
    world.run()
    return world


def list_stopping(world):
    return [task for task in world.tasks() if task.is_on_node and not task.is_live]


@pytest.mark.parametrize("is_rollback", [False, True])
@pytest.mark.parametrize("parallelism", [1, 2])
@pytest.mark.parametrize("mode", [FOUR, Global()])
def test_slot_counts_until_its_old_task_has_stopped(mode, parallelism, is_rollback):
    world = start_update(mode, parallelism, is_rollback)
    for left in (4, 3, 2, 1):
        world.pass_time(10)
        assert sum(task.is_on_node for task in world.tasks()) == 4 + min(parallelism, left)
        assert not list_remaining_changes(world), "a new leader would go further"
        world.report(list_stopping(world)[0].id, TaskState.SHUTDOWN)
    world.pass_time(10)
    assert world.update_state() in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


def test_task_that_never_stops_delays_the_update_for_a_limited_time():
    world = start_update()
    world.pass_time(OLD_TASK_STOP_TIMEOUT_S + 10)
    assert len(list_stopping(world)) == 2


def test_stopping_task_on_a_lost_node_is_not_waited_for():
    world = World("a")
    update = UpdateConfig(order=UpdateOrder.START_FIRST)
    world.create(spec(update=update))
    world.run()
    world.add_node("b")
    world.stubborn.add("t1")
    world.declare(spec(version="2", update=update))
    world.pass_time(10)
    assert world.update_state() is UpdateState.UPDATING
    world.set_node("a", state=NodeState.DOWN)
    world.run()
    assert world.update_state() is UpdateState.COMPLETED


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("healthy", [0, 1])
@pytest.mark.parametrize("mode", [Replicated(3), Global()])
def test_unhealthy_tasks_are_replaced_before_the_healthy_one(mode, healthy, order):
    old = spec(mode=mode, update=UpdateConfig(delay_s=20, order=order))
    world = World("a b c")
    world.create(old)
    world.declare(evolve(old, task=spec(version="2").task))
    world.pass_time(600)
    tasks = world.running()
    serving = tasks.pop(healthy)
    for task in tasks:
        world.report(task.id, TaskState.RUNNING, is_withdrawn=True, failed_probe=FailedProbe("exit code 1"))
    world.declare(evolve(old, task=spec(version="3").task))
    world.pass_time(30)
    assert world.task(serving.id).is_ready and sorted(world.programs()) == ["2", "3", "3"]
    world.pass_time(60)
    assert (world.programs(), world.update_state()) == (["3"] * 3, UpdateState.COMPLETED)


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("mode", [Replicated(4), Global()])
def test_task_that_recovers_during_an_update_is_replaced_once(mode, order):
    old = spec(mode=mode, update=UpdateConfig(parallelism=2, delay_s=20, order=order))
    world = World("a b c d")
    world.create(old)
    world.run()
    world.declare(evolve(old, task=spec(version="2").task))
    world.pass_time(5)
    task = next(task for task in world.running() if world.program(task) == "1")
    world.report(task.id, TaskState.RUNNING, is_withdrawn=True, failed_probe=FailedProbe("exit code 1"))
    world.pass_time(2)
    world.report(task.id, TaskState.RUNNING)
    world.pass_time(60)
    assert world.update_state() is UpdateState.COMPLETED
    assert sum(world.program(task) == "2" for task in world.tasks()) == 4
