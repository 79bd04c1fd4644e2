"""Tests how the store takes nodes' data mounts, and who may list, export and delete an anonymous volume."""

from __future__ import annotations

from math import nan

import pytest
from attrs import evolve

from swarm.actors.control.user_permissions import authorize_message
from swarm.actors.control.user_replies import filter_reply
from swarm.model.changes import Create, Update
from swarm.model.codec.changes import ENTRY_BYTES_MAX, encode_transactions
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId, Slot
from swarm.model.states import NodeState
from swarm.model.users import User, UserRole
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.requests.anonymous_volumes import find_prunable_volume, list_anonymous_volumes
from swarm.plan.requests.volume_archives import authorize_archive, locate_archive_volume
from swarm.plan.volumes.inventory import RECORD_TEXT_BYTES_MAX, apply_mount_report
from swarm.wire.messages.data_mounts import ListAnonymousVolumes, PruneAnonymousVolume
from tests.plan.members import RAFT_MEMBER
from tests.plan.world import World, make_running_world

A = NodeId("a")
SHOP = DataMount(A, DataMountKind.IMAGE, "a" * 64, "shop_db", Slot(1), "/data", stack="shop")
BANK = evolve(SHOP, source="b" * 64, service_name="bank_db", stack="bank")


def make_world(*mounts: DataMount) -> World:
    world = make_running_world(1, "a")
    for mount in mounts:
        world.commit(Create(mount))
    return world


def test_large_report_is_stored_in_transactions_that_fit_in_an_entry() -> None:
    world, is_complete = make_world(BANK), False
    mounts = [evolve(SHOP, slot=Slot(slot), target=f"{slot}".ljust(RECORD_TEXT_BYTES_MAX - 100)) for slot in range(600)]
    while not is_complete:
        changes, is_complete = apply_mount_report(world.store, A, mounts)
        assert len(encode_transactions([changes])) < ENTRY_BYTES_MAX
        world.commit(*changes)
    assert [mount.id for mount in world.store.data_mounts.list_for_node(A)] == sorted(mount.id for mount in mounts)
    assert apply_mount_report(world.store, A, mounts) == ((), True)


def test_records_of_other_nodes_and_unusable_records_are_not_stored() -> None:
    mounts = [
        evolve(SHOP, node_id=NodeId("b")),
        evolve(SHOP, target="/" * 5000),
        evolve(SHOP, released_at=Instant(nan)),
    ]
    assert apply_mount_report(make_world().store, A, mounts) == ((), True)


def test_report_is_refused_while_a_manager_is_older() -> None:
    world = make_world()
    world.add_node("old", version=Feature.DATA_SAFETY - 1)
    node = world.store.node(NodeId("old"))
    assert node is not None
    world.commit(Update(evolve(node, manager=RAFT_MEMBER)))
    with pytest.raises(SwarmError):
        apply_mount_report(world.store, A, [SHOP])


@pytest.mark.parametrize("foreign", [BANK, evolve(BANK, service_name="shop_db")])
def test_deployer_reaches_only_the_volumes_of_their_stacks(foreign: DataMount) -> None:
    view, user = make_world(SHOP, foreign).store, User("dana", UserRole.DEPLOYER, ("shop",))
    assert [it.name for it in filter_reply(user, ListAnonymousVolumes(), list_anonymous_volumes(view))] == [SHOP.source]
    authorize_message(view, user, PruneAnonymousVolume(SHOP.short_source))
    authorize_archive(view, user, SHOP.short_source, ArchiveAction.EXPORT)
    with pytest.raises(SwarmError) as pruning:
        authorize_message(view, user, PruneAnonymousVolume(foreign.short_source))
    with pytest.raises(SwarmError) as exporting:
        authorize_archive(view, user, foreign.short_source, ArchiveAction.EXPORT)
    assert pruning.value.code is exporting.value.code is ErrorCode.DENIED


def test_anonymous_volume_is_exported_but_never_written() -> None:
    view, name = make_world(SHOP).store, SHOP.short_source
    assert locate_archive_volume(view, name, VolumeArchiveSpec(ArchiveAction.EXPORT)) == (SHOP.source, A, None)
    for action in (ArchiveAction.IMPORT, ArchiveAction.COPY_IN):
        with pytest.raises(SwarmError, match="only be exported"):
            locate_archive_volume(view, name, VolumeArchiveSpec(action))


def test_prune_needs_a_unique_name_of_an_unused_volume_on_a_reachable_node() -> None:
    world = make_world(SHOP, evolve(SHOP, source="a" * 63 + "0"))
    world.commit(Create(evolve(BANK, is_in_use=True, service_id=world.service().id)))
    assert find_prunable_volume(world.store, SHOP.source).id == SHOP.id
    for name, reason in (("b", "there is no"), (SHOP.short_source, "several"), (BANK.source, "in use")):
        with pytest.raises(SwarmError, match=reason):
            find_prunable_volume(world.store, name)
    world.set_node("a", state=NodeState.DOWN)
    with pytest.raises(SwarmError, match="is down"):
        find_prunable_volume(world.store, SHOP.source)
