"""Tests that a service which is created again gets the volume that an import made of its anonymous volume."""

import pytest
from attrs import evolve

from swarm.model.backups.targets import TargetConnection
from swarm.model.changes import Create, Update
from swarm.model.ids import Instant, NodeId, Slot
from swarm.model.imported_settings import add_imported_volumes, build_imported_mount, name_imported_volume
from swarm.model.specs import ContainerSpec, Mount, TaskSpec
from swarm.model.users import User, UserRole
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.local import ImportedMount, Volume, VolumePrimary
from swarm.plan.backups.lost_cluster import RecoveryOptions, mark_volumes_lost
from swarm.plan.requests.services import remove_service
from swarm.plan.requests.volumes import remove_volumes
from swarm.plan.stacks import history
from swarm.plan.volumes.imported import find_former_mounts
from swarm.plan.volumes.planner import VolumesPlanner
from tests.plan.stacks.world import StackWorld, declare, job, service

TARGET = "/var/lib/my_data"
VOLUME = name_imported_volume("shop", "db", TARGET)
MOUNT = build_imported_mount("shop", VOLUME, TARGET, is_read_only=False)
DB, WEB = service("db", "db:1"), service("web", "web:1")
RECORD = DataMount(NodeId("a"), DataMountKind.NAMED, VOLUME, "shop_db", Slot(1), TARGET, stack="shop")


def with_mount(mount):
    return evolve(DB, task=TaskSpec(ContainerSpec("db:1", mounts=(mount,))))


def remove_stack(world):
    for stored in world.store.stacks.list_services("shop"):
        world.commit(*remove_service(world.store, stored.id)[1])
    world.commit(*history.delete_stack(world.store, "shop"))
    world.pass_time(60)


def deploy_db(world, spec=DB, **options):
    assert world.deploy(declare(spec, WEB), **options).problems == ()
    world.pass_time(60)
    return world.service("shop_db").spec.task.runtime.mounts


def drop_recorded_mounts(world):
    world.commit(Update(evolve(world.store.volumes.get_by_name(VOLUME), imported_mounts=())))


@pytest.fixture
def world():
    world = StackWorld(VolumesPlanner())
    assert world.ship(declare(add_imported_volumes(DB, [MOUNT]), WEB)).error == ""
    return world


def test_name_is_the_one_that_earlier_releases_gave():
    assert VOLUME == "shop_db_var_lib_my_data-b934f26d"


@pytest.mark.parametrize("author", ["a", "@anna"])
@pytest.mark.parametrize("spec", [DB, with_mount(Mount(f"{TARGET}/"))], ids=["image", "file"])
def test_volume_comes_back_after_the_stack_was_removed(world, spec, author):
    world.set_users(User("anna", UserRole.DEPLOYER, ("shop",)))
    remove_stack(world)
    plan = world.deploy(declare(spec, WEB), plan_only=True, author=author)
    assert VOLUME in plan.steps[0].text and not plan.warnings
    assert deploy_db(world, spec, author=author) == (MOUNT,)
    assert world.deploy(declare(spec, WEB), author=author).steps == ()


def test_volume_comes_back_after_the_service_was_removed_or_pruned(world):
    world.commit(*remove_service(world.store, world.service("shop_db").id)[1])
    assert deploy_db(world) == (MOUNT,)
    world.ship(declare(WEB), prune=True)
    assert deploy_db(world) == (MOUNT,)


def test_service_that_becomes_a_job_keeps_the_volume():
    world = StackWorld()
    world.ship(declare(add_imported_volumes(service("migrate", "m:1"), [MOUNT])))
    world.ship(declare(job("migrate", "m:1"), service("web", "web:1", "migrate")))
    assert world.service("shop_migrate").spec.task.runtime.mounts == (MOUNT,)


def test_mount_survives_a_recovery_of_a_cluster_without_the_stack(world):
    remove_stack(world)
    world.commit(*mark_volumes_lost(world.store, RecoveryOptions("off", TargetConnection("/bucket")), world.now))
    assert find_former_mounts(world.store, "shop", [DB]) == {"shop_db": (MOUNT,)}


def test_data_mounts_tell_the_mount_points_of_a_stack_that_an_earlier_release_removed(world):
    remove_stack(world)
    drop_recorded_mounts(world)
    world.commit(Create(RECORD), Create(evolve(RECORD, service_name="shop_web", is_read_only=True)))
    world.commit(Create(evolve(RECORD, source="shop_named", target="/named")))
    assert deploy_db(world) == (MOUNT,)
    assert world.service("shop_web").spec.task.runtime.mounts == (evolve(MOUNT, read_only=True),)


def test_file_tells_the_mount_point_of_a_volume_from_another_cluster(world):
    remove_stack(world)
    drop_recorded_mounts(world)
    assert deploy_db(world, with_mount(Mount(TARGET))) == (MOUNT,)


def test_mount_in_the_file_wins(world):
    remove_stack(world)
    assert deploy_db(world, with_mount(Mount(TARGET, "shop_data"))) == (Mount(TARGET, "shop_data"),)


def test_removed_volume_does_not_come_back(world):
    remove_stack(world)
    world.commit(*remove_volumes(world.store, [VOLUME], now=world.now)[1])
    assert deploy_db(world) == ()


def test_volume_does_not_hide_the_data_that_the_service_has_used_since(world):
    remove_stack(world)
    newer = evolve(RECORD, kind=DataMountKind.IMAGE, source="f" * 64, last_used_at=Instant(100))
    world.commit(Create(RECORD), Create(newer))
    assert deploy_db(world) == ()


def test_service_of_the_same_name_in_another_stack_gets_nothing(world):
    remove_stack(world)
    world.commit(Create(RECORD))
    assert find_former_mounts(world.store, "blog", [DB]) == {}


def test_recorded_mount_gives_a_deployer_no_access_to_another_volume():
    world = StackWorld(VolumesPlanner())
    world.set_users(User("anna", UserRole.DEPLOYER, ("shop",)))
    world.commit(Create(Volume("blog_data", imported_mounts=(ImportedMount("shop", "shop_db", TARGET),))))
    (problem,) = world.deploy(declare(DB), author="@anna").problems
    assert "blog_data" in problem.text


def restore_into_new_cluster(name):
    world = StackWorld(VolumesPlanner())
    world.commit(Create(Volume(name, (VolumePrimary(NodeId("a"), "a"),))))
    return world


@pytest.mark.parametrize("target", [TARGET, "/home/app/.local", "/opt/" + "long/" * 12 + "data"])
def test_service_does_not_start_beside_a_restored_volume_whose_mount_point_is_unknown(target):
    world = restore_into_new_cluster(name := name_imported_volume("shop", "db", target))
    for spec in (DB, with_mount(Mount("/elsewhere"))):
        (problem,) = world.deploy(declare(spec, WEB), plan_only=True).problems
        assert name in problem.text and "shop_db would start" in problem.text
    assert not world.deploy(declare(DB, WEB), plan_only=True, allows_any_data=True).problems
    assert not world.deploy(declare(with_mount(Mount(target, name))), plan_only=True).problems
    assert [mount.source for mount in deploy_db(world, with_mount(Mount(target)))] == [name]


def test_restored_volume_counts_for_the_service_with_the_longest_matching_name():
    world = restore_into_new_cluster(name_imported_volume("shop", "db_old", TARGET))
    (problem,) = world.deploy(declare(DB, service("db_old", "db:1")), plan_only=True).problems
    assert "shop_db_old would start" in problem.text


@pytest.mark.parametrize("name", ["shop_db_data", "shop_db_data-20270101", name_imported_volume("blog", "db", TARGET)])
def test_other_unused_volume_is_no_obstacle(name):
    assert deploy_db(restore_into_new_cluster(name)) == ()


def test_restored_volume_is_no_obstacle_to_a_service_that_has_used_other_data_here():
    world = restore_into_new_cluster(VOLUME)
    world.commit(Create(evolve(RECORD, kind=DataMountKind.IMAGE, source="f" * 64)))
    assert deploy_db(world) == ()
