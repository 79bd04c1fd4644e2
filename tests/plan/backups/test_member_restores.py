"""Tests that the members of a service get their data replaced together, or not at all."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.backups.job_lists import build_jobs_by_node
from swarm.actors.control.user_permissions import authorize_message
from swarm.commands.backups.restore import describe_swap
from swarm.model.backups.operations import OperationPhase
from swarm.model.backups.recovery import RecoveryState
from swarm.model.changes import Create
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.states import Availability, Role
from swarm.model.users import User, UserRole
from swarm.model.versions import compute_transaction_version
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.markers import VolumeMarker
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.plan.backups.restores import advance_restore, list_unfinished_restores
from swarm.plan.rehearsals import separate_volumes
from swarm.plan.requests.volume_archives import choose_archive_node
from swarm.plan.requests.volume_directories import preview_promotion, promote_directory
from swarm.plan.requests.volume_restores import build_restore_view, cancel_restores, confirm_restore
from swarm.plan.restore import restore_cluster_state
from swarm.plan.volumes.directories import format_directory_id
from swarm.plan.volumes.pruning import find_obsolete_directories
from swarm.plan.volumes.replacements import find_data_before_restore
from swarm.plan.volumes.restore import mark_restored_volumes_unverified
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.backups.member_world import NAMES, MemberWorld, make_members
from tests.plan.backups.world import TARGET, BackupWorld
from tests.plan.volumes.marker_world import OPAQUE, UNMARKED
from tests.plan.volumes.world import database

IMPORT = VolumeArchiveSpec(ArchiveAction.IMPORT, is_confirmed=True)
DONE = OperationPhase.DONE


def make_world(*arguments, **options):
    """Return a world with one backup, and the generation that each slot runs on."""
    world = MemberWorld(*arguments, **options)
    world.back_up()
    return world, world.map_generations()


def assert_replaced(world, old, nodes):
    """Assert that the slots run on these nodes, none on its old data, and that all old data is still on some disk."""
    assert {task.slot: task.node_id for task in world.running("db")} == nodes
    assert not list_returned_slots(world, old)
    assert {*old.values()} <= {it.marker.generation for disk in world.disks.values() for it in disk.values()}
    assert not any(find_obsolete_directories(volume) for volume in world.store.volumes.all())


def undo(world, name="data-1"):
    volume = world.volume(name)
    id = format_directory_id(world.store, find_data_before_restore(volume))
    preview = preview_promotion(world.store, volume, id)
    request = PromoteDirectory(name, id, companions=preview.promoted)
    world.apply(promote_directory(world.store, volume, request, world.ids))
    world.pass_time(60)
    return preview


def list_returned_slots(world, old):
    """Return the slots that run on the data of their generation in `old`."""
    return sorted(
        slot for slot, it in world.map_generations().items() if world.get_content(it.token) == old[slot].token
    )


def test_restore_fills_slot_1_and_empties_the_others_in_one_transaction():
    world, old = make_world(make_members("data", "wal"))
    tasks, id = world.running("db"), world.request("wal-3")
    world.download(id)
    assert world.running("db") == tasks
    text = "\n".join(describe_swap(build_restore_view(world.store, world.operation(id)).preview))
    assert "ALL members stop" in text and "data-2 on w2" in text and "wal-3 on w3" in text
    world.apply(confirm_restore(world.store, "wal-3", id, None))
    swap = advance_restore(world.store, world.operation(id), world.now, world.ids)
    assert compute_transaction_version(swap) == Feature.MEMBERS
    world.commit(*swap)
    assert not world.live("db")
    sources = {it.name: it.homes[0].promotion.source for it in world.store.volumes.all()}
    assert sources == {name: "staged" if name.endswith("1") else "empty" for name in sources} and len(sources) == 6
    world.new_leader()
    world.pass_time(60)
    assert world.operation(id).phase is DONE
    assert_replaced(world, old, {1: "w1", 2: "w2", 3: "w3"})


def test_no_member_starts_while_another_still_runs_on_the_old_data():
    world, old = make_world()
    world.silent.add("w3")
    assert world.restore_now().phase is OperationPhase.SWAPPING
    assert world.where() == [] and any("old task on w3" in reason for reason in world.waits.values())
    world.lose("w3", is_fenced=False)
    assert world.where() == [] and any("swarm node fence w3" in reason for reason in world.waits.values())
    world.lose("w3")
    assert world.where() == ["w1", "w2"]
    world.revive("w3")
    assert_replaced(world, old, {1: "w1", 2: "w2", 3: "w3"})


def test_member_that_was_down_must_be_fenced_and_sets_its_data_aside_when_it_returns():
    world, old = make_world()
    world.lose("w3", is_fenced=False)
    with pytest.raises(SwarmError, match="swarm node fence w3"):
        world.request()
    world.lose("w3")
    assert world.restore_now().phase is DONE
    world.revive("w3")
    assert_replaced(world, old, {1: "w1", 2: "w2", 3: "w3"})


@pytest.mark.parametrize("is_drained", [False, True])
def test_slot_1_takes_the_node_of_another_member_if_its_own_is_unusable(is_drained):
    world, old = make_world()
    world.set_node("w1", availability=Availability.DRAIN) if is_drained else world.lose("w1")
    assert world.restore_now().phase is DONE
    assert sorted((it.slot, it.node_id) for it in world.running("db") if it.is_live) == [(1, "w2"), (3, "w3")]
    world.apply(mark_restored_volumes_unverified(world.store))  # not even an older state of the cluster brings it back
    world.set_node("w1", availability=Availability.ACTIVE)
    world.revive("w1")
    assert_replaced(world, old, {1: "w2", 2: "w1", 3: "w3"})
    assert undo(world, "data-3").emptied == ()
    assert list_returned_slots(world, old) == [1, 2, 3]


def test_members_whose_nodes_were_removed_start_empty_on_new_nodes():
    world, old = make_world()
    for node in ("w2", "w3"):
        world.lose(node)
        world.remove_node(node)
    assert world.restore_now().phase is DONE
    for node in ("w4", "w5"):
        world.add_node(node)
        world.disks[node] = world.disks["w2" if node == "w4" else "w3"]  # the former disks
        world.pass_time(60)
    assert_replaced(world, old, {1: "w1", 2: "w4", 3: "w5"})


def test_emptied_member_does_not_adopt_data_that_its_new_node_happens_to_have():
    world, _ = make_world()
    world.lose("w2")
    world.remove_node("w2")
    world.restore_now()
    world.add_node("w4")
    world.put("w4", VolumeMarker(UNMARKED), "data-2")
    world.pass_time(60)
    assert world.where() == ["w1", "w3", "w4"] and world.marker("w4", "data-2.lost-2026-12-26", "data-2")


def test_slot_that_scaling_has_removed_does_not_bring_old_data_back():
    world, _ = make_world(nodes="w1 w2 w3 w4")
    world.scale(4, "db")
    world.pass_time(60)
    old = world.map_generations()
    world.commit(Create(DataMount("w4", DataMountKind.NAMED, "data-4", "db", 4, "/data")))
    world.scale(3, "db")
    world.pass_time(60)
    assert world.restore_now().phase is DONE
    world.scale(4, "db")
    world.pass_time(60)
    assert_replaced(world, old, {1: "w1", 2: "w2", 3: "w3", 4: "w4"})


@pytest.mark.parametrize("was_member", [False, True])
def test_volume_of_another_service_is_no_member_although_its_name_fits(was_member):
    world, _ = make_world()
    if was_member:
        world.commit(Create(DataMount("w1", DataMountKind.NAMED, "data-17", "db", 17, "/data")))
    world.create(database("old", "data-17"))
    world.run()
    world.set_policy("data-17", "")
    homes = world.volume("data-17").homes
    assert [group.covered_names for group in list_backup_groups(world.store)] == [NAMES, ("data-17",)]
    assert world.restore_now().phase is DONE and world.volume("data-17").homes == homes


def test_stopped_members_are_restored_together():
    world, old = make_world()
    world.scale(0, "db")
    world.pass_time(60)
    assert world.restore_now().phase is DONE
    world.scale(3, "db")
    world.pass_time(60)
    assert_replaced(world, old, {1: "w1", 2: "w2", 3: "w3"})


def test_earlier_backup_of_another_slot_is_restored_into_slot_1():
    world = MemberWorld(make_members(members=None))
    own, other = world.back_up("data-1").snapshot, world.back_up("data-2").snapshot
    world.declare(make_members())
    world.pass_time(60)
    old = world.map_generations()
    assert world.operation(world.request("data-2")).snapshot == own
    world.apply(cancel_restores(world.store, "data-3", "", None, "alice", world.now)[1])
    id = world.request("data-3", snapshot=other, is_confirmed=True)
    (job,) = build_jobs_by_node(world.store)["w1"].jobs
    assert (job.volumes, job.destinations) == (("data-2",), ("data-1",))
    assert world.download(id).phase is DONE
    assert_replaced(world, old, {1: "w1", 2: "w2", 3: "w3"})


def test_restore_under_a_new_name_leaves_the_members_alone():
    world, old = make_world()
    assert world.download(world.request("data-2", new_name="copy")).phase is DONE
    assert world.homes("copy") and world.map_generations() == old
    with pytest.raises(SwarmError, match="belongs to a member"):
        world.request(new_name="data-3")


def test_restore_of_one_slot_fails_if_the_slots_have_become_members_since():
    world, old = make_world(make_members(members=None))
    id = world.request(is_confirmed=True)
    world.declare(make_members())
    assert world.download(id).error.endswith("no data was replaced")
    assert world.map_generations() == old


def test_restore_is_refused_if_a_member_could_keep_its_data():
    world, _ = make_world()
    world.put("w2", VolumeMarker(OPAQUE), "data-2")
    world.run()
    with pytest.raises(SwarmError, match="node w2 cannot set volume data-2 aside"):
        world.request()


def test_restore_is_refused_after_the_service_was_removed():
    world, _ = make_world()
    id = world.request(is_confirmed=True)
    world.remove("db")
    world.pass_time(60)
    assert "data-2, data-3 would keep their data" in world.download(id).error
    with pytest.raises(SwarmError, match="deploy the service first"):
        world.request()


def test_backup_of_a_single_volume_is_not_restored_in_place_after_the_service_was_removed():
    world, _ = make_world()
    world.remove("db")
    world.back_up("data-2")
    with pytest.raises(SwarmError, match="data-1, data-3 would keep their data"):
        world.request("data-2")
    assert world.restore_now("data-2", new_name="copy").phase is DONE


def test_import_is_refused_once_other_members_have_data():
    with pytest.raises(SwarmError, match="would take its data from data-1, data-3 again"):
        choose_archive_node(MemberWorld().store, "data-2", IMPORT)
    world = BackupWorld()
    world.create(make_members())
    assert choose_archive_node(world.store, "data-1", IMPORT) == ("w1", None)


def test_deployer_may_restore_and_undo_unless_another_stack_uses_a_member():
    world, dana = (
        MemberWorld(evolve(make_members("shop_data"), name="shop_db")),
        User("dana", UserRole.DEPLOYER, ("shop",)),
    )
    world.back_up("shop_data-2")
    assert world.restore_now("shop_data-2", user=dana).phase is DONE
    request = PromoteDirectory("shop_data-1", "w1:shop_data-1.lost-2026-12-26")
    authorize_message(world.store, dana, request)
    world.create(database("other_reader", "shop_data-3", read_only=True))
    for attempt in (lambda: world.request("shop_data-1", dana), lambda: authorize_message(world.store, dana, request)):
        with pytest.raises(SwarmError, match="other_reader of another stack"):
            attempt()


# --- undo ----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("is_down", [False, True])
def test_undo_brings_back_the_data_of_all_members(is_down):
    world, old = make_world()
    if is_down:
        world.lose("w3")
    world.restore_now()
    assert sorted(undo(world, "data-2").promoted) == ["data-1", "data-3"]
    world.revive("w3")
    assert list_returned_slots(world, old) == [1, 2, 3]


def test_undo_empties_a_member_without_its_old_data_but_needs_a_majority():
    world, old = make_world()
    world.restore_now()
    restored = world.map_generations()
    saved = world.disks["w2"].pop(("data-2", "data-2.lost-2026-12-26"))
    del world.disks["w3"]["data-3", "data-3.lost-2026-12-26"]
    world.run()
    with pytest.raises(SwarmError, match="only 1 of the 3 members"):
        undo(world)
    world.disks["w2"]["data-2", saved.location] = saved
    world.run()
    assert undo(world).emptied == ("data-3",)
    assert list_returned_slots(world, old) == [1, 2] and list_returned_slots(world, restored) == []
    assert world.where() == ["w1", "w2", "w3"]


def test_one_member_can_be_promoted_alone_once_the_key_is_removed():
    world, old = make_world()
    world.restore_now()
    del world.disks["w2"]["data-2", "data-2.lost-2026-12-26"], world.disks["w3"]["data-3", "data-3.lost-2026-12-26"]
    world.declare(make_members(members=None))
    world.run()
    undo(world)
    assert list_returned_slots(world, old) == [1]


def test_undo_needs_a_majority_of_all_members_while_the_last_one_stops():
    world, _ = make_world()
    world.restore_now()
    del world.disks["w2"]["data-2", "data-2.lost-2026-12-26"], world.disks["w3"]["data-3", "data-3.lost-2026-12-26"]
    world.silent.add("w1")
    world.scale(0, "db")
    world.run()
    with pytest.raises(SwarmError, match="only 1 of the 3 members"):
        undo(world)


def test_undo_is_refused_after_the_service_was_removed():
    world, old = make_world()
    world.restore_now()
    world.remove("db")
    world.pass_time(60)
    with pytest.raises(SwarmError, match="only this one would return"):
        undo(world)
    world.create(make_members())
    world.pass_time(60)
    undo(world)
    assert list_returned_slots(world, old) == [1, 2, 3]


# --- recovery ------------------------------------------------------------------------------------------------------
def recover(world, **options):
    manager, connection = Node(NodeId("manager"), role=Role.MANAGER), world.store.backups.get_target(TARGET).connection
    world.silent.add(manager.id)
    restore_cluster_state(world.store, manager, world.now, recovery=RecoveryOptions(TARGET, connection, **options))
    world.new_leader()
    world.add_node("n1")
    world.run()


def finish_syncs(world):
    while syncs := [it for it in world.list_running() if not it.node_id]:
        world.succeed(syncs[0].id)
        world.run()
    world.pass_time(60)


def list_states(world):
    return [world.volume(name).recovery.state for name in NAMES]


def test_recovery_restores_slot_1_and_starts_the_others_empty_as_nodes_join():
    world = MemberWorld(make_members(members=None))
    world.back_up("data-2")  # it must not be restored beside the members' backup
    world.declare(make_members())
    world.lose("w1")
    backup = world.back_up()
    world.revive("w1")
    old = world.map_generations()
    recover(world)
    finish_syncs(world)
    (restore,) = list_unfinished_restores(world.store)
    assert (restore.snapshot, restore.member_volumes) == (backup.snapshot, ("data-2",))
    assert list_states(world) == [RecoveryState.RESTORING] * 3 and world.where() == []
    world.download(restore.id)
    assert list_states(world) == [RecoveryState.RESTORED, RecoveryState.REPLACED, RecoveryState.REPLACED]
    for node in ("n2", "n3"):
        world.add_node(node)
        world.pass_time(60)
    assert_replaced(world, old, {1: "n1", 2: "n2", 3: "n3"})


def test_recovery_restores_the_backup_of_members_whose_service_was_removed():
    world, _ = make_world()
    world.remove("db")
    world.back_up("data-2")
    recover(world)
    finish_syncs(world)
    for _ in range(2):
        world.download(list_unfinished_restores(world.store)[0].id)
    assert list_states(world) == [RecoveryState.RESTORED, RecoveryState.RESTORED, RecoveryState.NO_BACKUP]


@pytest.mark.parametrize("is_emptied", [False, True])
def test_recovery_starts_no_member_that_had_no_node_before_slot_1_is_back(is_emptied):
    world, _ = make_world()
    if is_emptied:
        world.lose("w3")
        world.remove_node("w3")
        world.restore_now()
    else:
        world.scale(4, "db")
        world.pass_time(60)
    recover(world)
    finish_syncs(world)
    assert world.where() == []
    (restore,) = list_unfinished_restores(world.store)
    world.download(restore.id)
    assert [(task.slot, task.node_id) for task in world.running("db")] == [(1, "n1")]


def test_recovery_without_a_backup_starts_no_member():
    world = MemberWorld()
    recover(world)
    finish_syncs(world)
    assert list_states(world) == [RecoveryState.NO_BACKUP] * 3 and world.where() == []


def test_rehearsal_restores_slot_1_and_starts_the_others_beside_it_if_the_placement_allows():
    world, old = make_world(make_members(per_node=0))
    recover(world, is_read_only=True, is_rehearsal=True)
    world.apply(separate_volumes(world.store, world.ids))
    finish_syncs(world)
    (restore,) = list_unfinished_restores(world.store)
    world.download(restore.id)
    assert_replaced(world, old, {1: "n1", 2: "n1", 3: "n1"})


@pytest.mark.parametrize("is_downloading", [False, True])
def test_recovery_leaves_the_choice_to_the_operator_if_a_disk_returns(is_downloading):
    world, old = make_world()
    recover(world)
    if is_downloading:
        finish_syncs(world)
    world.add_node("n2")
    world.disks["n2"] = world.disks["w2"]
    finish_syncs(world)
    for restore in list_unfinished_restores(world.store):
        assert world.download(restore.id).error.endswith("no data was replaced")
    assert not list_unfinished_restores(world.store) and list_returned_slots(world, old) == [2]
    assert "data-2 has its data again" in world.volume("data-1").recovery.reason
    assert world.restore_now("data-2").phase is DONE
    assert list_returned_slots(world, old) == [] and world.where() == ["n1", "n2"]
