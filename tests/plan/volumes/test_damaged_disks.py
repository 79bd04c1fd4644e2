"""Tests for the leader's behavior when a volume's directory is unreadable, or its primary is lost during an operation."""

from __future__ import annotations

from swarm.model.states import NodeState
from swarm.model.volumes.markers import VolumeMarker
from swarm.plan.requests.volume_directories import promote_directory, prune_directories
from swarm.wire.messages.volumes import PromoteDirectory, PruneDirectories
from tests.plan.volumes.marker_world import OPAQUE, SUPERSEDED, UNREADABLE, MarkerWorld, make_running_marker_world


def test_pending_deletion_waits_while_the_primary_is_lost():
    world = make_running_marker_world()
    world.move("w2")
    world.held.add("deletions")
    world.apply(prune_directories(world.store, world.volume(), PruneDirectories("data"))[1])
    world.silent.add("w2")
    world.set_node("w2", state=NodeState.DOWN)
    world.held.clear()
    world.pass_time(1)
    assert world.marker("w1").role is SUPERSEDED
    world.silent.clear()
    world.set_node("w2", state=NodeState.READY)
    world.pass_time(1)
    assert world.marker("w1") is None


def test_daemon_that_cannot_write_markers_starts_empty_on_request():
    world = MarkerWorld()
    world.put("w1", VolumeMarker(OPAQUE))
    world.start_on("w1")
    world.disks["w1"].clear()
    world.restart_task()
    world.held.add("promotions")
    request = PromoteDirectory("data", "w1", is_empty=True)
    world.apply(promote_directory(world.store, world.volume(), request, world.ids))
    world.put("w1", VolumeMarker(OPAQUE))  # The request creates the volume but cannot write its marker.
    world.pass_time(30)
    assert world.where() == ["w1"]


def make_unreadable(world, node):
    """Make the volume unreadable on the node, and return the node's previous disk contents."""
    before, world.disks[node] = world.disks[node], {}
    world.put(node, VolumeMarker(UNREADABLE))
    return before


def test_unreadable_primary_is_a_problem_until_it_can_be_read():
    world = make_running_marker_world()
    disk = make_unreadable(world, "w1")
    world.restart_task()
    assert world.where() == [] and "cannot read volume data" in world.problem()
    world.disks["w1"] = disk
    world.pass_time(30)
    assert world.where() == ["w1"]


def test_unreadable_primary_fails_over_once_its_node_is_fenced():
    world = make_running_marker_world()
    world.replicate()
    (replica,) = world.volume().copies.kept
    make_unreadable(world, "w1")
    world.pass_time(1)
    world.silent.add("w1")
    world.fence("w1")
    assert world.where() == [replica.node_id]


def test_restored_volume_waits_for_a_directory_that_cannot_be_read():
    world = make_running_marker_world()
    backup, disk = world.volume(), dict(world.disks["w1"])
    world.move("w2")
    world.disks["w1"] = disk  # so only w2 knows of the move
    make_unreadable(world, "w2")
    world.restore(backup)
    world.pass_time(60)
    assert world.where() == [] and "waiting for a report from w2" in world.problem()
