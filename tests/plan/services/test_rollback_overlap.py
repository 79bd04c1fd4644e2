"""Tests the rollback of a start-first update while both versions are in the slot and the old task needs a replacement."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.objects import Task
from swarm.model.specs import Dependency, UpdateConfig
from swarm.model.states import Availability, NodeState, TaskOrigin, TaskState, UpdateOrder, UpdateState
from tests.plan.world import World, make_running_world, spec

START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)
FAULTS = {
    "drain": lambda world, task: world.set_node(task.node_id, availability=Availability.DRAIN),
    "loss": lambda world, task: world.set_node(task.node_id, state=NodeState.DOWN),
    "crash": lambda world, task: world.report(task.id, TaskState.FAILED),
}


def start_update(world, reached, order=UpdateOrder.STOP_FIRST, after=()):
    """Run version 1 on node a, and bring version 2 to the state `reached` on node b. Return both tasks."""
    world.add_node("a")
    config = UpdateConfig(order=order)
    world.create(evolve(spec(update=config, rollback=config), after=after))
    world.pass_time(10)
    world.add_node("b")
    world.hanging = {"2"}
    world.declare(evolve(spec(version="2", update=START_FIRST, rollback=config), after=after))
    world.pass_time(1)
    old, new = world.live()
    assert (old.node_id, new.node_id) == ("a", "b")
    world.report(new.id, reached)
    return old, new


@pytest.mark.parametrize("reached", [TaskState.STARTING, TaskState.RUNNING])
@pytest.mark.parametrize("fault", FAULTS)
def test_stop_first_replacement_waits_for_the_withdrawn_task(fault, reached):
    world = World("")
    old, new = start_update(world, reached)
    world.stubborn = {new.id}
    FAULTS[fault](world, old)
    world.roll_back()
    world.pass_time(10)
    assert not world.task(new.id).is_live
    assert [task.desired for task in world.live() if task.id != old.id] == [TaskState.READY]
    world.stubborn.clear()
    world.pass_time(60)
    (task,) = world.live()
    assert task.id != old.id and task.is_up and world.program(task) == "1"
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED


def test_task_on_a_drained_node_keeps_running_if_its_replacement_fails():
    world = World("")
    old, _ = start_update(world, TaskState.RUNNING)
    FAULTS["drain"](world, old)
    world.hanging.add("1")
    world.roll_back()
    world.pass_time(5)
    world.report(world.live()[-1].id, TaskState.FAILED)
    world.pass_time(60)
    assert [task.id for task in world.running()] == [old.id]


def test_withdrawn_task_keeps_starting_if_the_rollback_starts_first():
    world = World("")
    old, new = start_update(world, TaskState.STARTING, UpdateOrder.START_FIRST)
    FAULTS["loss"](world, old)
    world.hanging.add("1")
    world.roll_back()
    world.pass_time(60)
    assert world.task(new.id).is_live


def test_one_replacement_is_created_if_both_nodes_are_drained_while_a_dependency_is_down():
    """The withdrawn task's replacement had its outdated revision, so it was stopped and created again without end."""
    world = World("z")
    world.create(spec("db"))
    world.pass_time(5)
    world.set_node("z", availability=Availability.PAUSE)
    old, new = start_update(world, TaskState.RUNNING, after=(Dependency("db"),))
    world.add_node("c")
    world.broken.add("1")
    world.report(world.live("db")[0].id, TaskState.FAILED)
    for task in (old, new):
        FAULTS["drain"](world, task)
    world.roll_back()
    world.settle()
    assert [world.program(task) for task in world.tasks()] == ["1", "2", "1"]


def test_withdrawn_standby_is_not_started_if_the_old_task_crashes():
    """The withdrawn version of a database could change the data."""
    world = make_running_world(1)
    (old,) = world.live()
    world.declare(spec(version="2"))
    standby = Task("standby", old.service_id, 2, old.slot, desired=TaskState.READY, origin=TaskOrigin.UPDATE)
    world.commit(Create(standby))
    desired = set()
    world.checks.append(lambda world, event: desired.add(world.task(standby.id).desired))
    FAULTS["crash"](world, old)
    world.roll_back()
    world.settle()
    assert desired == {TaskState.READY, TaskState.SHUTDOWN}
