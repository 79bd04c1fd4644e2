"""Tests that restoring one volume in place sets back only the volumes that depend on it."""

from __future__ import annotations

import pytest

from swarm.model.specs import ContainerSpec, Mount, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import NodeState
from swarm.plan.access.backups import require_own_operation
from swarm.plan.backups.restores import list_destinations
from tests.plan.backups.test_restores import DEPLOYER, RestoreWorld

DATA, DUMPS = "shop_data", "shop_dumps"


def make_world(*, is_read_only=True):
    world = RestoreWorld(DATA)
    mounts = Mount("/data", DATA, read_only=is_read_only), Mount("/dumps", DUMPS)
    world.create(ServiceSpec("shop_dump", TaskSpec(ContainerSpec("1", mounts=mounts)), Replicated(1)))
    world.pass_time(10)
    world.add_backup("22222222", world.now, DATA, DUMPS)
    return world


def list_replaced(world, name, **options):
    world.request(name, **options)
    (operation,) = world.store.backups.list_operations()
    require_own_operation(world.store, DEPLOYER, operation.id)
    return list_destinations(operation)


@pytest.mark.parametrize(
    ("name", "is_read_only", "replaced"),
    [(DUMPS, True, [DUMPS]), (DATA, True, [DATA, DUMPS]), (DUMPS, False, [DATA, DUMPS])],
)
def test_volume_that_is_only_read_is_not_set_back(name, is_read_only, replaced):
    assert list_replaced(make_world(is_read_only=is_read_only), name) == replaced


def test_database_is_not_set_back_after_the_reader_was_removed():
    world = make_world()
    world.remove("shop_dump")
    world.pass_time(10)
    assert list_replaced(world, DUMPS) == [DUMPS]


@pytest.mark.parametrize("case", ["node is lost", "nobody writes it"])
def test_volume_without_newer_data_is_restored_too(case):
    world = make_world()
    world.set_node("w1", state=NodeState.DOWN) if case == "node is lost" else world.remove("db")
    world.pass_time(10)
    assert list_replaced(world, DUMPS) == [DATA, DUMPS]


def test_restore_under_a_new_name_has_all_volumes():
    assert list_replaced(make_world(), DUMPS, new_name="shop_copy") == [f"shop_copy-{DATA}", "shop_copy"]
