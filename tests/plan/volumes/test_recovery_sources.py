"""Tests the choice of the data that replaces a lost node's volumes."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Update
from swarm.model.states import NodeState
from swarm.model.volumes.replicas import VolumeReplica
from swarm.plan.volumes.recovery_sources import RecoveryKind, describe_recovery_source, list_recovery_sources
from tests.plan.backups.member_world import MemberWorld
from tests.plan.backups.test_restores import RestoreWorld


def list_sources(world, node="w1"):
    return list_recovery_sources(world.store, node, world.now)


def record_copy(world, name, node="w2"):
    volume = world.volume(name)
    kept = (VolumeReplica(node, node, "moment", world.now),)
    world.commit(Update(evolve(volume, copies=evolve(volume.copies, kept=kept))))


def test_backup_is_the_source_whether_the_node_is_up_or_down():
    world = RestoreWorld("data", "logs")
    world.pass_time(420)
    before = list_sources(world)
    world.set_node("w1", state=NodeState.DOWN)
    assert list_sources(world) == before and list_sources(world, "w2") == ()
    assert [(it.volume, it.is_restorable, it.backup) for it in before] == [
        (name, True, world.backup.id) for name in ("data", "logs")
    ]
    assert describe_recovery_source(before[0], world.now) == "backup in offsite, 7 minutes old"


def test_damaged_backups_and_those_of_other_data_are_no_source():
    world = RestoreWorld()
    for number, flaw in enumerate([{"is_damaged": True}, {"is_foreign": True}, {"lineages": ("other",)}], 1):
        world.add_backup(f"{number}" * 8, world.now + number, **flaw)
    assert list_sources(world)[0].backup == world.backup.id
    world.commit(Update(evolve(world.store.backups.list_backups(world.backup.repository)[-1], is_damaged=True)))
    assert list_sources(world)[0].kind is RecoveryKind.NONE


def test_newer_copy_prevents_a_restore_until_its_node_is_fenced_too():
    world = RestoreWorld()
    world.pass_time(60)
    record_copy(world, "data")
    for state in (NodeState.READY, NodeState.UNKNOWN):
        world.set_node("w2", state=state)
        (source,) = list_sources(world)
        assert (source.kind, source.location, source.obstacle) == (RecoveryKind.COPY, "w2", "")
    world.set_node("w2", state=NodeState.DOWN)
    assert list_sources(world)[0].kind is RecoveryKind.BACKUP and not list_sources(world)[0].is_restorable
    world.fence("w2")
    assert list_sources(world)[0].is_restorable


def test_copy_of_a_part_of_a_group_prevents_the_restore_of_an_older_backup():
    world = RestoreWorld("data", "logs")
    world.pass_time(60)
    record_copy(world, "data")
    assert [(it.kind, it.is_restorable) for it in list_sources(world)] == [(RecoveryKind.BACKUP, False)] * 2
    world.add_backup("bbbbbbbb", world.now + 1, "data", "logs")
    assert all(it.is_restorable for it in list_sources(world))


def test_members_are_restored_only_when_all_of_their_nodes_are_fenced():
    world = MemberWorld()
    world.back_up()
    world.lose("w2")
    assert [(it.volume, it.kind, it.location) for it in list_sources(world, "w2")] == [
        ("data-2", RecoveryKind.MEMBERS, "w1, w3")
    ]
    world.lose("w1")
    assert list_sources(world, "w2")[0].kind is RecoveryKind.OTHER_DATA
    world.lose("w3", is_fenced=False)
    assert list_sources(world, "w2")[0].kind is RecoveryKind.BACKUP and not list_sources(world, "w2")[0].is_restorable
    world.fence("w3")
    assert list_sources(world, "w2")[0].is_restorable
