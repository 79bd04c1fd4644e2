"""Tests that a slot stays with the state that the cluster does not move."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import example, given
from hypothesis import strategies as st

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.objects import Task
from swarm.model.one_off import OneOff
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Isolation, Mount, Placement, Port, UpdateConfig
from swarm.model.states import Availability, MountType, NodeState, TaskState, UpdateOrder, UpdateState
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind, ServedDatabase
from swarm.plan.progress.drain import compute_drain_progress
from swarm.plan.rebalance import find_rebalance_moves, start_task_move
from swarm.plan.scheduler.enforce import find_unfit_tasks
from swarm.plan.slices import run_to_completion
from swarm.plan.what_if.predict import WhatIfScenario, predict_scenario
from tests.plan.members import RAFT_MEMBER
from tests.plan.volumes.tie_world import BIND, DATABASE, EMPTY, FILES, MOUNTS, SQLITE, TARGET, TieWorld, make_spec, pin

every_kind = pytest.mark.parametrize("kind", MOUNTS)
every_database = pytest.mark.parametrize("content", [DATABASE, SQLITE])
SERVED_SQLITE = (ServedDatabase(FILES, "app.db"),)
ON_W2 = Placement(constraints=("node.hostname==w2",))


def crash(world):
    for task in world.running("db"):
        world.report(task.id, TaskState.FAILED, exit_code=1)
    world.pass_time(30)


def roll_back(world):
    world.update()
    world.roll_back("db")
    world.pass_time(30)


def scale_to_zero_and_back(world):
    for replicas in (0, 1):
        world.scale(replicas, "db")
        world.pass_time(30)


def redeploy(world, name="db"):
    spec = world.service("db").spec
    world.remove("db")
    world.pass_time(30)
    world.create(evolve(spec, name=name))
    world.pass_time(30)


@every_kind
@pytest.mark.parametrize("action", [TieWorld.update, crash, roll_back])
def test_slot_stays_before_its_node_has_reported(kind, action):
    world = TieWorld(kind, None)
    action(world)
    assert world.where() == list(world.wrote["db"]) == ["w1"]


@every_kind
@pytest.mark.parametrize("action", [scale_to_zero_and_back, redeploy])
def test_slot_returns_to_its_files_without_a_task_history(kind, action):
    world = TieWorld(kind, FILES)
    action(world)
    assert world.where() == ["w1"]


@pytest.mark.parametrize(
    "options", [{"kind": DataMountKind.IMAGE, "content": EMPTY}, {"is_shared": True}], ids=["empty", "network share"]
)
def test_slot_without_local_data_is_free(options):
    world = TieWorld(**options)
    world.update()
    assert world.where() == ["w2"]


@pytest.mark.parametrize("order", UpdateOrder)
def test_loopback_port_stays_although_the_old_task_holds_it(order):
    spec = make_spec(ports=(Port(80, 80, address="127.0.0.1"),), update=UpdateConfig(order=order))
    world = TieWorld(content=None, spec=spec)
    world.update()
    assert (world.where(), world.update_state("db")) == (["w1"], UpdateState.COMPLETED)


@every_kind
@pytest.mark.parametrize("change", [{"availability": Availability.DRAIN}, {"state": NodeState.DOWN}])
def test_files_prevent_neither_a_drain_nor_a_failover(kind, change):
    world = TieWorld(kind, FILES)
    world.change_node(**change)
    world.pass_time(180 if "state" in change else 0)
    assert [task.node_id for task in world.live("db")] == ["w2"]
    world.change_node(availability=Availability.ACTIVE, state=NodeState.READY)
    world.update()
    assert world.where() == ["w2"]  # the newer files are there now


@every_kind
@every_database
def test_database_waits_for_its_lost_node(kind, content):
    world = TieWorld(kind, content)
    world.change_node(state=NodeState.DOWN)
    world.pass_time(3600)
    assert list(world.wrote["db"]) == ["w1"]
    assert "the database in" in world.error() and "which is down; to give that data up" in world.error()


def make_server_spec(kind, image="postgres:17", directory=TARGET, mounts=()):
    spec = make_spec()
    runtime = ContainerSpec(image, env=(f"PGDATA={directory}",), dir=directory, mounts=(*MOUNTS[kind], *mounts))
    return evolve(spec, task=evolve(spec.task, runtime=runtime))


@pytest.mark.parametrize(("kind", "content"), [(DataMountKind.BIND, EMPTY), *((kind, FILES) for kind in MOUNTS)])
@pytest.mark.parametrize("change", [{"availability": Availability.DRAIN}, {"state": NodeState.DOWN}])
def test_server_stays_while_it_creates_its_database(kind, content, change):
    world = TieWorld(kind, content, make_server_spec(kind, directory=f"{TARGET}/pg"), is_in_use=True)
    world.change_node(**change)
    world.pass_time(3600)
    assert list(world.wrote["db"]) == ["w1"]


@pytest.mark.parametrize(
    ("fields", "is_in_use"),
    [
        ({}, False),
        ({"image": "redis:7"}, True),
        ({"image": "prometheus:3"}, True),
        ({"directory": "/elsewhere"}, True),
        ({"directory": f"{TARGET}/pg", "mounts": (Mount(f"{TARGET}/pg", type=MountType.TMPFS),)}, True),
    ],
    ids=["scanned after the stop", "cache", "agent", "other directory", "inner mount"],
)
def test_server_leaves_a_directory_that_will_not_hold_its_database(fields, is_in_use):
    world = TieWorld(content=FILES, spec=make_server_spec(DataMountKind.BIND, **fields), is_in_use=is_in_use)
    world.change_node(availability=Availability.DRAIN)
    assert world.where() == ["w2"]


@pytest.mark.parametrize(
    ("kind", "content"),
    [(DataMountKind.IMAGE, EMPTY), (DataMountKind.BIND, DirectoryContent.UNKNOWN)],
    ids=["data on a CSI volume", "NFS with root_squash"],
)
def test_server_whose_database_is_never_reported_can_move(kind, content):
    world = TieWorld(kind, content, make_server_spec(kind), is_in_use=True)
    world.change_node(availability=Availability.DRAIN)
    assert world.where() == ["w2"]


def test_server_that_was_found_to_use_another_directory_is_not_tied_by_its_spec():
    world = TieWorld(content=FILES, spec=make_server_spec(DataMountKind.BIND), is_in_use=True)
    share = DataMount("w1", DataMountKind.BIND, "/nfs", "db", 1, "/real", DATABASE, is_in_use=True, is_shared=True)
    world.commit(Create(share))
    world.change_node(availability=Availability.DRAIN)
    assert world.where() == ["w2"]


@pytest.mark.parametrize(("databases", "node"), [((), "w2"), (SERVED_SQLITE, "")])
def test_one_of_several_replicas_stays_only_with_a_sqlite_file_that_it_uses(databases, node):
    world = TieWorld(content=SQLITE, spec=make_spec(BIND, replicas=2), databases=databases)
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(1)
    assert {task.slot: task.node_id for task in world.live("db")} == {1: node, 2: "w2"}


@pytest.mark.parametrize(
    ("source", "databases", "node"),
    [("/srv/db/app", (), "w2"), ("/srv/db/app", SERVED_SQLITE, "w1"), ("/srv/db", (), "w1"), ("/srv/db2", (), "w1")],
)
def test_sqlite_file_in_the_directory_of_another_service_holds_only_its_users(source, databases, node):
    world = TieWorld(content=SQLITE, databases=databases)
    world.commit(Create(DataMount("w1", DataMountKind.BIND, source, "app", 1, "/data", FILES, has_sqlite_file=True)))
    world.change_node(availability=Availability.DRAIN)
    assert world.where() == [node]


@every_database
@pytest.mark.parametrize("at_most_one", [False, True])
def test_drain_leaves_a_database_running_until_it_is_given_up(at_most_one, content):
    world = TieWorld(DataMountKind.IMAGE, content, spec=make_spec(at_most_one=at_most_one))
    world.remove("load")
    world.change_node(availability=Availability.DRAIN)
    assert world.where() == ["w1"]
    assert f"the database in the image volume at {TARGET}" in str(compute_drain_progress(world.store, "w1").blocked)
    world.update(runtime=ContainerSpec("1", mounts=(Mount(TARGET, options=(ANYWHERE_VOLUME_OPTION,)),)))
    assert world.where() == ["w2"]


@pytest.mark.parametrize("at_most_one", [False, True])
@pytest.mark.parametrize("availability", [Availability.PAUSE, Availability.DRAIN])
def test_update_stops_a_database_only_when_its_successor_can_be_placed(at_most_one, availability):
    world = TieWorld(spec=make_spec(BIND, at_most_one=at_most_one))
    (old,) = world.running("db")
    world.change_node(availability=availability)
    world.update()
    assert world.task(old.id).is_up
    world.change_node(availability=Availability.ACTIVE)
    assert [(task.node_id, task.revision) for task in world.running("db")] == [("w1", 2)]


@every_database
def test_changed_constraint_leaves_a_database_running_under_a_new_leader(content):
    world = TieWorld(content=content)
    (old,) = world.running("db")
    world.update(placement=ON_W2)
    world.new_leader()
    assert find_unfit_tasks(world.store.node("w1"), world.store) == []
    world.pass_time(60)
    assert world.task(old.id).is_up and "needs node.hostname" in world.error()


def test_at_most_one_holds_when_the_tie_ends_during_a_held_update():
    world = TieWorld(spec=make_spec(BIND, at_most_one=True))
    world.update(placement=ON_W2)
    world.commit(*[Delete(Kind.DATA_MOUNT, record.id) for record in world.store.data_mounts.all()])
    world.settle()
    old, new = world.tasks("db")
    assert (old.status.state, new.desired) == (TaskState.RUNNING, TaskState.READY)
    world.pass_time(30)
    assert world.where() == ["w2"]


@every_database
def test_renamed_service_waits_for_the_database_in_its_bind_source(content):
    world = TieWorld(content=content)
    world.change_node(availability=Availability.PAUSE)
    redeploy(world, "postgres")
    assert world.where("postgres") == []
    world.change_node(availability=Availability.ACTIVE)
    assert world.where("postgres") == ["w1"]


def test_one_off_task_of_a_renamed_service_finds_the_database():
    world = TieWorld()
    world.remove("db")
    world.create(make_spec(BIND, name="pg", replicas=0))
    world.pass_time(30)
    service = world.service("pg")
    world.commit(Create(Task("once", service.id, service.revision, 1, one_off=OneOff(by="w1"))))
    world.settle()
    assert world.task("once").node_id == "w1"


def test_services_that_are_pinned_apart_may_use_the_same_path():
    world = TieWorld()
    world.create(pin(make_spec(BIND, name="standby"), "w2"))
    world.run()
    assert world.where("standby") == ["w2"]


@pytest.mark.parametrize("read_only", [(False, False), (True, False), (False, True)])
def test_new_services_with_one_bind_source_start_and_move_together(read_only):
    world = TieWorld()
    world.add_node("w3")
    world.add_node("w4")
    for name, flag in zip("ab", read_only, strict=True):
        world.create(make_spec(evolve(BIND, source="/srv/uploads", read_only=flag), name=name))
    world.run()
    (first,) = world.where("a")
    assert world.where("b") == [first]
    world.change_node(first, availability=Availability.DRAIN)
    assert world.where("a") == world.where("b") != [first]


def test_replicas_with_one_bind_source_stay_spread():
    world = TieWorld(content=FILES)
    world.add_node("w3")
    world.create(make_spec(BIND, name="web", replicas=3))
    world.run()
    before = {task.slot: task.node_id for task in world.running("web")}
    world.update("web")
    assert world.where("web") == ["w1", "w2", "w3"]
    assert {task.slot: task.node_id for task in world.running("web")} == before


@pytest.mark.parametrize(("content", "count"), [(DATABASE, 0), (SQLITE, 0), (FILES, 1)])
def test_named_rebalance_moves_files_but_no_database(content, count):
    world = TieWorld(content=content)
    moves = run_to_completion(find_rebalance_moves(world.store, [world.service("db")], 5, is_named=True))
    world.apply([start_task_move(move) for move in moves])
    world.pass_time(30)
    assert len(moves) == world.where().count("w2") == count


@pytest.mark.parametrize("event", ["lost", "drained"])
@pytest.mark.parametrize(("content", "target"), [(DATABASE, ""), (SQLITE, ""), (FILES, "w2")])
def test_what_if_predicts_whether_the_slot_moves(event, content, target):
    world = TieWorld(content=content)
    world.add_node("m1")
    manager = world.store.node("m1")
    world.commit(
        Update(evolve(manager, manager=RAFT_MEMBER, spec=evolve(manager.spec, availability=Availability.PAUSE)))
    )
    scenario = WhatIfScenario(**{event: frozenset({"w1"})})
    result = run_to_completion(
        predict_scenario(world.store.dump(), world.store.version, scenario, world.now, world.ids)
    )
    (task,) = [task for task in result.tasks if "db.1" in repr(task)]
    assert task.to == target and ("the database in" in task.text) == (not target)
    assert [outage.seconds for outage in result.outages if outage.service == "db" and target] == (
        [pytest.approx(310, abs=10)] if target and event == "lost" else []
    )


def test_scale_down_keeps_the_slot_with_the_database():
    world = TieWorld(content=FILES)
    world.scale(2, "db")
    world.run()
    world.commit(Create(DataMount("w2", DataMountKind.BIND, BIND.source, "db", 2, TARGET, DATABASE)))
    world.scale(1, "db")
    world.pass_time(30)
    assert world.where() == ["w2"]


def test_task_stays_with_the_database_of_its_sidecar():
    world = TieWorld(content=None, spec=make_spec(name="vpn"))
    spec = make_spec(BIND)
    runtime = evolve(spec.task.runtime, isolation=Isolation(network_of="service:vpn"))
    world.create(evolve(spec, task=evolve(spec.task, runtime=runtime)))
    world.pass_time(5)
    world.update("vpn")
    assert world.where("vpn") == ["w1"]


ACTIONS = {
    **{
        it.__name__: it
        for it in (TieWorld.update, TieWorld.new_leader, crash, roll_back, scale_to_zero_and_back, redeploy)
    },
    **{it.name: lambda world, it=it: world.change_node(availability=it) for it in Availability},
    **{it.name: lambda world, it=it: world.change_node(state=it) for it in (NodeState.DOWN, NodeState.READY)},
    "fence": lambda world: world.fence("w1"),
    "constraint": lambda world: world.update(placement=ON_W2),
    "image": lambda world: world.update(runtime=evolve(world.service("db").spec.task.runtime, image="2")),
}


@every_database
@given(st.sampled_from(list(MOUNTS)), st.booleans(), st.lists(st.sampled_from(list(ACTIONS)), max_size=6))
@example(DataMountKind.BIND, False, ["DRAIN", "roll_back"])
def test_database_never_runs_elsewhere_and_always_comes_back(content, kind, at_most_one, actions):
    world = TieWorld(kind, content, spec=make_spec(*MOUNTS[kind], at_most_one=at_most_one))
    for name in actions:
        ACTIONS[name](world)
    world.update(placement=Placement())
    world.change_node(availability=Availability.ACTIVE, state=NodeState.READY)
    assert world.where() == list(world.wrote["db"]) == ["w1"]
    # Not its revision, because a task is kept if a later revision has the same spec.
    assert world.store.spec_of(world.running("db")[0]) == world.service("db").spec


@pytest.mark.parametrize("action", [scale_to_zero_and_back, redeploy])
def test_last_report_of_a_lost_node_does_not_outrank_newer_data(action):
    world = TieWorld(DataMountKind.IMAGE, is_in_use=True, last_used_at=1.0)
    world.change_node(state=NodeState.DOWN)
    world.update(runtime=ContainerSpec("1", mounts=(Mount(TARGET, options=(ANYWHERE_VOLUME_OPTION,)),)))
    assert [task.node_id for task in world.live("db")] == ["w2"]
    world.commit(
        Create(DataMount("w2", DataMountKind.IMAGE, "beef", "db", 1, TARGET, DATABASE, last_used_at=world.now))
    )
    world.update(runtime=ContainerSpec("1"))
    action(world)
    assert [task.node_id for task in world.live("db")] == ["w2"]


def hold_update():
    """Return a world in which the database's update to another image has long been waiting for its paused node."""
    world = TieWorld()
    world.change_node(availability=Availability.PAUSE)
    world.update(runtime=ContainerSpec("2", mounts=(BIND,)))
    world.pass_time(200)
    return world


def test_held_update_waits_for_a_database_that_stops_slowly():
    world = hold_update()
    (old,) = world.running("db")
    world.stubborn.add(old.id)
    world.change_node(availability=Availability.ACTIVE)
    assert [task.desired for task in world.live("db")] == [TaskState.READY]
    world.report(old.id, TaskState.SHUTDOWN)
    world.pass_time(30)
    assert world.update_state("db") is UpdateState.COMPLETED


def test_stop_timeout_begins_when_a_held_update_continues():
    world, port = TieWorld(content=FILES), Port(80, 81)
    (old,) = world.running("db")
    world.create(pin(make_spec(name="other", ports=(port,)), "w1"))
    world.run()
    world.declare(make_spec(BIND, ports=(port,)))
    world.pass_time(200)
    world.stubborn.add(old.id)
    world.scale(0, "other")
    world.pass_time(30)
    assert [task.desired for task in world.live("db")] == [TaskState.READY]


def test_replacement_of_a_rejected_standby_does_not_start_beside_the_database():
    world = hold_update()
    world.refused.add("2")
    world.set_node("w1", availability=Availability.ACTIVE)
    world.pass_time(3)
    world.refused.clear()
    world.pass_time(900)
    assert len(world.running("db")) == 1


def test_two_databases_can_swap_their_host_ports():
    def publish(name, port):
        return pin(make_spec(evolve(BIND, source=f"/srv/{name}"), name=name, ports=(Port(80, port),)), "w1")

    world = TieWorld(spec=publish("db", 81))
    world.create(publish("other", 82))
    world.run()
    world.commit(Create(DataMount("w1", DataMountKind.BIND, "/srv/other", "other", 1, TARGET, DATABASE)))
    world.declare(publish("db", 82))
    world.declare(publish("other", 81))
    world.pass_time(120)
    assert world.update_state("db") is world.update_state("other") is UpdateState.COMPLETED
