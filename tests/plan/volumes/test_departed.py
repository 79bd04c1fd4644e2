"""Tests that a database does not start empty elsewhere after its node has left the cluster."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Delete, Kind, Update
from swarm.model.objects import Node
from swarm.model.specs import NodeSpec, Placement
from swarm.model.states import NodeState, Role
from swarm.model.volumes.inventory import DataChoice, DataMountKind
from swarm.plan.requests.nodes import remove_node
from swarm.plan.restore import restore_cluster_state
from swarm.plan.volumes.departed import find_expected_database, lacks_database
from swarm.plan.volumes.inventory import DataMountsPlanner, apply_mount_report
from tests.plan.volumes.tie_world import BIND, DATABASE, EMPTY, FILES, MOUNTS, SQLITE, TieWorld, make_spec, pin


def settle(world):
    for group in DataMountsPlanner().plan(world.store, ["w1"], None, world.now, world.ids).groups:
        world.commit(*group)
    world.pass_time(60)


def remove(world, *, force=False):
    world.change_node(state=NodeState.DOWN)
    world.commit(*remove_node(world.store, "w1", force, world.now, is_raft_member=False)[1])
    settle(world)


def restore(world):
    world.commit(Update(evolve(world.store.node("w1"), role=Role.MANAGER)))
    restore_cluster_state(world.store, Node("m", NodeSpec()), world.now)
    world.disks["m"] = {}
    world.new_leader()
    settle(world)


@pytest.mark.parametrize("kind", MOUNTS)
@pytest.mark.parametrize("action", [remove, restore])
@pytest.mark.parametrize("content", [DATABASE, SQLITE])
def test_database_waits_until_its_host_has_rejoined(kind, action, content):
    world = TieWorld(kind, content, is_in_use=True)
    (record,) = world.store.data_mounts.all()
    action(world)
    world.add_node("new")
    world.update()
    assert world.where() == [] and "w1, which has left the cluster" in world.error()
    node, record = world.store.node("new"), evolve(record, node_id="new")
    if record.is_anonymous:
        world.commit(*apply_mount_report(world.store, "new", [evolve(record, is_in_use=False)])[0])
    else:
        world.commit(Update(evolve(node, description=evolve(node.description, hostname="w1"))))
    world.pass_time(60)
    assert world.where() == ["new"]
    world.commit(*apply_mount_report(world.store, "new", [record])[0])
    assert [it.node_id for it in world.store.data_mounts.all()] == ["new"]


@pytest.mark.parametrize(("content", "force"), [(FILES, False), (DATABASE, True)])
def test_files_and_a_forced_removal_hold_nothing_back(content, force):
    remove(world := TieWorld(content=content), force=force)
    assert world.where() == ["w2"] and not world.store.data_mounts.all()


@pytest.mark.parametrize("kind", MOUNTS)
def test_advice_releases_the_slot(kind):
    remove(world := TieWorld(kind))
    if kind is DataMountKind.BIND:
        assert "--constraint-add 'node.hostname!=w1'" in world.error()
        world.update(placement=Placement(constraints=("node.hostname!=w1",)))
    else:
        (record,) = world.store.data_mounts.all()
        assert f"swarm volume prune {record.short_source}" in world.error()
        world.commit(Delete(Kind.DATA_MOUNT, record.id))
        world.run()
    assert world.where() == ["w2"]


def rejoin(world):
    world.add_node("new")
    node = world.store.node("new")
    world.commit(Update(evolve(node, description=evolve(node.description, hostname="w1"), created_at=world.now)))
    world.pass_time(60)


def report(world, record):
    world.commit(*apply_mount_report(world.store, record.node_id, [record])[0])


def rename(world, spec):
    world.commit(Delete(Kind.SERVICE, world.service("db").id))
    world.create(spec)
    world.pass_time(60)


@pytest.mark.parametrize("name", ["db", "pg"])
@pytest.mark.parametrize("content", [DATABASE, SQLITE])
def test_host_of_the_same_name_must_show_the_database(content, name):
    world = TieWorld(content=content)
    (mount,) = world.store.data_mounts.all()
    remove(world)
    if name != "db":
        rename(world, make_spec(BIND, name=name))
    rejoin(world)
    (task,) = world.live(name)
    record = find_expected_database(task.data_check, mount, "w1", is_update=False)
    assert lacks_database(record, EMPTY, has_sqlite_file=False) and lacks_database(record, FILES, has_sqlite_file=False)
    assert not lacks_database(record, mount.content, has_sqlite_file=mount.has_sqlite_file)
    assert find_expected_database(task.data_check, mount, "w2", is_update=False) is None
    confirmed = evolve(task.data_check, choice=DataChoice.ANY)
    assert [find_expected_database(confirmed, mount, "w1", is_update=it) for it in (False, True)] == [record, None]


def test_renamed_service_waits_for_the_host_too():
    world = TieWorld()
    (record,) = world.store.data_mounts.all()
    remove(world)
    rename(world, make_spec(BIND, name="pg"))
    assert world.where("pg") == [] and "svc update pg --constraint-add" in world.error("pg")
    rejoin(world)
    assert world.where("pg") == ["new"]
    report(world, evolve(record, node_id="new", service_name="pg", is_in_use=True))
    assert [it.node_id for it in world.store.data_mounts.all()] == ["new"]


@pytest.mark.parametrize("kind", MOUNTS)
@pytest.mark.parametrize(("content", "nodes"), [(DATABASE, []), (SQLITE, []), (FILES, ["w2"])])
def test_service_that_is_created_again_waits_for_a_host_that_left_in_between(kind, content, nodes):
    world = TieWorld(kind, content)
    spec = world.service("db").spec
    world.remove("db")
    remove(world)
    world.create(spec)
    world.pass_time(60)
    assert world.where() == nodes
    assert nodes or "w1, which has left the cluster" in world.error()


def test_service_that_is_pinned_elsewhere_does_not_wait():
    remove(world := TieWorld())
    rename(world, pin(make_spec(BIND, name="pg"), "w2"))
    assert world.where("pg") == ["w2"]


def test_same_path_of_another_service_does_not_end_the_wait():
    world = TieWorld()
    (record,) = world.store.data_mounts.all()
    remove(world)
    report(world, evolve(record, node_id="w2", service_name="other", is_in_use=True))
    world.pass_time(60)
    assert world.where() == []


def test_host_whose_clock_is_ahead_is_recognized():
    world = TieWorld()
    (record,) = world.store.data_mounts.all()
    report(world, evolve(record, last_used_at=world.now + 3600))
    remove(world)
    rejoin(world)
    assert world.where() == ["new"]


def test_abandoned_database_does_not_displace_that_of_a_down_node():
    world = TieWorld(DataMountKind.IMAGE, is_in_use=True)
    (record,) = world.store.data_mounts.all()
    remove(world, force=True)
    report(world, evolve(record, node_id="w2", source="beef", last_used_at=world.now))
    world.pass_time(60)
    stopped_at = world.now  # the removed host's container ran on until now
    world.pass_time(60)
    rejoin(world)
    report(world, evolve(record, node_id="new", is_in_use=False, last_used_at=stopped_at))
    world.change_node("w2", state=NodeState.DOWN)
    for replicas in (0, 1):
        world.scale(replicas, "db")
        world.pass_time(60)
    assert world.where() == []
    world.change_node("w2", state=NodeState.READY)
    assert world.where() == ["w2"]
