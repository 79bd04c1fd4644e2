"""Tests that secrets, configs and shipped files count toward a deployer's memory quota."""

from __future__ import annotations

from random import Random

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.compose.shipping import Shipment, ship_source
from swarm.model.changes import Transaction
from swarm.model.errors import SwarmError
from swarm.model.ids import NodeId, TaskId
from swarm.model.one_off import OneOff
from swarm.model.shipped_files import Entry, EntryKind, estimate_unpacked_bytes, join_parts, map_declared_sizes
from swarm.model.specs import FileReference, ResourceRequirements, Resources
from swarm.model.stacks import FailurePolicy, ReleaseResult, StackDeclaration, StackFile
from swarm.model.states import FileKind
from swarm.model.users import Quota, User, UserRole
from swarm.plan.quotas import compute_user_usage
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.one_off import create_one_off_task
from swarm.plan.requests.secrets import create_file, remove_files, update_file
from swarm.plan.requests.services import rollback_service
from swarm.ports.storage.local_sources import LocalSource, SourceKind
from swarm.ports.storage.task_files import TaskFilesFailed, unpack_trees
from swarm.wire.messages.secrets import CreateFile, UpdateFile
from tests.plan.stacks.test_validation import list_problems
from tests.plan.stacks.world import LABELS, PASSWORD, StackWorld, declare, secret, service

MIB = 1 << 20
ANNA, AUTHOR = User("anna", UserRole.DEPLOYER, ("shop",)), NodeId("@anna")
LIMITS = ResourceRequirements(Resources(0, 10 * MIB))


def set_quota(world: StackWorld, memory_mib: int) -> StackWorld:
    world.set_users(evolve(ANNA, quota=Quota(memory_bytes=memory_mib * MIB)))
    return world


def ship(*contents: bytes) -> Shipment:
    files = [Entry(b"%d" % index, EntryKind.FILE, 0o644, data) for index, data in enumerate(contents)]
    source = LocalSource(SourceKind.DIRECTORY, "", (Entry(b"", EntryKind.DIRECTORY, 0o755), *files))
    return ship_source(source, "shop", "shop_site")


def declare_site(size_mib: int, replicas: int = 2, image: str = "web:1") -> StackDeclaration:
    """Declare replicas with a limit of 10 MiB, and with a directory that compresses to almost nothing."""
    shipment = ship(bytes(size_mib * MIB))
    web = service("web", image, replicas=replicas, files=shipment.mount_at("/site"), task={"resources": LIMITS})
    return declare(web, files=shipment.files)


def commit(world: StackWorld, transaction: Transaction) -> None:
    world.commit(*authorize_changes(world.store, transaction, AUTHOR))


def get_usage_mib(world: StackWorld) -> int:
    return compute_user_usage(world.store, ANNA).memory_bytes // MIB


def test_shipped_files_count_unpacked_for_each_task() -> None:
    world = set_quota(StackWorld(), 32)
    assert world.ship(declare_site(5), author=AUTHOR).result is ReleaseResult.SUCCEEDED
    assert get_usage_mib(world) == 30
    (problem,) = list_problems(world, declare_site(7), author=AUTHOR)
    assert "including 14" in problem and "the quota is 32 MiB" in problem
    set_quota(world, 42)
    assert list_problems(world, declare_site(5, replicas=3), author=AUTHOR)
    with pytest.raises(SwarmError, match="shipped files, but the quota is 42 MiB"):
        create_one_off_task(world.store, TaskId("once"), "shop_web", "", OneOff(AUTHOR), world.now)


@pytest.mark.parametrize(("size_mib", "usage_mib"), [(0, 20), (2, 148)])
def test_large_archive_of_undeclared_size_counts_as_the_largest(size_mib: int, usage_mib: int) -> None:
    world, declaration = StackWorld(), declare_site(size_mib)
    world.ship(evolve(declaration, files=tuple(evolve(it, unpacked_bytes=0) for it in declaration.files)))
    assert get_usage_mib(world) == usage_mib


def test_refusal_of_an_undeclared_size_says_to_upgrade_the_command() -> None:
    world, declared = set_quota(StackWorld(), 32), declare_site(2)
    undeclared = evolve(declared, files=tuple(evolve(it, unpacked_bytes=0) for it in declared.files))
    (problem,) = world.deploy(undeclared, author=AUTHOR).problems
    assert "upgrade" in problem.hint
    (problem,) = world.deploy(declare_site(7), author=AUTHOR).problems
    assert "upgrade" not in problem.hint
    assert world.ship(declared, author=AUTHOR).result is ReleaseResult.SUCCEEDED


def test_refusal_of_a_stored_archive_of_undeclared_size_says_to_change_it() -> None:
    world, declared = set_quota(StackWorld(), 160), declare_site(2)
    world.ship(evolve(declared, files=tuple(evolve(it, unpacked_bytes=0) for it in declared.files)), author=AUTHOR)
    (problem,) = world.deploy(declare_site(2, replicas=3), author=AUTHOR).problems
    assert "a change to them" in problem.hint
    assert world.ship(declare_site(3, replicas=3), author=AUTHOR).result is ReleaseResult.SUCCEEDED


def test_archive_that_an_older_leader_stored_can_be_replaced_and_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    world, declaration = set_quota(StackWorld(), 32), declare_site(2)
    with monkeypatch.context() as older_leader:
        older_leader.setattr("swarm.plan.requests.secrets.estimate_unpacked_bytes", lambda data: 0)
        world.ship(evolve(declaration, files=tuple(evolve(it, unpacked_bytes=0) for it in declaration.files)))
    assert get_usage_mib(world) == 20
    assert world.ship(declare_site(3), author=AUTHOR).result is ReleaseResult.SUCCEEDED
    assert world.roll_back_stack(author=AUTHOR).problems == ()
    assert world.finish().result is ReleaseResult.SUCCEEDED and get_usage_mib(world) == 20
    (web,) = declare_site(2, replicas=1).services
    extended = evolve(declaration, services=(web, evolve(web, name="shop_new")))
    assert world.ship(extended, author=AUTHOR).result is ReleaseResult.SUCCEEDED


@given(st.lists(st.binary(max_size=9000), max_size=5))
def test_node_accepts_exactly_the_declared_size(contents: list[bytes]) -> None:
    shipment = ship(*contents)
    (use,), (file,) = shipment.mount_at("/site"), shipment.files
    assert estimate_unpacked_bytes(file.data) == file.unpacked_bytes
    parts = {use: file.data}
    assert unpack_trees(join_parts(parts), map_declared_sizes(parts, {use: file.unpacked_bytes}))
    with pytest.raises(TaskFilesFailed, match="larger than its deploy has declared"):
        unpack_trees(join_parts(parts), map_declared_sizes(parts, {use: file.unpacked_bytes - 1}))


def test_size_is_current_although_the_first_part_has_not_changed() -> None:
    world, noise = StackWorld(), Random(1).randbytes(2 * MIB)
    for size_mib in (1, 8):
        shipment = ship(noise, bytes(size_mib * MIB))
        world.ship(declare(service("web", "web:1", files=shipment.mount_at("/site")), files=shipment.files))
    stored = {use: world.store.files.resolve_reference(use) for use in world.service("shop_web").spec.task.files}
    files = {use: file for use, file in stored.items() if file}
    assert {file.number for file in files.values()} == {1, 2} and get_usage_mib(world) >= 12
    parts, sizes = {use: it.data for use, it in files.items()}, {use: it.unpacked_bytes for use, it in files.items()}
    assert unpack_trees(join_parts(parts), map_declared_sizes(parts, sizes))


@pytest.mark.parametrize("kind", FileKind)
def test_stored_versions_are_bounded(kind: FileKind) -> None:
    world, data = set_quota(StackWorld(), 1), bytes(400_000)
    world.commit(*create_file(world.store, CreateFile(kind, "blog_other", data), world.now))
    for name in ("shop_a", "shop_b"):
        commit(world, create_file(world.store, CreateFile(kind, name, data), world.now))
    with pytest.raises(SwarmError, match=f"with {kind.value} shop_c.* the quota is 1 MiB"):
        commit(world, create_file(world.store, CreateFile(kind, "shop_c", data), world.now))
    assert list_problems(world, declare(files=(StackFile(kind, "shop_c", data, LABELS),)), author=AUTHOR)
    for digit in (b"2", b"3"):
        commit(world, update_file(world.store, UpdateFile(kind, "shop_a", data + digit), AUTHOR, world.now))
    for update in (UpdateFile(kind, "shop_a", data), UpdateFile(kind, "shop_a", None, {"only": "a label"})):
        with pytest.raises(SwarmError, match=r"for earlier versions.* the quota is 1 MiB") as refusal:
            commit(world, update_file(world.store, update, AUTHOR, world.now))
        assert refusal.value.details["hint"].startswith("remove unused secrets or configs")
    commit(world, remove_files(set_quota(world, 0).store, kind, ["shop_a"]))


def test_config_that_grows_counts_for_all_its_services_together() -> None:
    world, config = set_quota(StackWorld(), 43), StackFile(FileKind.CONFIG, "shop_conf", b"1", LABELS)
    uses = (FileReference(config.kind, config.name),)
    specs = [service(name, "web:1", replicas=2, files=uses, task={"resources": LIMITS}) for name in "ab"]
    world.ship(declare(*specs, files=(config,)), author=AUTHOR)
    with pytest.raises(SwarmError, match="the quota is 43 MiB"):
        commit(world, update_file(world.store, UpdateFile(config.kind, config.name, bytes(900_000)), AUTHOR, world.now))


def test_small_files_fit_beside_limits_that_fill_the_quota() -> None:
    world = set_quota(StackWorld(), 20)
    assert world.ship(declare_site(0), author=AUTHOR).result is ReleaseResult.SUCCEEDED
    set_quota(world, 10)
    commit(world, create_file(world.store, CreateFile(FileKind.SECRET, "shop_password", b"rotated"), world.now))


def test_user_over_the_quota_can_roll_back_scale_down_and_remove() -> None:
    world = StackWorld()
    for size_mib in (9, 3):
        world.ship(declare_site(size_mib))
    running = set_quota(world, 21).running_ids()
    world.pass_time(60)
    assert world.running_ids() == running and list_problems(world, declare_site(4), author=AUTHOR)
    authorize_changes(world.store, rollback_service(world.store, "shop_web", None, AUTHOR, world.now)[1], AUTHOR)
    assert world.roll_back_stack(author=AUTHOR).problems == ()
    assert world.finish().result is ReleaseResult.SUCCEEDED and get_usage_mib(world) == 38
    for declaration in (declare_site(9, image="web:2"), declare_site(9, replicas=1), declare()):
        assert set_quota(world, 5).ship(declaration, author=AUTHOR, prune=True).result is ReleaseResult.SUCCEEDED


def test_rollback_does_not_take_a_user_over_the_quota() -> None:
    world = set_quota(StackWorld(), 32)
    world.ship(declare_site(5), author=AUTHOR)
    world.ship(declare_site(1), author=AUTHOR)
    set_quota(world, 25)
    assert world.roll_back_stack(author=AUTHOR).problems


def test_automatic_rollback_is_not_refused() -> None:
    world = set_quota(StackWorld(), 40)
    world.ship(declare_site(5), author=AUTHOR)
    smaller = declare_site(1)
    broken = service("worker", "broken", "web", task={"resources": ResourceRequirements(Resources(0, 6 * MIB))})
    world.broken.add("broken")
    declaration = evolve(smaller, services=(*smaller.services, broken))
    assert world.deploy(declaration, FailurePolicy.ROLLBACK, author=AUTHOR).problems == ()
    world.pass_time(600, until=lambda: get_usage_mib(world) == 28)
    assert set_quota(world, 29).finish().result is ReleaseResult.ROLLED_BACK and get_usage_mib(world) >= 30


def declare_noise(seed: int, size_bytes: int = 900_000) -> StackDeclaration:
    """Declare one replica with a limit of 10 MiB, and with a directory that does not compress."""
    shipment = ship(Random(seed).randbytes(size_bytes))
    web = service("web", "web:1", files=shipment.mount_at("/site"), task={"resources": LIMITS})
    return declare(web, files=shipment.files)


def test_history_does_not_use_up_the_room_for_the_next_deploy() -> None:
    world = set_quota(StackWorld(), 14)
    for seed in range(14):
        release = world.ship(declare_noise(seed, 800_000 + 5_000 * seed), author=AUTHOR)
        assert release.result is ReleaseResult.SUCCEEDED


def test_user_over_the_quota_can_ship_less() -> None:
    world = StackWorld()
    world.ship(declare_noise(1))
    assert set_quota(world, 10).ship(declare_noise(2, 800_000), author=AUTHOR).result is ReleaseResult.SUCCEEDED
    assert list_problems(world, declare_noise(3), author=AUTHOR)


@pytest.mark.parametrize("quota_mib", [0, 20])
def test_user_over_the_quota_can_replace_a_leaked_password(quota_mib: int) -> None:
    world, site = StackWorld(), declare_site(5)
    db = service("db", "db:1", files=(PASSWORD,), task={"resources": LIMITS})
    world.ship(evolve(site, services=(*site.services, db), files=(*site.files, secret(b"leaked"))))
    set_quota(world, quota_mib)
    rotation = UpdateFile(FileKind.SECRET, PASSWORD.name, b"new, and much longer")
    commit(world, update_file(world.store, rotation, AUTHOR, world.now))
    assert world.password_of("db") == rotation.data
    with pytest.raises(SwarmError, match="the quota is"):
        commit(world, update_file(world.store, evolve(rotation, data=bytes(100_000)), AUTHOR, world.now))
