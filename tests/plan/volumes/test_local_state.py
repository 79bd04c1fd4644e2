"""Tests for detecting node-local task state, and for how rebalancing and scaling treat such tasks."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    Mount,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.specs.autoscale import Autoscale, MetricKind, ScaleMetric
from swarm.model.states import Availability, MountType, NodeState, TaskState
from swarm.plan.rebalance import REBALANCE_MOVES_MAX, TaskMove, find_rebalance_moves
from swarm.plan.slices import run_to_completion
from swarm.plan.volumes.local_state import list_local_state
from swarm.plan.volumes.scaling import find_scale_up_warnings
from tests.plan.requests.world import check_spec
from tests.plan.volumes.world import World, database, spread
from tests.plan.world import FAST, spec

BIND_OPTIONS = {"type": "none", "o": "rw,bind", "device": "/srv/db"}
STATEFUL = {
    "volume data": Mount("/d", "data"),
    "volume reports": Mount("/d", "reports", read_only=True),
    "volume disk": Mount("/d", "disk", driver_options={"type": "ext4", "device": "/dev/sdb1"}),
    "external volume data": Mount("/d", "data", options=(EXTERNAL_VOLUME_OPTION,)),
    "anonymous volume at /d": Mount("/d"),
    "bind mount /srv/files": Mount("/d", "/srv/files", MountType.BIND),
    "bind mount /srv/db": Mount("/d", "data", driver="local", driver_options=BIND_OPTIONS),
}
STATELESS = [
    Mount("/d", "cache", options=(ANYWHERE_VOLUME_OPTION,)),
    Mount("/d", options=(ANYWHERE_VOLUME_OPTION,)),
    Mount("/d", read_only=True),
    Mount("/d", "/srv/files", MountType.BIND, read_only=True),
    Mount("/d", "/var/run/docker.sock", MountType.BIND),
    Mount("/d", "data", read_only=True, driver_options=BIND_OPTIONS),
    Mount("/d", "data", driver_options={"type": "nfs", "o": "addr=10.0.0.9", "device": ":/data"}),
    Mount("/d", "data", driver_options={"type": "tmpfs", "device": "tmpfs"}),
    Mount("/d", "data", driver="rclone"),
    Mount("/d", "data", MountType.CLUSTER),
    Mount("/d", type=MountType.TMPFS),
]


def make_container_spec(*mounts: Mount, replicas: int = 1) -> ServiceSpec:
    return ServiceSpec("db", TaskSpec(ContainerSpec("1", mounts=mounts), restart=FAST), Replicated(replicas))


@pytest.mark.parametrize(("text", "mount"), STATEFUL.items())
def test_mounts_with_local_state(text: str, mount: Mount) -> None:
    assert [str(state) for state in list_local_state(make_container_spec(mount))] == [text]


@pytest.mark.parametrize("mount", STATELESS)
def test_mounts_without_local_state(mount: Mount) -> None:
    assert list_local_state(make_container_spec(mount)) == []


def test_processes_and_scratch_volumes_of_jobs_are_stateless() -> None:
    assert list_local_state(spec()) == []
    job = evolve(make_container_spec(Mount("/scratch"), Mount("/d", "data")), mode=ReplicatedJob(1, 1))
    assert [str(state) for state in list_local_state(job)] == ["volume data"]


# --- rebalancing ---------------------------------------------------------------------------------------------------
def make_unbalanced_world(*mounts: Mount, image_volumes: tuple[str, ...] = ()) -> World:
    """Return a world in which both replicas of `db` run on w1, and w2 has joined since."""
    world = World("w1")
    world.checks.clear()
    world.create(make_container_spec(*mounts, replicas=2))
    world.settle()
    for task in world.tasks("db"):
        world.report(task.id, TaskState.RUNNING, image_volumes=image_volumes)
    world.add_node("w2")
    world.run()
    return world


def list_planned_moves(world: World, *, is_named: bool = False) -> tuple[TaskMove, ...]:
    return run_to_completion(
        find_rebalance_moves(world.store, world.store.services(), REBALANCE_MOVES_MAX, is_named=is_named)
    )


@pytest.mark.parametrize("mount", STATEFUL.values(), ids=STATEFUL.keys())
def test_rebalance_leaves_a_task_with_its_data(mount: Mount) -> None:
    assert list_planned_moves(make_unbalanced_world(mount)) == ()


def test_rebalance_leaves_a_task_whose_image_declares_a_volume_unless_it_is_named() -> None:
    world = make_unbalanced_world(image_volumes=("/var/lib/db",))
    assert list_planned_moves(world) == ()
    (move,) = list_planned_moves(world, is_named=True)
    assert move.why.endswith("; leaves behind image volume at /var/lib/db")


def test_rebalance_moves_a_task_with_a_disposable_volume() -> None:
    assert [
        move.target
        for move in list_planned_moves(make_unbalanced_world(Mount("/d", options=(ANYWHERE_VOLUME_OPTION,))))
    ] == ["w2"]


# --- scaling -------------------------------------------------------------------------------------------------------
def make_world_scaled_to_two(service: ServiceSpec) -> tuple[World, NodeId]:
    """Return a world in which `db` has grown from one replica to two, and the node with the original data."""
    world = World("w1 w2")
    world.create(service)
    world.run()
    (first,) = world.running("db")
    world.spread(2)
    world.run()
    assert world.where() == ["w1", "w2"]
    return world, first.node_id


@pytest.mark.parametrize("mount", STATEFUL.values(), ids=STATEFUL.keys())
def test_scale_down_keeps_the_original_replica_while_it_restarts(mount: Mount) -> None:
    world, original = make_world_scaled_to_two(make_container_spec(mount))
    world.report(world.by_slot("db")[1][0], TaskState.FAILED, exit_code=1)
    world.run()
    world.scale(1, "db")
    world.pass_time(60)
    assert [(task.slot, task.node_id) for task in world.running("db")] == [(1, original)]


def test_scale_down_keeps_the_replica_that_waits_for_the_original_node() -> None:
    world, original = make_world_scaled_to_two(database())
    world.set_node(original, availability=Availability.PAUSE)
    world.report(world.by_slot("db")[1][0], TaskState.FAILED, exit_code=1)
    world.scale(1, "db")
    world.settle()
    assert [*world.by_slot("db")] == [1]


def test_scale_down_keeps_the_replica_whose_node_is_down() -> None:
    world, original = make_world_scaled_to_two(database())
    world.set_node(original, state=NodeState.DOWN)
    world.run()
    world.scale(1, "db")
    world.settle()
    assert [*world.by_slot("db")] == [1]


def test_scale_down_keeps_the_original_primary_regardless_of_slot_number() -> None:
    world = World("w1 w2")
    world.create(spread(database(mode=Replicated(2))))
    world.settle()
    second = world.task(world.by_slot("db")[2][0])
    world.run_only(second.id)
    world.run()
    world.scale(1, "db")
    world.pass_time(60)
    assert world.where() == world.homes() == [second.node_id]


def get_scaling_warnings(service: ServiceSpec, replicas: int) -> tuple[str, ...]:
    world = World("w1")
    world.checks.clear()
    world.create(service)
    world.run()
    return check_spec(world.store, evolve(service, mode=Replicated(replicas)), service)


def test_scale_up_warns_of_empty_volumes() -> None:
    assert get_scaling_warnings(spread(database()), 2) == (
        "volume data is not shared between nodes: because of its placement preferences, "
        "a new replica of db on another node starts with a separate, empty volume",
    )
    assert get_scaling_warnings(make_container_spec(Mount("/d")), 2) == (
        "new replicas of db may start without the existing replica's data: anonymous volume at /d",
    )


@pytest.mark.parametrize(
    ("old_max", "new_max", "replicas", "warns"),
    [(0, 3, 1, True), (1, 3, 1, True), (3, 3, 2, True), (0, 1, 1, False), (3, 3, 1, False), (3, 5, 1, False)],
)
def test_autoscaling_rule_warns_when_it_first_allows_a_second_replica(old_max, new_max, replicas, warns):
    single = make_container_spec(Mount("/d"))
    metrics = (ScaleMetric(MetricKind.MEMORY, 80),)
    old = evolve(single, autoscale=Autoscale(1, old_max, metrics) if old_max else None)
    world = World("w1")
    world.checks.clear()
    world.create(old)
    world.run()
    new = evolve(single, mode=Replicated(replicas), autoscale=Autoscale(1, new_max, metrics))
    assert any("anonymous volume at /d" in it for it in find_scale_up_warnings(world.store, new)) == warns


@pytest.mark.parametrize(
    ("service", "replicas"),
    [
        (database(), 1),
        (database(mode=Replicated(3)), 2),
        (database(source="data-{{.Task.Slot}}"), 2),
        (database(options=(ANYWHERE_VOLUME_OPTION,)), 2),
        (make_container_spec(Mount("/d"), replicas=2), 3),
    ],
    ids=["unchanged", "scale down", "volume per slot", "disposable", "already replicated"],
)
def test_scaling_without_a_warning(service: ServiceSpec, replicas: int) -> None:
    assert get_scaling_warnings(service, replicas) == ()


def test_named_rebalance_does_not_restart_a_task_for_a_node_that_lacks_its_volume() -> None:
    assert list_planned_moves(make_unbalanced_world(Mount("/data", "pgdata")), is_named=True) == ()
