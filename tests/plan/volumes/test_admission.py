"""Tests the reasons for which a task may not start on the directories that its node has scanned."""

import pytest
from attrs import evolve

from swarm.model.states import TaskState
from swarm.model.volumes.markers import VolumeDirectory, VolumeMarker, start_generation
from swarm.model.volumes.mounts import EXTERNAL_VOLUME_OPTION
from swarm.plan.volumes.admission import admit_task
from tests.plan.volumes.marker_world import INCOMING, SUPERSEDED, UNMARKED, MarkerWorld, make_running_marker_world
from tests.plan.volumes.world import database


def admit(world, task, node, scan=None):
    scan = world.disks[node].values() if scan is None else scan
    task = evolve(task, node_id=node)
    return admit_task(world.store, world.store.node(node), task, scan, world.now, world.ids, is_starting=True)


def test_task_is_admitted_only_while_it_is_meant_to_run():
    world = make_running_marker_world()
    (task,) = world.running("db")
    assert not admit(world, task, "w1").wait_reason
    decision = admit(world, evolve(task, desired=TaskState.SHUTDOWN), "w1")
    assert not decision.changes and "no longer meant to run" in decision.wait_reason


def test_task_waits_for_the_first_report_of_its_node():
    world = make_running_marker_world()
    world.add_node("new")
    decision = admit(world, world.running("db")[0], "new")
    assert not decision.changes and "has not reported" in decision.wait_reason


def test_misplaced_task_does_not_start_on_empty_data():
    world = make_running_marker_world()
    decision = admit(world, world.running("db")[0], "w2")
    assert not decision.changes and not decision.promotions and "is on w1" in decision.wait_reason


def test_task_waits_during_the_last_pass_of_a_move():
    world = make_running_marker_world()
    (task,) = world.running("db")
    world.held = {"last"}
    world.move("w2")
    for node in ("w1", "w2"):
        decision = admit(world, task, node)
        assert not decision.promotions and "moving" in decision.wait_reason


@pytest.mark.parametrize(("role", "must_wait"), [(UNMARKED, False), (SUPERSEDED, True), (INCOMING, True)])
def test_external_volume_is_refused_only_if_it_is_a_remnant(role, must_wait):
    world = MarkerWorld("w1")
    world.create(database(options=(EXTERNAL_VOLUME_OPTION,)))
    world.settle()
    marker = VolumeMarker(role, None if role is UNMARKED else start_generation("former"))
    decision = admit(world, world.live("db")[0], "w1", [VolumeDirectory("data", marker)])
    assert bool(decision.wait_reason) == must_wait and not decision.promotions
