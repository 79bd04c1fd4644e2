"""What `swarm what-if` foresees is what then happens."""

from __future__ import annotations

from collections import Counter

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus, Task
from swarm.model.specs import ClusterSettings, Dependency, Global, GlobalJob, Mode, Placement, Replicated, ReplicatedJob
from swarm.model.states import Availability, NodeState, Role
from swarm.plan.nodes.leases import SUCCESSOR_AFTER_S
from swarm.plan.slices import in_one_go
from swarm.plan.start_order.waits import LED_S
from swarm.plan.what_if.predict import NO_QUORUM, Happening, foresee, newcomers
from swarm.plan.what_if.results import Foresight
from swarm.plan.what_if.service_preview import PLANNERS
from tests.plan.volumes.migration_world import MovingWorld
from tests.plan.volumes.world import database
from tests.plan.world import CountingIds, World, spec
from tests.sim.storm import poison

HEARTBEAT_S = 2.0
SETTINGS = ClusterSettings(heartbeat_period_s=HEARTBEAT_S)


def made(nodes: str = "a b c", managers: str = "a") -> World:
    """A cluster with the real scheduler."""
    world = World(nodes, settings=SETTINGS, all=[planner() for planner in PLANNERS])
    for number, id in enumerate(managers.split(), 1):
        node = world.store.node(NodeId(id))
        assert node is not None
        world.commit(Update(evolve(node, role=Role.MANAGER, manager=ManagerStatus(RaftId(number), id))))
    return world


def service_of(world: World, task: Task) -> str:
    service = world.store.service(task.service_id)
    assert service is not None
    return service.spec.name


def foreseen(world: World, *, lost: str = "", drained: str = "", added: int = 0, leader: str = "") -> Foresight:
    version = world.store.version
    new = newcomers(next(iter(world.store.nodes())), added, 10, CountingIds("new"))
    happening = Happening(frozenset(map(NodeId, lost.split())), frozenset(map(NodeId, drained.split())), new)
    happening = evolve(happening, loses_leader=leader in lost.split())
    found = in_one_go(foresee(world.store.dump(), version, happening, world.now, CountingIds("p")))
    assert world.store.version == version
    return found


def test_a_lost_machine() -> None:
    world = made()
    world.create(spec("web", 3))
    world.create(spec("agent", mode=Global()))
    world.create(spec("db", placement=Placement(constraints=("node.hostname == c",))))
    world.pass_time(60)
    found = foreseen(world, lost="c")
    moved = {task.name: task for task in found.tasks}
    assert [*moved] == ["db.1", next(name for name in moved if name.startswith("web"))]
    web = moved[found.tasks[1].name]
    assert (web.origin, web.to in ("a", "b"), web.after_s) == ("c", True, 3 * HEARTBEAT_S)
    assert not moved["db.1"].to and "constraints not met" in moved["db.1"].text
    assert (found.staying, found.ending) == (1, 0), "the global service's task waits for its machine"
    assert foreseen(world, drained="c").ending == 1
    (outage,) = found.outages
    assert (outage.service, outage.seconds) == ("db", None)


def test_how_long_a_service_has_no_task() -> None:
    world = made()
    world.create(spec("db", placement=Placement(constraints=("node.hostname != a",))))
    world.pass_time(60)
    (outage,) = foreseen(world, lost=world.running("db")[0].node_id).outages
    assert outage.service == "db" and outage.seconds is not None and outage.seconds == 3 * HEARTBEAT_S
    assert not foreseen(world, drained=world.running("db")[0].node_id).outages


def test_only_a_new_leader_waits_for_reports_of_what_a_task_comes_after() -> None:
    world = made(managers="a b c")
    world.create(spec("db", placement=Placement(constraints=("node.hostname == a",))))
    web = spec("web", placement=Placement(constraints=("node.hostname != a",)))
    world.create(evolve(web, after=(Dependency("db"),), replace_after_s=0.0))
    world.pass_time(60)
    home = world.running("web")[0].node_id
    assert [task.after_s for task in foreseen(world, lost=home).tasks] == [0.0]
    assert [task.after_s for task in foreseen(world, drained=home).tasks] == [0.0]
    assert [task.after_s for task in foreseen(world, lost=home, leader=home).tasks] == [LED_S]


@pytest.mark.parametrize(("patience_s", "after_s"), [(None, 30.0), (0.0, 10.0)])
def test_a_new_leader_gives_the_former_one_time_to_find_it(patience_s: float | None, after_s: float) -> None:
    world = made(managers="a b c")
    world.create(evolve(spec("db"), replace_after_s=patience_s))
    world.pass_time(60)
    home = world.running("db")[0].node_id
    found = foreseen(world, lost=home, leader=home)
    assert [task.after_s for task in found.tasks] == [outage.seconds for outage in found.outages] == [after_s]


def test_a_large_cluster_notices_a_loss_later() -> None:
    """Its heartbeats are rarer."""
    world = made(" ".join(["a", *(f"n{number}" for number in range(319))]))
    world.create(spec("db", placement=Placement(constraints=("node.hostname != a",))))
    world.pass_time(60)
    (task,) = foreseen(world, lost=world.running("db")[0].node_id).tasks
    assert task.after_s == pytest.approx(3 * 4.0)


def test_without_a_quorum_nothing_is_replaced() -> None:
    world = made(managers="a b c")
    world.create(spec("web", 3))
    world.pass_time(60)
    found = foreseen(world, lost="a")
    assert (found.managers, found.managers_left, found.has_quorum) == (3, 2, True) and found.tasks[0].to
    found = foreseen(world, lost="a b")
    assert not found.has_quorum and {(task.to, task.text) for task in found.tasks} == {("", NO_QUORUM)}


def test_new_machines_take_what_waits() -> None:
    world = made("a b")
    world.create(spec("web", 5, placement=Placement(max_replicas=2)))
    world.create(spec("agent", mode=Global()))
    world.pass_time(60)
    found = foreseen(world, added=2)
    assert [(task.name, task.origin, task.to) for task in found.tasks if task.name.startswith("agent")] == [
        ("agent.new-1", "", "new-1"),
        ("agent.new-2", "", "new-2"),
    ]
    (web,) = [task for task in found.tasks if task.name.startswith("web")]
    assert web.to.startswith("new-")


@pytest.mark.parametrize(("patience_s", "after_s"), [(None, SUCCESSOR_AFTER_S), (60.0, 3 * HEARTBEAT_S + 60.0)])
def test_what_never_runs_twice_starts_again_once_the_lost_machine_has_surely_killed_it(
    patience_s: float | None, after_s: float
) -> None:
    world = made(managers="a b c")
    world.create(evolve(spec("db"), at_most_one=True, replace_after_s=patience_s))
    world.run()
    found = foreseen(world, lost=world.running("db")[0].node_id)
    (task,), (outage,) = found.tasks, found.outages
    assert task.to and task.after_s == pytest.approx(after_s) and outage.seconds == pytest.approx(after_s)


def test_data_that_leave_a_drained_machine() -> None:
    world = MovingWorld("w1 w2")
    world.create(database())
    world.run()
    (home,) = world.where()
    node = world.store.node(NodeId(home))
    assert node is not None
    world.commit(Update(evolve(node, role=Role.MANAGER, manager=ManagerStatus(RaftId(1), home))))
    (task,) = foreseen(world, drained=home).tasks
    world.set_node(home, availability=Availability.DRAIN)
    world.finish()
    assert (task.name, task.origin, [task.to]) == ("db.1", home, world.where()) and task.to != home


MODES: tuple[Mode, ...] = (Replicated(1), Replicated(3), Replicated(7), Global(), ReplicatedJob(2, 4), GlobalJob())
PLACEMENTS = (Placement(), Placement(max_replicas=2), Placement(constraints=("node.hostname != b",)))


@settings(max_examples=60)
@given(
    st.lists(
        st.tuples(st.sampled_from(MODES), st.sampled_from(PLACEMENTS), st.sampled_from((None, 60.0))),
        min_size=1,
        max_size=4,
    ),
    st.sets(st.sampled_from("bcde"), min_size=1, max_size=3),
    st.booleans(),
)
def test_the_same_tasks_move_when_it_happens(
    services: list[tuple[Mode, Placement, float | None]], nodes: set[str], is_drain: bool
) -> None:
    world = made("a b c d e")
    world.lasting = True
    for number, (mode, placement, patience_s) in enumerate(services):
        world.create(evolve(spec(f"s{number}", mode=mode, placement=placement), replace_after_s=patience_s))
    world.pass_time(60)
    who = " ".join(sorted(nodes))
    found = foreseen(world, drained=who) if is_drain else foreseen(world, lost=who)
    before = {task.id for task in world.store.tasks()}
    for node in sorted(nodes):
        if is_drain:
            world.set_node(node, availability=Availability.DRAIN)
        else:
            world.set_node(node, state=NodeState.DISCONNECTED)
    if not is_drain:
        world.pass_time(3 * HEARTBEAT_S)
        for node in sorted(nodes):
            world.set_node(node, state=NodeState.DOWN)
    world.pass_time(120)
    new = [task for task in world.store.tasks() if task.id not in before and task.is_live]
    names = Counter(f"{service_of(world, task)}.{task.slot}" for task in new)
    placed = Counter(service_of(world, task) for task in new if task.node_id)
    assert Counter(task.name for task in found.tasks) == names
    assert Counter(task.name.partition(".")[0] for task in found.tasks if task.to) == placed


@pytest.mark.parametrize("planner", poison.PLACES)
def test_a_service_that_a_planner_fails_on_is_skipped_as_on_the_leader(planner: str) -> None:
    """The exception ended the forecast, and crashed the actor `drills`."""
    world = made()
    world.create(spec("web", 3))
    world.create(poison.poisonous(planner, bug=0, replicas=3))
    world.pass_time(60)
    with poison.bugs():
        found = foreseen(world, lost="c")
    (web,) = [task for task in found.tasks if task.name.startswith("web")]
    assert web.to in ("a", "b")
