"""The operator's commands that accept older or empty data, or delete a directory."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.volumes.node_requests import tasks_by_node
from swarm.actors.volumes.reports import DIRECTORIES_PER_VOLUME_MAX, check_directories, record_order_failure
from swarm.model.specs import Mount
from swarm.model.states import NodeState
from swarm.model.volumes.markers import Directory, Marker, derive_generation, start_generation
from swarm.plan.requests.volume_directories import (
    describe_directories,
    promote_directory,
    prune_directories,
    set_homes,
)
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import ReportOrderFailed
from swarm.wire.messages.volumes import PromoteDirectory, PruneDirectories
from tests.plan.volumes.marker_world import PRIMARY, REPLICA, UNMARKED, MarkerWorld, started
from tests.plan.volumes.world import database


def listing(world):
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


def failed_over():
    """Return a world in which w2 has taken over, and w1 has returned and set its data aside."""
    world = started(nodes="w1 w2")
    world.replicate()
    world.fence("w1")
    world.replicate(0, None)
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(30)
    assert listing(world) == [("w2", "primary", "current"), ("w1", "superseded", "diverged")]
    return world


def test_home_is_refused_for_a_node_whose_data_was_set_aside():
    world = failed_over()
    world.scale(0, "db")
    world.pass_time(30)
    with pytest.raises(SwarmError, match="w1 has only a replica or superseded data") as refused:
        set_homes(world.store, "data", ["w1"], world.now, world.ids)
    assert "swarm volume promote" in refused.value.details["hint"]


def test_home_is_refused_for_an_empty_primary_beside_data_that_was_set_aside():
    world = failed_over()
    world.scale(0, "db")
    world.put("w1", Marker(PRIMARY, start_generation("of-an-extra-replica")), is_empty=True)
    world.pass_time(30)
    with pytest.raises(SwarmError, match="w1 has only a replica or superseded data"):
        set_homes(world.store, "data", ["w1"], world.now, world.ids)


def test_home_accepts_a_dump_that_was_restored_beside_a_replica():
    world = started(nodes="w1 w2")
    world.replicate()
    world.set_node("w1", state=NodeState.DOWN)
    world.put("w2", Marker(UNMARKED))
    world.pass_time(600)
    world.apply(set_homes(world.store, "data", ["w2"], world.now, world.ids))
    world.pass_time(30)
    assert world.where() == ["w2"] and world.volume().copies.kept == ()


def test_promoting_set_aside_data_fails_back_and_keeps_the_other_side():
    world = failed_over()
    promote(world, find_id(world, "superseded"))
    assert world.where() == ["w1"]
    assert listing(world) == [("w1", "primary", "current"), ("w2", "superseded", "diverged")]


def test_empty_start_restarts_the_task_and_keeps_the_old_data():
    world = started()
    (before,) = world.running("db")
    promote(world, "w1", is_empty=True)
    assert world.where() == ["w1"] and world.running("db")[0].id != before.id
    assert listing(world) == [("w1", "primary", "current"), ("w1", "superseded", "diverged")]


@pytest.mark.parametrize(("winner", "loser"), [("w1", "w3"), ("w3", "w1")])
def test_promotion_resolves_a_conflict_for_good(winner, loser):
    world = started()
    first = world.marker("w1").generation
    world.restore(world.volume())
    world.pass_time(10)
    world.put("w3", Marker(PRIMARY, derive_generation("late", [first], ())))
    world.pass_time(1)
    promote(world, winner)
    assert world.where() == [winner] and world.problem() == ""
    assert listing(world) == [(winner, "primary", "current"), (loser, "superseded", "diverged")]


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
        promote(started(), directory, token=token)
    assert refused.value.code is code


def test_failed_promotion_is_shown_as_the_volumes_problem():
    world = started()
    world.held.add("promotions")
    promote(world, "w2", is_empty=True)
    (order,) = tasks_by_node(world.store)["w2"].promotions
    world.apply(record_order_failure(world.store, "w2", ReportOrderFailed("read-only", promotion=order), world.now))
    assert world.problem() == "node w2 cannot prepare volume data: read-only"
    assert world.marker("w1").role is PRIMARY, "the old primary stays in place until the new one exists"


def test_prune_deletes_only_what_the_primary_includes_unless_it_is_named():
    world = failed_over()
    world.add_node("w3")
    world.run()
    world.move("w3")
    assert prune(world, is_dry_run=True) == ["w2"] and world.volume().deletions == ()
    assert prune(world) == ["w2"]
    world.pass_time(1)
    assert listing(world) == [("w3", "primary", "current"), ("w1", "superseded", "diverged")]
    prune(world, find_id(world, "superseded"))
    world.pass_time(1)
    assert listing(world) == [("w3", "primary", "current")] and world.volume().deletions == ()


@pytest.mark.parametrize("role", ["primary", "replica"])
def test_prune_refuses_the_primary_and_current_replicas(role):
    world = started()
    world.replicate()
    assert prune(world) == []
    with pytest.raises(SwarmError, match=f"is .* {role}"):
        prune(world, find_id(world, role))


@pytest.mark.parametrize("trouble", ["down", "missing"])
def test_prune_refuses_while_a_leftover_may_be_the_best_data(trouble):
    world = started()
    world.move("w2")
    if trouble == "down":
        world.set_node("w2", state=NodeState.DOWN)
    else:
        world.disks["w2"].clear()
    world.pass_time(1)
    with pytest.raises(SwarmError, match="nothing of volume data can be deleted now"):
        prune(world)


@pytest.mark.parametrize(
    "directories",
    [
        [Directory("data", Marker(REPLICA, snapshot=str(number))) for number in range(DIRECTORIES_PER_VOLUME_MAX + 1)],
        [Directory("data", Marker(PRIMARY, start_generation("x" * 1000)))],
        [Directory("data", Marker(PRIMARY, evolve(start_generation("x"), ancestors=("a",) * 33)))],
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
