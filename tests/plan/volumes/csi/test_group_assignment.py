"""Tests that each slot of a service gets a volume from a group and keeps it."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.ids import NodeId
from swarm.model.specs import Global, Replicated, Topology
from swarm.model.states import Availability, TaskState, VolumeScope, VolumeSharing
from swarm.plan.volumes.csi.group_assignment import is_needed_by_owner
from swarm.plan.volumes.csi.planner import CsiVolumesPlanner
from tests.plan.volumes.csi.world import World, database
from tests.plan.world import list_remaining_changes

DRAIN = Availability.DRAIN


def world_with_volume_group(count: int, replicas: int, nodes: str = "w1 w2 w3") -> World:
    world = World(nodes)
    for number in range(count):
        world.make(f"pg{number}", group="pg")
    world.make("alone")
    world.create(database(source="group:pg", mode=Replicated(replicas)))
    world.pass_time(60)
    return world


def owners(world: World) -> dict[str, str]:
    """Return the owners of each volume that has any."""
    volumes = world.store.volumes.of_drivers.all()
    return {
        it.id: " ".join(f"{one.service}.{one.slot or one.node_id}" for one in it.owners) for it in volumes if it.owners
    }


def test_each_slot_gets_one_volume_and_extra_slots_wait() -> None:
    world = world_with_volume_group(2, 3)
    assert owners(world) == {"pg0": "db.1", "pg1": "db.2"} and len(world.where()) == 2
    assert "no volume of group pg is free: all 2 belong to other tasks" in world.error()
    world.make("pg2", group="pg")
    world.pass_time(60)
    assert owners(world)["pg2"] == "db.3" and len(world.where()) == 3
    assert list_remaining_changes(world, [CsiVolumesPlanner()]) == []


def test_slot_keeps_its_volume_across_drain_update_and_scaling() -> None:
    world = world_with_volume_group(3, 2)
    before = owners(world)
    world.set_node(world.where()[0], availability=DRAIN)
    world.declare(database(source="group:pg", mode=Replicated(2), image="2"))
    world.pass_time(100)
    assert owners(world) == before and len(world.where()) == 2
    world.declare(database(source="group:pg", mode=Replicated(0)))
    world.pass_time(60)
    world.create(database("other", "group:pg", mode=Replicated(2)))
    world.pass_time(60)
    assert owners(world) == {**before, "pg2": "other.1"}, "nobody gets the data of a service that is scaled to zero"
    world.declare(database(source="group:pg", mode=Replicated(2)))
    world.pass_time(60)
    assert owners(world) == {**before, "pg2": "other.1"} and len(world.where()) == 2


def test_volume_of_removed_service_goes_to_its_successor_first() -> None:
    world = world_with_volume_group(3, 1)
    world.remove("db")
    world.pass_time(60)
    world.create(database(source="group:pg", mode=Replicated(1)))
    world.pass_time(60)
    assert owners(world) == {"pg0": "db.1"} and len(world.where()) == 1
    world.remove("db")
    world.pass_time(60)
    world.create(database("other", "group:pg", mode=Replicated(3)))
    world.pass_time(60)
    assert owners(world) == {"pg1": "other.1", "pg2": "other.2", "pg0": "other.3"}, "empty ones come first"


def test_volume_becomes_removable_when_its_slot_is_gone() -> None:
    world = world_with_volume_group(2, 2)
    world.declare(database(source="group:pg", mode=Replicated(1)))
    world.pass_time(60)
    assert [is_needed_by_owner(world.store, world.volume(name)) for name in ("pg0", "pg1", "alone")] == [
        True,
        False,
        False,
    ]
    world.declare(database(source="group:pg", mode=Replicated(0)))
    world.pass_time(60)
    assert is_needed_by_owner(world.store, world.volume("pg0")), "nobody deletes the data of a service that only rests"


def test_shareable_volumes_are_shared_once_none_is_free() -> None:
    """This matches Docker Swarm, which has no per-slot volumes."""
    world = World("w1 w2 w3")
    for number in range(2):
        world.make(f"www{number}", group="www", scope=VolumeScope.MULTI, sharing=VolumeSharing.ALL)
    world.create(database(source="group:www", mode=Replicated(5)))
    world.pass_time(100)
    assert owners(world) == {"www0": "db.1 db.3 db.5", "www1": "db.2 db.4"} and len(world.where()) == 5
    world.remove("db")
    world.create(database("other", source="group:www", mode=Replicated(1)))
    world.pass_time(100)
    assert "other.1" in " ".join(owners(world).values()) and len(world.where("other")) == 1


@pytest.mark.parametrize("scope", VolumeScope)
@pytest.mark.parametrize("sharing", [VolumeSharing.NONE, VolumeSharing.ALL])
def test_volume_still_used_by_removed_service_is_not_reassigned(scope: VolumeScope, sharing: VolumeSharing) -> None:
    world = World("w1 w2")
    world.make("www", group="www", scope=scope, sharing=sharing)
    world.create(database(source="group:www"))
    world.pass_time(60)
    (task,) = world.running("db")
    world.stubborn.add(task.id)
    world.remove("db")
    world.set_node(task.node_id, availability=DRAIN)
    world.create(database("other", "group:www"))
    world.pass_time(60)
    assert (task.node_id, "www") in world.mounted, "its task runs there"
    world.stubborn.clear()
    world.pass_time(200)
    assert len(world.where("other")) == 1
    assert owners(world) == {"www": "other.1" if sharing is VolumeSharing.NONE else "db.1 other.1"}


def test_csi_plugin_may_be_installed_after_the_service() -> None:
    world = World()
    world.add_node("w1", driver="")
    world.make("pg", group="pg")
    world.create(database(source="group:pg"))
    world.pass_time(60)
    assert "no node can use volume pg of group pg" in world.error()
    world.add_node("w2")
    world.pass_time(60)
    assert world.where() == ["w2"]


def test_service_recreated_with_different_letter_case_keeps_its_volume() -> None:
    world = World("w1")
    world.make("pg", group="pg")
    for name in ("DB", "db"):
        world.create(database(name, "group:pg"))
        world.pass_time(60)
        assert world.where(name) == ["w1"]
        world.remove(name)
        world.pass_time(60)


def test_global_service_gets_an_accessible_volume_on_each_node() -> None:
    world = World()
    for zone in "ab":
        world.add_node(f"w{zone}", zone=zone)
        world.make(f"disk-{zone}", group="disks", required=(Topology({"zone": zone}),))
    world.create(database(source="group:disks", mode=Global()))
    world.pass_time(60)
    assert owners(world) == {"disk-a": "db.wa", "disk-b": "db.wb"} and world.where() == ["wa", "wb"]


@pytest.mark.parametrize("scope", VolumeScope)
@settings(max_examples=40, deadline=None)
@given(st.integers(0, 2**32))
def test_slots_never_share_a_volume_in_random_histories(scope: VolumeScope, seed: int) -> None:
    draw = random.Random(seed)
    world = World("w1 w2 w3")
    for number in range(4):
        world.make(f"pg{number}", group="pg", scope=scope)
    world.create(database(source="group:pg", mode=Replicated(2)))
    before = owners(world)
    for _ in range(8):
        node = draw.choice(["w1", "w2", "w3"])
        match draw.randrange(5):
            case 0:
                world.declare(database(source="group:pg", mode=Replicated(draw.randrange(6)), image=str(draw.random())))
            case 1:
                world.set_node(node, availability=draw.choice([DRAIN, Availability.ACTIVE]))
            case 2:
                world.new_leader()
            case 3 if world.where():
                world.report(draw.choice(world.running("db")).id, TaskState.FAILED, error="exit code 1")
            case _:
                world.run()
        world.pass_time(draw.randrange(40))
        now = owners(world)
        assert before.items() <= now.items(), "a slot keeps its volume"
        assert len(set(now.values())) == len(now)
        before = now
    for node in ("w1", "w2", "w3"):
        world.set_node(node, availability=Availability.ACTIVE)
    world.pass_time(300)
    wanted = world.service("db").spec.mode
    assert isinstance(wanted, Replicated) and len(world.where()) == min(4, wanted.replicas)
    held = {(NodeId(node), name) for node, name in world.mounted if name in owners(world)}
    assert len(held) >= len(world.where())
