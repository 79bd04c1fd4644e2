"""Tests how releases treat the configs and secrets that hold shipped files."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from attrs import evolve

from swarm.commands.compose.shipping import ship_source
from swarm.commands.services.secret_uses import apply_file_flags
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.shipped_files import Entry, EntryKind, UnpackBudget, join_parts, unpack_archives
from swarm.model.stacks import ReleaseResult, StackDeclaration
from swarm.model.states import FileKind
from swarm.model.versions import compute_message_version, compute_spec_version
from swarm.plan.requests.secrets import update_file
from swarm.plan.stacks.history import RELEASES_KEPT_MAX
from swarm.ports.storage.local_sources import LocalSource, SourceKind
from swarm.wire.messages.secrets import UpdateFile
from swarm.wire.messages.stacks import DeployStack
from tests.docker_api.fields.test_service import round_trip
from tests.plan.stacks.world import StackWorld, declare, job, list_steps, service

TWO_PARTS = Random(1).randbytes(1_100_000)


def declare_shop(
    public: bytes, private: bytes = b"key", *, owner: int = 1000, name: str = "shop_conf", services: str = "migrate web"
) -> StackDeclaration:
    """Declare services that mount a directory with one public and one private file."""
    entries = (Entry(b"", EntryKind.DIRECTORY, 0o755), Entry(b"public", EntryKind.FILE, 0o644, public))
    secret = (Entry(b"private", EntryKind.FILE, 0o600, private),)
    shipment = ship_source(LocalSource(SourceKind.DIRECTORY, "", entries, secret, (owner, owner)), "shop", name)
    files = shipment.mount_at("/etc/app")
    specs = [(job if key == "migrate" else service)(key, f"{key}:1", files=files) for key in services.split()]
    return declare(*specs, files=shipment.files)


def read_files(world: StackWorld, name: str) -> list[bytes]:
    """Return the content of the private and the public file, as a new task of the service would get it."""
    stored = {use: world.store.files.resolve_reference(use) for use in world.service(f"shop_{name}").spec.task.files}
    archives = join_parts({use: file.data for use, file in stored.items() if file})["/etc/app"]
    return [entry.data for entry in unpack_archives(archives, UnpackBudget())[1:]]


def make_world() -> StackWorld:
    world = StackWorld()
    assert world.ship(declare_shop(b"one")).result is ReleaseResult.SUCCEEDED
    return world


def test_same_content_with_another_owner_changes_nothing() -> None:
    assert list_steps(make_world().deploy(declare_shop(b"one", owner=501))) == []


@pytest.mark.parametrize(
    ("public", "private"), [(b"two", b"key"), (b"one", b"new key"), (TWO_PARTS, b"key")], ids="abc"
)
def test_new_content_replaces_tasks_and_runs_jobs_and_a_rollback_restores_it(public: bytes, private: bytes) -> None:
    world = make_world()
    before = world.running_ids()
    assert world.ship(declare_shop(public, private)).result is ReleaseResult.SUCCEEDED
    assert world.running_ids().isdisjoint(before) and len(world.runs()) == 2
    assert read_files(world, "web") == read_files(world, "migrate") == [private, public]
    assert list_steps(world.deploy(declare_shop(public, private))) == []

    world.roll_back_stack()
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert read_files(world, "web") == read_files(world, "migrate") == [b"key", b"one"] and len(world.runs()) == 2
    assert list_steps(world.deploy(declare_shop(b"one"))) == []


def test_service_that_is_not_declared_keeps_its_whole_archive() -> None:
    world = make_world()
    assert world.ship(declare_shop(TWO_PARTS, services="other")).result is ReleaseResult.SUCCEEDED
    assert read_files(world, "web") == read_files(world, "migrate") == [b"key", b"one"]
    assert list_steps(world.deploy(declare_shop(TWO_PARTS, services="other"))) == []
    world.ship(declare_shop(TWO_PARTS))
    assert read_files(world, "web") == read_files(world, "migrate") == [b"key", TWO_PARTS]


def test_old_versions_and_unused_sources_do_not_pile_up() -> None:
    world = make_world()
    for number in range(2 * RELEASES_KEPT_MAX + 5):
        world.ship(declare_shop(b"%d" % number, name="shop_renamed", services="web"), prune=True)
    world.pass_time(60)
    assert {file.name for file in world.store.files.all()} == {"shop_renamed"}
    assert len(world.store.files.get_versions(FileKind.CONFIG, "shop_renamed")) <= 2 * RELEASES_KEPT_MAX


def test_source_that_a_rollback_needs_is_kept() -> None:
    world = make_world()
    world.ship(declare(service("other", "other:1")), prune=True)
    world.pass_time(3600)
    assert world.roll_back_stack().problems == () and world.finish().result is ReleaseResult.SUCCEEDED
    assert read_files(world, "web") == [b"key", b"one"]


@pytest.mark.parametrize("kind", FileKind)
def test_archive_cannot_be_replaced_by_hand(kind: FileKind) -> None:
    world = make_world()
    with pytest.raises(SwarmError) as refusal:
        update_file(world.store, UpdateFile(kind, "shop_conf", b"text"), NodeId("a"), world.now)
    assert refusal.value.code is ErrorCode.PRECONDITION


def test_service_update_keeps_every_part() -> None:
    task = declare_shop(TWO_PARTS).services[0].task
    assert len(task.files) == 3 and apply_file_flags(task, {}) == task


def test_docker_client_keeps_every_part() -> None:
    spec = declare_shop(TWO_PARTS).services[1]
    assert round_trip(spec, Image="web:2").task.files == spec.task.files


@pytest.mark.parametrize(
    "damage", [lambda files: files[1:], lambda files: (evolve(files[0], part=0),)], ids=["missing part", "older client"]
)
def test_incomplete_references_are_refused(damage: Callable[[Any], Any]) -> None:
    declaration = declare_shop(TWO_PARTS, services="web")
    spec = declaration.services[0]
    broken = evolve(spec, task=evolve(spec.task, files=damage(spec.task.files)))
    assert StackWorld().deploy(evolve(declaration, services=(broken,))).problems


def test_older_nodes_and_managers_are_not_given_an_archive() -> None:
    declaration = declare_shop(b"one")
    assert compute_spec_version(declaration.services[0]) == Feature.SHIPPED_FILES
    assert compute_message_version(DeployStack(declaration)) == Feature.SHIPPED_FILES
