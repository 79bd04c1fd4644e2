"""Which tasks move to nodes that came late: the same places that the scheduler finds when it starts afresh."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.ids import Instant, ServiceId
from swarm.model.objects import Service
from swarm.model.specs import (
    ContainerSpec,
    Dependency,
    Global,
    Isolation,
    Mount,
    Placement,
    Port,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.rebalance import (
    MOVES_MAX,
    STAYED_S,
    Move,
    begin,
    call_off,
    first_moves,
    is_quiet,
    may_move,
    most_an_hour,
)
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.slices import in_one_go
from tests.plan.world import World, planners, spec


def moves(view: StoreView, services: Iterable[Service], *, is_named: bool = False) -> Iterator[Move]:
    return iter(in_one_go(first_moves(view, services, MOVES_MAX, is_named=is_named)))


def begun(nodes: str, *services: ServiceSpec) -> World:
    """A world in which the real scheduler has placed these services."""
    world = World(nodes, all=[*planners(), Scheduler()])
    for service in services:
        world.create(service)
    world.run()
    return world


def rebalance(world: World, name: str = "", most: int = 200) -> int:
    """Carry out all moves, one after the other. Returns their number."""
    for number in range(most):
        services = [world.service(name)] if name else world.store.services()
        move = next(iter(in_one_go(first_moves(world.store, services, 1, is_named=bool(name)))), None)
        if move is None:
            return number
        before = {service.id: len(world.running(service.spec.name)) for service in world.store.services()}
        world.commit(begin(move))
        world.run()
        assert before == {service.id: len(world.running(service.spec.name)) for service in world.store.services()}
        moved = world.task(move.task_id)
        assert moved.status.state is TaskState.SHUTDOWN, "it has moved"
    raise AssertionError("it does not end")


def places(world: World, name: str) -> Counter[str]:
    return Counter(str(task.node_id) for task in world.running(name))


@settings(max_examples=60, deadline=None)
@given(replicas=st.lists(st.integers(1, 9), min_size=1, max_size=4), before=st.integers(1, 3), late=st.integers(1, 3))
def test_it_ends_where_the_scheduler_would_begin(replicas: list[int], before: int, late: int) -> None:
    names = [f"n{number}" for number in range(before + late)]
    services = [spec(f"s{at}", count) for at, count in enumerate(replicas)]
    world, fresh = begun(" ".join(names[:before]), *services), begun(" ".join(names), *services)
    for name in names[before:]:
        world.add_node(name)
    planned = len([*moves(world.store, world.store.services())])
    assert rebalance(world) <= sum(replicas) and (planned > 0) == (places_of(world) != {} and planned > 0)
    for service in services:
        counts = [sorted(places(each, service.name).values()) for each in (world, fresh)]
        assert counts[0] == counts[1]
    assert [*moves(world.store, world.store.services())] == []
    assert [*moves(fresh.store, fresh.store.services())] == [], "what was just placed stays"


def places_of(world: World) -> dict[str, Counter[str]]:
    return {service.spec.name: places(world, service.spec.name) for service in world.store.services()}


def test_one_task_moves_at_a_time_and_the_new_one_runs_first() -> None:
    world = begun("n1", spec(replicas=4))
    world.add_node("n2")
    move = next(moves(world.store, world.store.services()))
    assert (move.source, move.target, move.why) == (
        "n1",
        "n2",
        "4 of its service on the old node, 0 on the new; 4 and 0 tasks in all",
    )
    world.broken.add("1")
    world.commit(begin(move))
    world.run()
    assert len(world.running()) == 4 and move.task_id in {task.id for task in world.running()}
    world.commit(call_off(move.task_id, "its replacement fails"))
    world.broken.clear()
    world.run()
    assert places(world, "web") == {"n1": 4}
    world.commit(begin(move))
    world.run()
    (moved,) = (task for task in world.running() if task.node_id == "n2")
    assert moved.reason is not None and move.why in moved.reason.text, "`svc why` says what moved it"


@pytest.mark.parametrize(
    "stays",
    [
        evolve(spec(replicas=4), at_most_one=True),
        evolve(spec(replicas=4), ports=(Port(80, 8080),)),
        evolve(spec(replicas=4), task=evolve(spec().task, runtime=ContainerSpec("db", mounts=(Mount("/d", "data"),)))),
    ],
    ids=["at most one", "port of the node", "local volume"],
)
def test_some_tasks_move_only_if_they_are_named(stays: ServiceSpec) -> None:
    world = begun("n1", evolve(stays, ports=()))
    world.add_node("n2")
    service = evolve(world.service(), spec=stays)
    assert [*moves(world.store, [service])] == []
    if stays.task == spec().task:
        assert [*moves(world.store, [service], is_named=True)]


def test_what_never_runs_twice_stops_first_when_it_moves() -> None:
    world = begun("n1", evolve(spec(replicas=2), at_most_one=True))
    world.add_node("n2")
    world.stubborn.update(task.id for task in world.tasks())
    move = next(moves(world.store, world.store.services(), is_named=True))
    world.commit(begin(move))
    world.run()
    assert len(world.running()) == 1
    world.stubborn.clear()
    world.run()
    assert places(world, "web") == {"n1": 1, "n2": 1}


def test_preferred_labels_come_first() -> None:
    spread = Placement(preferences=("node.labels.zone",))
    world = World("", all=[*planners(), Scheduler()])
    for name, zone in (("n1", "a"), ("n2", "a")):
        world.add_node(name, labels={"zone": zone})
    world.create(spec(replicas=4, placement=spread))
    world.run()
    world.add_node("n3", labels={"zone": "b"})
    assert rebalance(world) == 2
    assert places(world, "web") == {"n1": 1, "n2": 1, "n3": 2}


def test_tasks_move_by_themselves_when_all_is_quiet() -> None:
    world = begun("n1", spec(replicas=25))
    world.add_node("n2")
    assert not is_quiet(world.store, Instant(world.now + STAYED_S - 1))
    assert is_quiet(world.store, Instant(world.now + STAYED_S))
    world.set_node("n2", state=NodeState.DISCONNECTED)
    assert not is_quiet(world.store, Instant(world.now + 2 * STAYED_S))
    assert most_an_hour(world.service()) == 2


@pytest.mark.parametrize("why", ["no node", "another service", "restart delay"])
def test_what_waits_for_ever_keeps_no_other_task_where_it_is(why: str) -> None:
    waiting = spec("late", restart=RestartPolicy(delay_s=1e6))
    match why:
        case "no node":
            waiting = spec("late", placement=Placement(("node.labels.gpu==yes",)))
        case "another service":
            waiting = evolve(waiting, after=(Dependency("db"),))
    world = begun("n1", spec(), waiting)
    if why == "restart delay":
        world.report(world.running("late")[0].id, TaskState.FAILED)
        world.run()
    assert world.running() and not world.running("late")
    assert is_quiet(world.store, Instant(world.now + STAYED_S))
    world.scale(2)
    world.settle()
    assert not is_quiet(world.store, Instant(world.now + STAYED_S)), "a task is about to start"


def test_no_more_tasks_move_to_a_node_than_it_has_room_for() -> None:
    needs = ResourceRequirements(reservations=Resources(memory_bytes=2))
    world = World("", all=[*planners(), Scheduler()])
    world.add_node("n1", resources=Resources(memory_bytes=100))
    for name in ("a", "b"):
        world.create(spec(name, replicas=3, resources=needs))
    world.run()
    world.add_node("n2", resources=Resources(memory_bytes=3))
    assert len(list(moves(world.store, world.store.services()))) == 1


def test_a_look_at_many_services_lets_others_work_in_between() -> None:
    """On the leader it takes seconds in a large cluster, in which no heartbeat would be answered."""
    world = begun("n1", *[spec(f"s{at}", 2) for at in range(5)])
    assert len([*first_moves(world.store, world.store.services(), 9)]) >= 5
    world.add_node("n2")
    found = tuple(moves(world.store, world.store.services()))
    for most in (1, 2, 99):
        assert in_one_go(first_moves(world.store, world.store.services(), most)) == found[:most] != ()


def test_global_services_and_those_with_another_network_never_move() -> None:
    follower = ServiceSpec("web", TaskSpec(ContainerSpec("app", isolation=Isolation(network_of="service:vpn"))))
    found = [may_move(Service(ServiceId("s"), it), is_named=True) for it in (spec(), spec(mode=Global()), follower)]
    assert found == [True, False, False]


def test_nothing_moves_while_no_node_takes_another_task() -> None:
    world = begun("a b", spec(replicas=2, placement=Placement(max_replicas=1)), spec("other", 1))
    assert [*moves(world.store, [world.service()])] == []
