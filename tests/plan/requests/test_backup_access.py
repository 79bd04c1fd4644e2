"""Tests that backups, restores and imports give a deployer no access to another stack."""

from __future__ import annotations

import pytest

from swarm.actors.control.user_permissions import authorize_message
from swarm.model.backups.repositories import BackupRepository
from swarm.model.changes import Create
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import Global
from swarm.model.stacks import Stack
from swarm.model.states import FileKind
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.plan.requests.secrets import create_file
from swarm.plan.requests.volume_archives import choose_archive_node
from swarm.plan.stacks.history import delete_stack
from swarm.wire.messages.backups import BackUpVolume
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.secrets import CreateFile
from swarm.wire.messages.volume_restores import RestoreVolume
from tests.plan.backups.test_restores import RestoreWorld
from tests.plan.requests.deployers import ADMIN, ANNA
from tests.plan.requests.test_ownership import ShopCluster
from tests.plan.requests.world import NOW
from tests.plan.volumes.world import database


def assert_denied(reason, function, *arguments, **options):
    with pytest.raises(SwarmError, match=reason) as refusal:
        function(*arguments, **options)
    assert refusal.value.code is ErrorCode.DENIED


@pytest.mark.parametrize("case", ["stack is removed", "own secret has the volume's name"])
def test_backups_of_a_removed_volume_still_belong_to_its_stack(case):
    cluster, name = ShopCluster(), "shop_prod_data"
    cluster.apply((Create(Stack("shop_prod", created_by=ADMIN)),))
    cluster.apply((Create(BackupRepository("offsite", "volumes/shop_prod_data-0", (name,))),))
    if case == "stack is removed":
        cluster.apply(delete_stack(cluster.store, "shop_prod"))
    else:
        cluster.apply(create_file(cluster.store, CreateFile(FileKind.SECRET, name, b"1", {STACK_LABEL: "shop"}), NOW))
    request = RestoreVolume(name, new_name="shop_copy")
    assert_denied(name, authorize_message, cluster.store, cluster.get_user(), request)


def start_shop(*specs):
    """Return a world in which `shop_db` runs with the volume `shop_data`, which has a backup, and so do `specs`."""
    world = RestoreWorld()
    for spec in (database("shop_db", "shop_data"), *specs):
        world.create(spec)
        world.pass_time(10)
    world.add_backup("11111111", world.now, "shop_data")
    return world


def test_deployer_cannot_pause_a_global_service_of_another_stack():
    world = start_shop(database("dump", "shop_data", mode=Global()))
    assert_denied("service dump of another", authorize_message, world.store, ANNA, BackUpVolume("shop_data"))
    assert_denied("service dump of another", world.request, "shop_data", ANNA)
    world.request("shop_data", ANNA, new_name="shop_copy")


def test_swap_that_would_wait_for_a_global_service_forever_is_refused():
    world = start_shop(database("dump", "shop_data", mode=Global()))
    with pytest.raises(SwarmError, match="service dump uses it"):
        world.request("shop_data")
    with pytest.raises(SwarmError, match="service dump uses it"):
        choose_archive_node(world.store, "shop_data", VolumeArchiveSpec(ArchiveAction.IMPORT, is_confirmed=True))


def test_deployer_cannot_move_a_volume_with_an_import():
    world = start_shop()
    (primary,) = world.homes("shop_data")
    other = next(node for node in ("w1", "w2") if node != primary)

    def authorize(name, node):
        authorize_message(world.store, ANNA, RunExec(name, VolumeArchiveSpec(ArchiveAction.IMPORT, node=node), ""))

    authorize("shop_data", primary)
    authorize("shop_new", other)
    assert_denied("only admins move volumes", authorize, "shop_data", other)
