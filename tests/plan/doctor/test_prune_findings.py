"""Tests which data the doctor names as exposed to Docker's prune commands."""

from attrs import evolve

from swarm.model.changes import Create
from swarm.model.states import NodeState
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.doctor.prune_findings import check_prunable_volumes
from tests.plan.volumes.marker_world import MarkerWorld, make_running_marker_world


def test_only_the_clusters_data_on_this_node_is_named():
    world = make_running_marker_world()
    (finding,) = check_prunable_volumes(world.store, "w1", ["foreign", "data"])
    assert finding.is_suggestion and "delete data," in finding.text and "foreign" not in finding.text
    assert check_prunable_volumes(world.store, "w2", ["data"]) == []


def test_obsolete_source_of_a_move_is_not_named():
    world = make_running_marker_world()
    world.move("w2")
    (left,) = world.disks["w1"].values()
    assert check_prunable_volumes(world.store, "w1", [left.set_aside_as or "data"]) == []
    assert check_prunable_volumes(world.store, "w2", ["data"])


def test_diverged_data_is_named_by_its_quarantine_name():
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    world.fence("w1")
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(30)
    (name,) = [it.set_aside_as for it in world.disks["w1"].values() if it.set_aside_as]
    (finding,) = check_prunable_volumes(world.store, "w1", [name])
    assert name in finding.text


def test_anonymous_volume_is_named_only_if_it_is_essential():
    world = MarkerWorld()
    essential = DataMount("w1", DataMountKind.IMAGE, "a" * 64, "db", 1, "/data/db", parent_volume="data")
    scratch = evolve(essential, source="b" * 64, target="/scratch", parent_volume="")
    world.commit(Create(essential), Create(scratch))
    (finding,) = check_prunable_volumes(world.store, "w1", [essential.source])
    assert f"{essential.short_source} (/data/db of db)" in finding.text
    assert check_prunable_volumes(world.store, "w1", [scratch.source]) == []
    assert check_prunable_volumes(world.store, "w2", [essential.source]) == []
