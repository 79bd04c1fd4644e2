"""Tests that a release never overlaps two writers that no single version of the stack has together."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Create
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.stacks import FailurePolicy, ReleaseResult, StackDeclaration
from swarm.model.states import MountType, TaskState, Writers
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from tests.plan.stacks.world import StackWorld, declare, job, service

DATA = Mount("/d", "data")


def mounting(spec: ServiceSpec, *mounts: Mount) -> ServiceSpec:
    assert isinstance(spec.task.runtime, ContainerSpec)
    return evolve(spec, task=evolve(spec.task, runtime=evolve(spec.task.runtime, mounts=mounts)))


def list_pairs(specs: Any) -> set[tuple[str, str, str]]:
    """Return each mount point with each two services that use it."""
    uses = sorted({(mount.target, spec.name) for spec in specs for mount in spec.task.runtime.mounts})
    return {(*one, other[1]) for one, other in combinations(uses, 2) if one[0] == other[0]}


class WatchedWorld(StackWorld):
    """A world that records which services had tasks on nodes at the same time."""

    overlaps: frozenset[tuple[str, str, str]] = frozenset()

    def agents(self) -> bool:
        self.overlaps |= list_pairs(self.store.spec_of(task) for task in self.store.tasks() if task.is_on_node)
        return super().agents()


def make_world(mount: Mount = DATA) -> WatchedWorld:
    world = WatchedWorld()
    world.ship(declare(mounting(service("db", "db:1"), mount)))
    return world


def renamed(image: str = "db:1", mount: Mount = DATA) -> StackDeclaration:
    return declare(mounting(service("pg", image), mount))


@pytest.mark.parametrize(
    ("old", "new", "may_overlap"),
    [
        (DATA, DATA, False),
        (DATA, evolve(DATA, subpath="a"), False),
        (Mount("/d", "/srv/a/", MountType.BIND), Mount("/d", "/srv/a/b", MountType.BIND), False),
        (Mount("/d", "data-{{.Task.Slot}}"), Mount("/d", "data-1"), False),
        (DATA, Mount("/d", "data2"), True),
        (DATA, evolve(DATA, read_only=True), True),
        (DATA, evolve(DATA, writers=Writers.MANY), True),
        (Mount("/d"), Mount("/d"), True),
        (Mount("/d", "/var/run/a", MountType.BIND), Mount("/d", "/var/run/a", MountType.BIND), True),
    ],
)
def test_renamed_service_stops_first_only_if_it_hands_data_over(old: Mount, new: Mount, may_overlap: bool) -> None:
    world = make_world(old)
    assert world.ship(renamed(mount=new), prune=True).error == ""
    assert world.roll_back_stack().problems == () and world.finish().error == ""
    assert bool(world.overlaps) == may_overlap and world.images("db") == ["db:1"]


@pytest.mark.parametrize("is_superseding", [False, True])
def test_old_writer_returns_if_the_release_is_rolled_back(is_superseding: bool) -> None:
    world = make_world()
    world.broken |= {"db:2", "db:3"}
    if is_superseding:
        world.deploy(renamed("db:2"), prune=True)
        world.pass_time(2)
    assert world.ship(renamed("db:3"), FailurePolicy.ROLLBACK, prune=True).result is ReleaseResult.ROLLED_BACK
    assert world.images("db") == ["db:1"] and not world.overlaps


def test_old_writer_keeps_serving_if_its_successor_is_never_reached() -> None:
    world = make_world()
    world.broken.add("cache:1")
    world.ship(declare(service("cache", "cache:1"), mounting(service("pg", "db:1", "cache"), DATA)), prune=True)
    assert world.release.error and world.images("db") == ["db:1"]


def test_task_that_never_stops_fails_the_release_under_any_leader() -> None:
    world = make_world()
    world.stubborn.add(world.running("shop_db")[0].id)
    world.deploy(renamed(), prune=True)
    world.pass_time(30)
    world.new_leader()
    assert "shop_db still writes to volume data" in world.finish(2000).error
    assert [task.status.state for task in world.store.tasks()] == [TaskState.RUNNING]


@pytest.mark.parametrize("is_changed", [True, False])
@pytest.mark.parametrize(("image", "is_removed_first"), [("db:1", True), ("dump:1", False)])
def test_pruned_server_does_not_block_the_declared_one(image: str, is_removed_first: bool, is_changed: bool) -> None:
    world, db = StackWorld(), mounting(service("db", "db:1"), DATA)
    world.broken |= {"db:2"}
    broken = mounting(service("db", "db:2"), DATA)
    world.ship(declare(db if is_changed else broken, mounting(service("pg", image), DATA)))
    (task,) = world.running("shop_pg")
    record = DataMount(task.node_id, DataMountKind.NAMED, "data", "shop_pg", 1, "/d", DirectoryContent.POSTGRESQL)
    world.commit(Create(evolve(record, service_id=task.service_id, is_in_use=True)))
    assert world.ship(declare(broken, job("migrate", "migrate:1", "db")), prune=True).error
    assert (world.store.get_service_by_name("shop_pg") is None) == is_removed_first


@st.composite
def stacks(draw: st.DrawFn) -> StackDeclaration:
    names = draw(st.lists(st.sampled_from(["a", "b", "c", "migrate"]), unique=True, min_size=1))
    specs = []
    for index, name in enumerate(names):
        after = [other for other in names[:index] if draw(st.booleans())]
        mounts = [Mount(f"/{volume}", volume) for volume in ("one", "two") if draw(st.booleans())]
        specs.append(mounting((job if name == "migrate" else service)(name, f"{name}:1", *after), *mounts))
    return declare(*specs)


@settings(deadline=None)
@given(stacks(), stacks())
def test_any_release_and_its_rollback_overlap_only_declared_writers(
    old: StackDeclaration, new: StackDeclaration
) -> None:
    world = WatchedWorld()
    world.ship(old)
    if world.deploy(new, prune=True).problems or old == new:
        return  # reversed dependencies can form a cycle with the stored services
    assert world.finish().error == ""
    assert {it.spec.name for it in world.store.services()} == {spec.name for spec in new.services}
    if not world.roll_back_stack(1).problems:
        assert world.finish().error == ""
    assert world.overlaps <= list_pairs(old.services) | list_pairs(new.services)
