"""Tests the choice of the data that replaces a lost node's volumes, and the restores that a fence starts."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationPhase
from swarm.model.changes import Update
from swarm.model.disk_usage import DiskUsage
from swarm.model.errors import SwarmError
from swarm.model.states import NodeState
from swarm.model.volumes.replicas import VolumeReplica
from swarm.plan.backups.restores import advance_restore
from swarm.plan.requests.volume_directories import promote_directory
from swarm.plan.requests.volume_restores import start_fenced_restore
from swarm.plan.volumes.explain import find_departed_node_problem, find_volume_loss
from swarm.plan.volumes.failover import abandon_node_volumes
from swarm.plan.volumes.recovery_sources import RecoveryKind, describe_recovery_source, list_recovery_sources
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.backups.member_world import MemberWorld
from tests.plan.backups.test_restores import RestoreWorld


def list_sources(world, node="w1"):
    return list_recovery_sources(world.store, node, world.now)


def record_copy(world, name, node="w2", after_s=60):
    """Record a copy that no node has. Planners would drop it, so they must not run afterward."""
    volume = world.volume(name)
    kept = (VolumeReplica(node, node, f"moment-{name}", world.now + after_s),)
    world.commit(Update(evolve(volume, copies=evolve(volume.copies, kept=kept))))


def set_state(world, name, state, *, is_fenced=False):
    status = evolve(world.store.node(name).status, state=state, since=world.now)
    world.change_node(name, status=status, fenced_at=world.now if is_fenced else 0)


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
    record_copy(world, "data")
    for state in (NodeState.READY, NodeState.UNKNOWN):
        set_state(world, "w2", state)
        (source,) = list_sources(world)
        assert (source.kind, source.location, source.obstacle) == (RecoveryKind.COPY, "w2", "")
    set_state(world, "w2", NodeState.DOWN)
    assert list_sources(world)[0].kind is RecoveryKind.BACKUP and not list_sources(world)[0].is_restorable
    set_state(world, "w2", NodeState.DOWN, is_fenced=True)
    assert world.volume().copies.kept and list_sources(world)[0].is_restorable


def test_copy_of_a_part_of_a_group_prevents_the_restore_of_an_older_backup():
    world = RestoreWorld("data", "logs")
    record_copy(world, "data")
    assert [(it.kind, it.is_restorable) for it in list_sources(world)] == [(RecoveryKind.BACKUP, False)] * 2
    world.add_backup("bbbbbbbb", world.now + 90, "data", "logs")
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


def start_fenced(world, name="data", node="w1"):
    id, changes = start_fenced_restore(world.store, node, name, "alice", world.ids.new(), world.now)
    world.apply(changes)
    return id


def make_fenced_world(*volumes):
    world = RestoreWorld(*volumes)
    world.silent.add("w1")
    world.fence("w1")
    world.pass_time(60)
    return world


def test_copy_that_is_older_than_the_backup_says_so():
    world = RestoreWorld()
    record_copy(world, "data")
    world.add_backup("bbbbbbbb", world.now + 600)
    (source,) = list_sources(world)
    assert describe_recovery_source(source, world.now + 605).endswith("but the backup is only 5 seconds old")


def test_restore_needs_the_fence_and_is_shared_by_repeated_requests():
    with pytest.raises(SwarmError, match="not fenced"):
        start_fenced(RestoreWorld())
    world = make_fenced_world("data", "logs")
    id = start_fenced(world)
    assert start_fenced(world) == start_fenced(world, "logs") == id
    assert world.download(id).phase is OperationPhase.DONE
    assert start_fenced(world) == start_fenced(world, "logs") == ""


@pytest.mark.parametrize("change", ["returned", "promoted", "copied"])
def test_restore_is_abandoned_if_newer_data_appears_during_the_download(change):
    world = make_fenced_world()
    id = start_fenced(world)
    node = world.operation(id).node_id
    if change == "returned":
        world.set_node("w1", state=NodeState.UNKNOWN)
    elif change == "promoted":
        request = PromoteDirectory("data", node, is_empty=True)
        world.commit(*promote_directory(world.store, world.volume(), request, world.ids))
    else:
        record_copy(world, "data", node)
    downloaded = evolve(world.operation(id), phase=OperationPhase.DOWNLOADED)
    (change,) = advance_restore(world.store, downloaded, world.now, world.ids)
    assert change.object.phase is OperationPhase.FAILED


def test_volumes_from_different_backups_arrive_on_one_node():
    world = make_fenced_world("data", "logs")
    world.add_backup("bbbbbbbb", world.now, "logs")
    first, second = (world.operation(start_fenced(world, name)) for name in ("data", "logs"))
    assert (first.destinations, second.destinations) == (("data", ""), ("logs",)) and first.node_id == second.node_id
    assert [world.download(it.id).error for it in (first, second)] == ["", ""]
    assert [task.node_id for task in world.running("db")] == [first.node_id]


def test_restore_goes_to_a_node_with_room():
    for small, large in (("w2", "w3"), ("w3", "w2")):
        world = make_fenced_world()
        world.add_backup("bbbbbbbb", world.now, restore_size=DiskUsage(1000, 1))
        world.change_node(small, description=evolve(world.store.node(small).description, restore_room=DiskUsage(9, 9)))
        assert world.operation(start_fenced(world)).node_id == large


def test_advice_names_the_restore_while_the_node_is_down_and_after_its_removal():
    def get_advice():
        return find_volume_loss(world.store, world.service("db").spec, world.service("db").id, 1, world.now).advice

    world = make_fenced_world()
    assert "`swarm node fence w1 --restore`" in get_advice()
    world.commit(*abandon_node_volumes(world.store, world.store.node("w1")))
    world.remove_node("w1")
    assert "`swarm volume restore data`" in get_advice() and list_sources(world)[0].is_restorable
    assert find_departed_node_problem(world.store, world.volume()).remedy == get_advice()


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(["data", "logs"]), st.sampled_from(["w2", "w3"]), st.booleans()), max_size=4),
    st.data(),
)
def test_no_backup_is_restored_while_a_newer_copy_may_be_reached(steps, data):
    world = RestoreWorld("data", "logs")
    for number, (name, node, is_backup) in enumerate(steps):
        if is_backup:
            world.add_backup(f"{number}" * 8, world.now + 10 * number, "data", "logs")
        else:
            record_copy(world, name, node, 10 * number)
    fenced = data.draw(st.sets(st.sampled_from(["w2", "w3"])))
    for node in ("w2", "w3"):
        states = [NodeState.DOWN] if node in fenced else [NodeState.READY, NodeState.UNKNOWN, NodeState.DOWN]
        set_state(world, node, data.draw(st.sampled_from(states)), is_fenced=node in fenced)
    times = [it.at for name in ("data", "logs") for it in world.volume(name).copies.kept if it.node_id not in fenced]
    sources = list_sources(world)
    assert len({(it.kind, it.is_recoverable) for it in sources}) == 1, "a group stays together"
    assert all(at <= source.at for source in sources if source.is_restorable for at in times)
    assert times or sources[0].is_restorable
