"""Tests the operator commands that accept older or empty volume data, or that delete a volume directory."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.volumes.node_requests import build_requests_by_node
from swarm.actors.volumes.reports import DIRECTORIES_PER_VOLUME_MAX, check_directories, record_request_failure
from swarm.model.specs import Mount
from swarm.model.states import NodeState
from swarm.model.volumes.markers import VolumeDirectory, VolumeMarker, derive_generation, start_generation
from swarm.plan.requests.volume_directories import (
    describe_directories,
    promote_directory,
    prune_directories,
    set_primary_nodes,
)
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import ReportVolumeRequestFailed
from swarm.wire.messages.volumes import PromoteDirectory, PruneDirectories
from tests.plan.volumes.marker_world import PRIMARY, REPLICA, UNMARKED, MarkerWorld, make_running_marker_world
from tests.plan.volumes.world import database


def list_directory_roles(world):
    return [(one.node, one.role, one.relation) for one in describe_directories(world.store, world.volume())]


def find_id(world, role):
    return next(one.id for one in describe_directories(world.store, world.volume()) if one.role == role)


def promote(world, directory, **options):
    world.apply(
        promote_directory(world.store, world.volume(), PromoteDirectory("data", directory, **options), world.ids)
    )
    world.pass_time(30)


def prune(world, *directories, **options):
    chosen, group = prune_directories(world.store, world.volume(), PruneDirectories("data", directories, **options))
    world.apply(group)
    return [one.id for one in chosen]


def world_after_failover():
    """Return a world in which w2 has taken over, and w1 has returned and quarantined its data."""
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    world.fence("w1")
    world.replicate(0, None)
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(30)
    assert list_directory_roles(world) == [("w2", "primary", "current"), ("w1", "superseded", "diverged")]
    return world


def test_set_primary_is_rejected_for_a_node_with_quarantined_data():
    world = world_after_failover()
    world.scale(0, "db")
    world.pass_time(30)
    with pytest.raises(SwarmError, match="w1 has only a replica or superseded data") as refused:
        set_primary_nodes(world.store, "data", ["w1"], world.now, world.ids)
    assert "swarm volume promote" in refused.value.details["hint"]


def test_set_primary_is_rejected_for_an_empty_primary_next_to_quarantined_data():
    world = world_after_failover()
    world.scale(0, "db")
    world.put("w1", VolumeMarker(PRIMARY, start_generation("of-an-extra-replica")), is_empty=True)
    world.pass_time(30)
    with pytest.raises(SwarmError, match="w1 has only a replica or superseded data"):
        set_primary_nodes(world.store, "data", ["w1"], world.now, world.ids)


def test_set_primary_accepts_a_dump_restored_next_to_a_replica():
    world = make_running_marker_world(nodes="w1 w2")
    world.replicate()
    world.set_node("w1", state=NodeState.DOWN)
    world.put("w2", VolumeMarker(UNMARKED))
    world.pass_time(600)
    world.apply(set_primary_nodes(world.store, "data", ["w2"], world.now, world.ids))
    world.pass_time(30)
    assert world.where() == ["w2"] and world.volume().copies.kept == ()


def test_promoting_quarantined_data_fails_back_and_keeps_the_former_primary():
    world = world_after_failover()
    promote(world, find_id(world, "superseded"))
    assert world.where() == ["w1"]
    assert list_directory_roles(world) == [("w1", "primary", "current"), ("w2", "superseded", "diverged")]


def test_empty_start_restarts_the_task_and_keeps_the_old_data():
    world = make_running_marker_world()
    (before,) = world.running("db")
    promote(world, "w1", is_empty=True)
    assert world.where() == ["w1"] and world.running("db")[0].id != before.id
    assert list_directory_roles(world) == [("w1", "primary", "current"), ("w1", "superseded", "diverged")]


@pytest.mark.parametrize(("winner", "loser"), [("w1", "w3"), ("w3", "w1")])
def test_promotion_resolves_a_conflict_permanently(winner, loser):
    world = make_running_marker_world()
    first = world.marker("w1").generation
    world.restore(world.volume())
    world.pass_time(10)
    world.put("w3", VolumeMarker(PRIMARY, derive_generation("late", [first], ())))
    world.pass_time(1)
    promote(world, winner)
    assert world.where() == [winner] and world.problem() == ""
    assert list_directory_roles(world) == [(winner, "primary", "current"), (loser, "superseded", "diverged")]


def test_promoting_a_replica_switches_all_volumes_of_the_service():
    world, spec = MarkerWorld("w1 w2"), database()
    runtime = evolve(spec.task.runtime, mounts=(Mount("/data", "data"), Mount("/log", "log")))
    world.start_on("w1", evolve(spec, task=evolve(spec.task, runtime=runtime)))
    world.replicate()
    promote(world, find_id(world, "replica"))
    assert world.where() == world.homes() == world.homes("log") == ["w2"]


def test_replica_can_be_promoted_after_another_volume_of_the_service_was_switched():
    world, spec = MarkerWorld(), database()
    runtime = evolve(spec.task.runtime, mounts=(Mount("/data", "data"), Mount("/log", "log")))
    world.start_on("w1", evolve(spec, task=evolve(spec.task, runtime=runtime)))
    world.replicate()
    (copy,) = world.volume().copies.kept
    del world.disks[copy.node_id]["log", copy.moment]
    request = PromoteDirectory("log", copy.node_id, is_empty=True)
    world.apply(promote_directory(world.store, world.volume("log"), request, world.ids))
    world.pass_time(30)
    promote(world, find_id(world, "replica"))
    assert world.where() == world.homes() == world.homes("log") == [copy.node_id]


@pytest.mark.parametrize(
    ("directory", "token", "code"),
    [
        ("w1:nothing", None, ErrorCode.NOT_FOUND),
        ("w1", "old", ErrorCode.OUT_OF_DATE),
        ("w2", None, ErrorCode.NOT_FOUND),
    ],
)
def test_promotion_of_an_unknown_or_changed_directory_is_refused(directory, token, code):
    with pytest.raises(SwarmError) as refused:
        promote(make_running_marker_world(), directory, token=token)
    assert refused.value.code is code


def test_failed_promotion_is_shown_as_the_volumes_problem():
    world = make_running_marker_world()
    world.held.add("promotions")
    promote(world, "w2", is_empty=True)
    (order,) = build_requests_by_node(world.store)["w2"].promotions
    world.apply(
        record_request_failure(world.store, "w2", ReportVolumeRequestFailed("read-only", promotion=order), world.now)
    )
    assert world.problem() == "node w2 cannot prepare volume data: read-only"
    assert world.marker("w1").role is PRIMARY, "the old primary stays in place until the new one exists"


def test_prune_deletes_only_what_the_primary_includes_unless_it_is_named():
    world = world_after_failover()
    world.add_node("w3")
    world.run()
    world.move("w3")
    assert prune(world, is_dry_run=True) == ["w2"] and world.volume().deletions == ()
    assert prune(world) == ["w2"]
    world.pass_time(1)
    assert list_directory_roles(world) == [("w3", "primary", "current"), ("w1", "superseded", "diverged")]
    prune(world, find_id(world, "superseded"))
    world.pass_time(1)
    assert list_directory_roles(world) == [("w3", "primary", "current")] and world.volume().deletions == ()


@pytest.mark.parametrize("role", ["primary", "replica"])
def test_prune_refuses_the_primary_and_current_replicas(role):
    world = make_running_marker_world()
    world.replicate()
    assert prune(world) == []
    with pytest.raises(SwarmError, match=f"is .* {role}"):
        prune(world, find_id(world, role))


@pytest.mark.parametrize("trouble", ["down", "missing"])
def test_prune_refuses_while_a_leftover_may_be_the_best_data(trouble):
    world = make_running_marker_world()
    world.move("w2")
    if trouble == "down":
        world.set_node("w2", state=NodeState.DOWN)
    else:
        world.disks["w2"].clear()
    world.pass_time(1)
    with pytest.raises(SwarmError, match="cannot prune volume data now"):
        prune(world)


@pytest.mark.parametrize(
    "directories",
    [
        [
            VolumeDirectory("data", VolumeMarker(REPLICA, snapshot=str(number)))
            for number in range(DIRECTORIES_PER_VOLUME_MAX + 1)
        ],
        [VolumeDirectory("data", VolumeMarker(PRIMARY, start_generation("x" * 1000)))],
        [VolumeDirectory("data", VolumeMarker(PRIMARY, evolve(start_generation("x"), ancestors=("a",) * 33)))],
    ],
)
def test_oversized_report_is_refused(directories):
    with pytest.raises(SwarmError) as refused:
        check_directories(directories)
    assert refused.value.code is ErrorCode.INVALID


def test_last_replica_can_be_promoted_alone_only_once_the_primary_is_gone():
    world, spec = MarkerWorld("w1 w2"), database()
    runtime = evolve(spec.task.runtime, mounts=(Mount("/data", "data"), Mount("/log", "log")))
    world.start_on("w1", evolve(spec, task=evolve(spec.task, runtime=runtime)))
    world.replicate()
    world.held.add("copies")
    world.disks["w2"] = {key: one for key, one in world.disks["w2"].items() if one.volume == "data"}
    world.pass_time(1)
    with pytest.raises(SwarmError, match="no replica of the same snapshot"):
        promote(world, find_id(world, "replica"))
    del world.disks["w1"]["data", ""]
    world.pass_time(1)
    promote(world, find_id(world, "replica"))
    assert (world.homes(), world.homes("log")) == (["w2"], ["w1"])
