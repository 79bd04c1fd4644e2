"""A volume of a driver is made once, follows its tasks, and is never on two nodes unless it may be."""

from __future__ import annotations

import itertools

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Delete, Kind, Update
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.specs import Replicated, Topology
from swarm.model.states import Availability, NodeState, Sharing, VolumeScope, VolumeStep
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import DriverTrouble
from swarm.plan.nodes.fencing import fence
from swarm.plan.scheduler.explain import explain
from swarm.plan.volumes.csi import node_affinity, steps
from swarm.plan.volumes.csi.node_affinity import volume_text
from swarm.plan.volumes.csi.planner import DriversPlanner
from tests.plan.volumes.csi.histories import history
from tests.plan.volumes.csi.world import World, database
from tests.plan.world import nothing_to_do

ACTIVE, PAUSE, DRAIN = Availability


def started(nodes: str = "w1 w2", **volume: object) -> World:
    """A database that runs on a volume."""
    world = World(nodes)
    world.make(**volume)
    world.run()
    assert world.volume().step is VolumeStep.CREATING, "it is made where its first task is"
    world.create(database())
    world.run()
    assert world.volume().step is VolumeStep.READY and len(world.where()) == 1
    return world


def test_a_drained_node_gives_its_volume_to_the_next_one() -> None:
    world = started()
    (home,) = world.where()
    world.set_node(home, availability=DRAIN)
    world.pass_time(60)
    (there,) = world.where()
    assert there != home and world.attached == {"swarm-vdata": {f"{there}.disk"}}
    assert world.mounted == {(there, "data")}
    assert nothing_to_do(world, [DriversPlanner()]) == []


def test_an_update_keeps_the_volume_on_its_node() -> None:
    world = started()
    home = world.where()
    world.declare(database(image="2"))
    world.pass_time(60)
    assert world.where() == home


def test_a_lost_node_is_detached_once_its_lease_is_over() -> None:
    world = started()
    (home,) = world.where()
    world.lose(home)
    world.pass_time(60)
    (there,) = world.where()
    assert there != home and world.attached == {"swarm-vdata": {f"{there}.disk"}}


def test_without_attaching_nothing_fences_a_lost_node_so_its_volume_stays() -> None:
    world = World()
    for name in ("w1", "w2"):
        world.add_node(name, attaches=False)
    world.make()
    world.create(database())
    world.run()
    (home,) = world.where()
    world.lose(home)
    world.pass_time(600)
    assert world.where() == [] and f"volume data is on {home} (releasing, down)" in world.error()
    node = world.store.node(NodeId(home))
    assert node is not None
    world.commit(*fence(world.store, node, world.now))
    world.pass_time(60)
    assert world.where() and world.where() != [home], "an operator says that it is off"


def test_a_node_that_left_the_cluster_has_no_volume_any_longer() -> None:
    world = started()
    (home,) = world.where()
    world.remove_node(home)
    world.pass_time(60)
    assert world.where() and world.where() != [home]


def test_a_volume_that_cannot_be_unmounted_keeps_its_task_waiting_and_says_where() -> None:
    world = started()
    (home,) = world.where()
    world.busy.add(home)
    world.set_node(home, availability=DRAIN)
    world.pass_time(60)
    assert world.where() == [] and f"volume data is on {home} (releasing)" in world.error()
    world.busy.clear()
    world.pass_time(60)
    assert len(world.where()) == 1


def test_a_refused_volume_is_asked_for_again_after_growing_pauses() -> None:
    world = World("w1")
    asked: list[float] = []

    def refuse(method: str) -> str:
        asked.append(world.now)
        return "refuse"

    world.fault = refuse
    world.make()
    world.create(database())
    world.pass_time(20)
    assert [after - before for before, after in itertools.pairwise(asked)] == [1, 2, 4, 8]
    text = volume_text(world.store, world.volume())
    assert text == "not made yet: disk says RESOURCE_EXHAUSTED: no more (try 5)"
    world.fault = lambda method: ""
    world.pass_time(60)
    assert len(world.where()) == 1


def test_a_call_that_no_node_can_make_waits_for_a_node_and_not_for_a_time() -> None:
    """A time that has passed would wake the planner again and again."""
    world = World("w1")
    world.make()
    world.create(database())
    world.fault = lambda method: "refuse" if method.endswith("PublishVolume") else ""
    world.run()
    world.set_node("w1", state=NodeState.UNKNOWN)
    world.pass_time(100)
    world.fault = lambda method: ""
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(100)
    assert world.where() == ["w1"]


def test_one_bad_volume_stops_no_other() -> None:
    world = World("w1")
    world.make("bad")
    world.make("data")
    world.fault = lambda method: "refuse" if world.volume("bad").call else ""
    world.create(database("one", "bad"))
    world.create(database())
    world.pass_time(5)
    assert world.where("one") == [] and world.where() == ["w1"]


def test_a_removed_volume_is_deleted_once_no_node_has_it() -> None:
    world = started()
    world.remove("db")
    volume = world.volume()
    world.commit(Update(evolve(volume, step=VolumeStep.DELETING)))
    world.pass_time(60)
    assert not world.store.volumes.of_drivers.all() and world.attached == {} and not world.mounted


def test_a_volume_whose_making_was_not_answered_is_deleted_too() -> None:
    world = World("w1")
    world.make()
    world.fault = lambda method: "lose"
    world.create(database())
    world.run()
    assert world.attached, "it was made"
    world.remove("db")
    world.run()
    world.fault = lambda method: ""
    world.commit(Update(evolve(world.volume(), step=VolumeStep.DELETING)))
    world.pass_time(60)
    assert not world.store.volumes.of_drivers.all() and world.attached == {}


def test_a_volume_that_existed_is_neither_made_nor_deleted() -> None:
    world = World("w1")
    world.attached["theirs"] = set()
    world.make(handle="theirs")
    world.create(database())
    world.run()
    assert world.where() == ["w1"] and world.attached == {"theirs": {"w1.disk"}}
    world.remove("db")
    world.commit(Update(evolve(world.volume(), step=VolumeStep.DELETING)))
    world.pass_time(60)
    assert not world.store.volumes.of_drivers.all() and world.attached == {"theirs": set()}


def test_a_drained_volume_ends_its_tasks_and_a_paused_one_keeps_them() -> None:
    world = started()
    for availability, count in ((PAUSE, 1), (DRAIN, 0), (ACTIVE, 1)):
        volume = world.volume()
        world.commit(Update(evolve(volume, spec=evolve(volume.spec, availability=availability))))
        world.pass_time(60)
        assert len(world.where()) == count
    assert nothing_to_do(world, [DriversPlanner()]) == []


def test_a_new_leader_waits_for_the_call_that_is_under_way() -> None:
    world = World("w1 w2")
    world.silent |= {"w1", "w2"}
    world.make()
    world.create(database())
    world.run()
    call = world.volume().call
    assert call is not None
    world.new_leader()
    world.pass_time(600)
    assert world.volume().call == call


# --- which node ----------------------------------------------------------------------------------------------------
def test_a_task_goes_where_its_volume_can_be_reached() -> None:
    world = World()
    world.add_node("w1", zone="a")
    world.add_node("w2", zone="b")
    world.add_node("w3", driver="")
    world.make(required=(Topology({"zone": "b"}),))
    world.create(database())
    world.run()
    assert world.where() == ["w2"]
    world.make("far", required=(Topology({"zone": "c"}),))
    world.create(database("other", "far"))
    world.run()
    assert "volume far can be reached only from zone=c, where no node is" in world.error("other")


def test_a_node_has_no_more_volumes_than_its_driver_takes() -> None:
    world = World()
    world.add_node("w1", most=1)
    world.add_node("w2", most=1)
    for name in ("a1", "a2", "a3"):
        world.make(name)
        world.create(database(name, name))
    world.run()
    found = [world.where(name) for name in ("a1", "a2", "a3")]
    assert sorted(found) == [[], ["w1"], ["w2"]]
    waiting = ("a1", "a2", "a3")[found.index([])]
    assert "w1, w2 have as many volumes of disk as they can" in world.error(waiting)


@pytest.mark.parametrize(
    ("sharing", "scope", "read_only", "count"),
    [
        (Sharing.NONE, VolumeScope.MULTI, False, 1),
        (Sharing.ONEWRITER, VolumeScope.MULTI, False, 1),
        (Sharing.ONEWRITER, VolumeScope.MULTI, True, 3),
        (Sharing.READONLY, VolumeScope.MULTI, False, 0),
        (Sharing.READONLY, VolumeScope.MULTI, True, 3),
        (Sharing.ALL, VolumeScope.MULTI, False, 3),
        (Sharing.ALL, VolumeScope.SINGLE, False, 3),
    ],
)
def test_tasks_share_a_volume_as_it_says(sharing: Sharing, scope: VolumeScope, read_only: bool, count: int) -> None:
    world = World("w1 w2 w3")
    world.make(sharing=sharing, scope=scope)
    world.create(database(mode=Replicated(3), read_only=read_only))
    world.pass_time(30)
    found = world.where()
    assert len(found) == count
    assert len(set(found)) == (min(count, 1) if scope is VolumeScope.SINGLE else count)


@pytest.mark.parametrize(
    ("node", "text"),
    [
        ({"driver": ""}, "no node has the driver disk: its socket is disk.sock in the directory csi of a node's state"),
        ({"driver": "other"}, "no node has the driver disk"),
    ],
)
def test_a_task_says_that_no_node_has_the_driver(node: dict[str, str], text: str) -> None:
    world = World()
    world.add_node("w1", **node)  # type: ignore[arg-type]
    world.make()
    world.create(database())
    world.run()
    assert text in world.error()


@pytest.mark.parametrize(
    ("volume", "source", "advice"),
    [
        ({"driver": "other"}, "data", "start that driver"),
        ({"availability": PAUSE}, "data", "run `swarm volume update data --availability active`"),
        ({"availability": DRAIN}, "data", "run `swarm volume update data --availability active`"),
        ({"required": (Topology({"zone": "b"}),)}, "data", "add a node there, with the driver disk"),
        ({"sharing": Sharing.READONLY}, "data", "change the service's mount"),
        ({}, "missing", "run `swarm volume create missing --driver DRIVER`"),
        ({}, "group:pg", "run `swarm volume create NAME --driver DRIVER --group pg`"),
    ],
)
def test_nobody_is_told_to_wait_for_what_does_not_come_by_itself(
    volume: dict[str, object], source: str, advice: str
) -> None:
    world = World("w1")
    world.make("data", **volume)
    world.create(database(source=source))
    world.run()
    found = explain(world.store, world.live("db")[0])
    assert found is not None and found.change.endswith(f": {advice}")


# --- everything at once --------------------------------------------------------------------------------------------
@settings(max_examples=60)
@given(st.integers(0, 1 << 32))
def test_no_two_nodes_ever_have_a_volume_for_one(seed: int) -> None:
    history(seed)


def test_the_planner_learns_of_services_that_come_and_go() -> None:
    world = started()
    world.create(database("late", read_only=True))
    world.run()
    assert world.where("late") == world.where()
    world.remove("late")
    world.remove("db")
    world.pass_time(3600)
    assert world.volume().claims == ()
    world.commit(Delete(Kind.NODE, NodeId("w1")))
    assert nothing_to_do(world, [DriversPlanner()]) == []


def test_a_place_is_found_without_a_look_at_each_volume_for_each_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 50 nodes and 200 volumes, that kept the leader busy for 0.1 s, for each task."""
    world, looks = World(), list[str]()
    for number in range(10):
        world.add_node(f"w{number}", most=2)
        world.make(f"v{number}")
        world.create(database(f"db{number}", f"v{number}"))
    world.run()
    world.make()
    world.create(database())

    def users(view: StoreView, name: str) -> dict[NodeId, list[Task]]:
        looks.append(name)
        return steps.users(view, name)

    monkeypatch.setattr(node_affinity, "users", users)
    assert node_affinity.stay_with_drivers(world.store, database(), world.running("db0")[0], {}) is not None
    assert sorted(looks) == ["data", *[f"v{number}" for number in range(10)]]


def test_a_volume_that_is_not_made_or_is_being_deleted_says_what_its_driver_said() -> None:
    world = World("w1")
    world.make()
    new = world.volume()
    troubled = evolve(new, trouble=DriverTrouble("INTERNAL", "no disks", 3, world.now, NodeId("w1")))
    volumes = (new, troubled, evolve(new, step=VolumeStep.DELETING), evolve(troubled, step=VolumeStep.DELETING))
    assert [volume_text(world.store, volume) for volume in volumes] == [
        "made with its first task",
        "not made yet: disk says INTERNAL: no disks (try 3)",
        "being deleted",
        "being deleted: disk says INTERNAL: no disks (try 3)",
    ]


def test_redeployed_service_waits_until_the_removed_ones_writer_has_stopped() -> None:
    world = started()
    (old,) = world.running("db")
    world.stubborn.add(old.id)
    world.remove("db")
    world.run()
    world.create(database())
    world.run()
    assert world.where() == [] and "one writer at a time" in world.error()
    world.stubborn.clear()
    world.run()
    assert len(world.where()) == 1
