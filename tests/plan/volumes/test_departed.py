"""Tests that a database does not start empty elsewhere after its node has left the cluster."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.objects import Node
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Mount, NodeSpec, Placement
from swarm.model.states import NodeState, Role
from swarm.model.volumes.inventory import DataMountKind
from swarm.plan.requests.nodes import remove_node
from swarm.plan.restore import restore_cluster_state
from swarm.plan.volumes.inventory import DataMountsPlanner, apply_mount_report
from tests.plan.volumes.tie_world import DATABASE, FILES, MOUNTS, TARGET, TieWorld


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
def test_database_waits_until_its_host_has_rejoined(kind, action):
    world = TieWorld(kind, is_in_use=True)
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
        assert "volume-home=any" in world.error()
        world.update(runtime=ContainerSpec("1", mounts=(Mount(TARGET, options=(ANYWHERE_VOLUME_OPTION,)),)))
    assert world.where() == ["w2"]
