"""Tests which missing directories a deploy creates."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create, Update
from swarm.model.features import Feature
from swarm.model.host_paths import list_required_paths
from swarm.model.ids import NodeId, Slot
from swarm.model.reports.host_checks import NewDirectory, PathFacts
from swarm.model.specs import FileReference, Global, Mount, Placement, ServiceSpec
from swarm.model.stacks import StackFile
from swarm.model.states import Availability, FileKind, MountType, NodeState
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.blockers.directories import plan_directories
from tests.plan.blockers.test_blockers import BIND, A, B, make_world, web
from tests.plan.stacks.world import StackWorld, declare

CREATED = {A: (NewDirectory(BIND.source),)}


def pin(*mounts: Mount, node: str = "a", after: str = "", **fields: Any) -> ServiceSpec:
    task = {"placement": Placement(constraints=(f"node.hostname == {node}",) * bool(node))}
    return web(*filter(None, [after]), container={"mounts": mounts}, task=task, **fields)


def plan(
    world: StackWorld, *specs: ServiceSpec, vetoed: Collection[str] = ()
) -> dict[NodeId, tuple[NewDirectory, ...]]:
    paths = tuple({path for spec in specs for path in list_required_paths(spec)})
    facts = dict.fromkeys((A, B), PathFacts(missing=paths))
    return plan_directories(world.store, world.store, specs, set(paths) - set(vetoed), facts)


def test_directory_is_created_only_on_the_one_node_that_all_its_services_can_use() -> None:
    world = make_world()
    assert plan(world, pin(BIND)) == plan(world, pin(BIND), pin(BIND, name="other", mode=Global())) == CREATED
    assert plan(world, pin(BIND, node="")) == plan(world, pin(BIND), pin(BIND, name="other", node="b")) == {}
    assert plan(world, pin(BIND, node="nowhere")) == plan(world, pin(BIND), vetoed=[BIND.source]) == {}


def test_node_that_is_down_or_drained_may_have_the_data() -> None:
    world = make_world()
    for change in ({"availability": Availability.DRAIN}, {"state": NodeState.DOWN}):
        world.set_node("b", **change)
        assert plan(world, pin(BIND, node="")) == {}
    world.remove_node("b")
    assert plan(world, pin(BIND, node="")) == CREATED


def test_older_node_is_not_asked() -> None:
    world = make_world()
    node = world.store.node(A)
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, version=Feature.CREATED_DIRECTORIES - 1))))
    assert plan(world, pin(BIND)) == {}


@pytest.mark.parametrize(
    ("source", "target", "is_read_only", "is_created"),
    [
        ("/srv/media", "/media", True, True),
        ("/srv/example.com", "/etc/letsencrypt", False, True),
        ("/var/log/app", "/logs", False, True),
        ("/srv/app/config.yml", "/app/config.yml", False, False),
        ("/srv/app/Caddyfile", "/etc/caddy/Caddyfile", True, False),
        ("/etc/timezone", "/etc/timezone", False, False),
        ("/run/dbus", "/run/dbus", False, False),
    ],
)
def test_files_and_system_paths_are_not_created(source: str, target: str, is_read_only: bool, is_created: bool) -> None:
    assert bool(plan(make_world(), pin(Mount(target, source, MountType.BIND, read_only=is_read_only)))) == is_created


def test_path_that_an_awaited_service_may_create_is_left_to_it() -> None:
    inner = evolve(BIND, source="/srv/data/socket")
    assert plan(make_world(), pin(BIND, name="init"), pin(inner, after="init")) == CREATED


def test_path_of_a_service_that_has_left_the_stack_is_not_created() -> None:
    world = make_world()
    world.ship(declare(pin(BIND)))
    assert plan(world, pin(BIND)) == {}
    world.ship(declare(web(name="other")), prune=True)
    assert plan(world, pin(BIND, name="renamed")) == {}


@pytest.mark.parametrize(("kind", "source"), [(DataMountKind.BIND, "/srv/old"), (DataMountKind.NAMED, "uploads")])
def test_empty_directory_does_not_replace_the_data_of_a_service(kind: DataMountKind, source: str) -> None:
    world, spec = make_world(), pin(BIND)
    world.commit(Create(DataMount(A, kind, source, spec.name, Slot(1), BIND.target, DirectoryContent.FILES)))
    assert plan(world, spec) == {}
    assert plan(world, pin(evolve(BIND, target="/other"))) == plan(world, pin(BIND, name="other")) == CREATED


@pytest.mark.parametrize(("suffix", "is_replaced"), [("", True), ("/index.html", True), ("-other", False)])
def test_empty_directory_does_not_replace_the_files_of_a_service(suffix: str, is_replaced: bool) -> None:
    world, files = make_world(), (FileReference(FileKind.CONFIG, "shop_site", target=BIND.target + suffix),)
    stored = pin()
    stored = evolve(stored, task=evolve(stored.task, files=files))
    world.ship(declare(stored, files=(StackFile(FileKind.CONFIG, "shop_site", b"hello", stored.labels),)))
    assert plan(world, pin(BIND)) == ({} if is_replaced else CREATED)


PATHS = st.lists(st.sampled_from(["a", "ab"]), max_size=3).map(lambda names: "/".join(["/srv", *names]))


@given(PATHS, PATHS)
def test_path_that_has_had_data_never_comes_into_existence(used: str, wanted: str) -> None:
    world = make_world()
    world.commit(Create(DataMount(B, DataMountKind.BIND, used, "gone", Slot(1), "/data", DirectoryContent.FILES)))
    planned = plan(world, pin(evolve(BIND, source=wanted)))
    if used == wanted or used.startswith(f"{wanted}/"):
        assert planned == {}
    else:
        assert planned == {A: (NewDirectory(wanted, (used,) * wanted.startswith(f"{used}/")),)}
