"""Tests for rebalancing onto nodes that joined later. The result must match what the scheduler would choose from scratch."""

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
    NODE_STABLE_MIN_S,
    REBALANCE_MOVES_MAX,
    TaskMove,
    can_rebalance,
    cancel_task_move,
    compute_hourly_move_limit,
    find_rebalance_moves,
    is_cluster_stable,
    start_task_move,
)
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.slices import run_to_completion
from tests.plan.world import World, planners, spec


def iter_moves(view: StoreView, services: Iterable[Service], *, is_named: bool = False) -> Iterator[TaskMove]:
    return iter(run_to_completion(find_rebalance_moves(view, services, REBALANCE_MOVES_MAX, is_named=is_named)))


def make_scheduled_world(nodes: str, *services: ServiceSpec) -> World:
    """Return a world in which the real scheduler has placed these services."""
    world = World(nodes, all=[*planners(), Scheduler()])
    for service in services:
        world.create(service)
    world.run()
    return world


def rebalance(world: World, name: str = "", most: int = 200) -> int:
    """Carry out all moves one at a time, and return their number."""
    for number in range(most):
        services = [world.service(name)] if name else world.store.services()
        move = next(iter(run_to_completion(find_rebalance_moves(world.store, services, 1, is_named=bool(name)))), None)
        if move is None:
            return number
        before = {service.id: len(world.running(service.spec.name)) for service in world.store.services()}
        world.commit(start_task_move(move))
        world.run()
        assert before == {service.id: len(world.running(service.spec.name)) for service in world.store.services()}
        moved = world.task(move.task_id)
        assert moved.status.state is TaskState.SHUTDOWN, "it has moved"
    raise AssertionError("it does not end")


def count_tasks_by_node(world: World, name: str) -> Counter[str]:
    return Counter(str(task.node_id) for task in world.running(name))


@settings(max_examples=60, deadline=None)
@given(replicas=st.lists(st.integers(1, 9), min_size=1, max_size=4), before=st.integers(1, 3), late=st.integers(1, 3))
def test_rebalancing_converges_to_the_placement_of_a_fresh_cluster(replicas: list[int], before: int, late: int) -> None:
    names = [f"n{number}" for number in range(before + late)]
    services = [spec(f"s{at}", count) for at, count in enumerate(replicas)]
    world, fresh = (
        make_scheduled_world(" ".join(names[:before]), *services),
        make_scheduled_world(" ".join(names), *services),
    )
    for name in names[before:]:
        world.add_node(name)
    planned = len([*iter_moves(world.store, world.store.services())])
    assert rebalance(world) <= sum(replicas) and (planned > 0) == (
        count_tasks_by_service_and_node(world) != {} and planned > 0
    )
    for service in services:
        counts = [sorted(count_tasks_by_node(each, service.name).values()) for each in (world, fresh)]
        assert counts[0] == counts[1]
    assert [*iter_moves(world.store, world.store.services())] == []
    assert [*iter_moves(fresh.store, fresh.store.services())] == [], "what was just placed stays"


def count_tasks_by_service_and_node(world: World) -> dict[str, Counter[str]]:
    return {service.spec.name: count_tasks_by_node(world, service.spec.name) for service in world.store.services()}


def test_one_task_moves_at_a_time_and_the_new_one_runs_first() -> None:
    world = make_scheduled_world("n1", spec(replicas=4))
    world.add_node("n2")
    move = next(iter_moves(world.store, world.store.services()))
    assert (move.source, move.target, move.why) == (
        "n1",
        "n2",
        "tasks of this service: 4 on the old node, 0 on the new; tasks of all services: 4 on the old node, 0 on the new",
    )
    world.broken.add("1")
    world.commit(start_task_move(move))
    world.run()
    assert len(world.running()) == 4 and move.task_id in {task.id for task in world.running()}
    world.commit(cancel_task_move(move.task_id, "its replacement fails"))
    world.broken.clear()
    world.run()
    assert count_tasks_by_node(world, "web") == {"n1": 4}
    world.commit(start_task_move(move))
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
def test_restricted_services_move_only_when_named_explicitly(stays: ServiceSpec) -> None:
    world = make_scheduled_world("n1", evolve(stays, ports=()))
    world.add_node("n2")
    service = evolve(world.service(), spec=stays)
    assert [*iter_moves(world.store, [service])] == []
    if stays.task == spec().task:
        assert [*iter_moves(world.store, [service], is_named=True)]


def test_at_most_one_task_moves_stop_first() -> None:
    world = make_scheduled_world("n1", evolve(spec(replicas=2), at_most_one=True))
    world.add_node("n2")
    world.stubborn.update(task.id for task in world.tasks())
    move = next(iter_moves(world.store, world.store.services(), is_named=True))
    world.commit(start_task_move(move))
    world.run()
    assert len(world.running()) == 1
    world.stubborn.clear()
    world.run()
    assert count_tasks_by_node(world, "web") == {"n1": 1, "n2": 1}


def test_spread_preferences_take_priority() -> None:
    spread = Placement(preferences=("node.labels.zone",))
    world = World("", all=[*planners(), Scheduler()])
    for name, zone in (("n1", "a"), ("n2", "a")):
        world.add_node(name, labels={"zone": zone})
    world.create(spec(replicas=4, placement=spread))
    world.run()
    world.add_node("n3", labels={"zone": "b"})
    assert rebalance(world) == 2
    assert count_tasks_by_node(world, "web") == {"n1": 1, "n2": 1, "n3": 2}


def test_automatic_rebalancing_requires_a_quiet_cluster() -> None:
    world = make_scheduled_world("n1", spec(replicas=25))
    world.add_node("n2")
    assert not is_cluster_stable(world.store, Instant(world.now + NODE_STABLE_MIN_S - 1))
    assert is_cluster_stable(world.store, Instant(world.now + NODE_STABLE_MIN_S))
    world.set_node("n2", state=NodeState.DISCONNECTED)
    assert not is_cluster_stable(world.store, Instant(world.now + 2 * NODE_STABLE_MIN_S))
    assert compute_hourly_move_limit(world.service()) == 2


@pytest.mark.parametrize("why", ["no node", "another service", "restart delay"])
def test_indefinitely_pending_task_does_not_block_rebalancing(why: str) -> None:
    waiting = spec("late", restart=RestartPolicy(delay_s=1e6))
    match why:
        case "no node":
            waiting = spec("late", placement=Placement(("node.labels.gpu==yes",)))
        case "another service":
            waiting = evolve(waiting, after=(Dependency("db"),))
    world = make_scheduled_world("n1", spec(), waiting)
    if why == "restart delay":
        world.report(world.running("late")[0].id, TaskState.FAILED)
        world.run()
    assert world.running() and not world.running("late")
    assert is_cluster_stable(world.store, Instant(world.now + NODE_STABLE_MIN_S))
    world.scale(2)
    world.settle()
    assert not is_cluster_stable(world.store, Instant(world.now + NODE_STABLE_MIN_S)), "a task is about to start"


def test_moves_do_not_exceed_the_free_capacity_of_the_target() -> None:
    needs = ResourceRequirements(reservations=Resources(memory_bytes=2))
    world = World("", all=[*planners(), Scheduler()])
    world.add_node("n1", resources=Resources(memory_bytes=100))
    for name in ("a", "b"):
        world.create(spec(name, replicas=3, resources=needs))
    world.run()
    world.add_node("n2", resources=Resources(memory_bytes=3))
    assert len(list(iter_moves(world.store, world.store.services()))) == 1


def test_scan_of_many_services_yields_between_services() -> None:
    """In a large cluster the scan takes seconds, during which the leader would otherwise answer no heartbeats."""
    world = make_scheduled_world("n1", *[spec(f"s{at}", 2) for at in range(5)])
    assert len([*find_rebalance_moves(world.store, world.store.services(), 9)]) >= 5
    world.add_node("n2")
    found = tuple(iter_moves(world.store, world.store.services()))
    for most in (1, 2, 99):
        assert run_to_completion(find_rebalance_moves(world.store, world.store.services(), most)) == found[:most] != ()


def test_global_services_and_those_sharing_a_network_namespace_never_move() -> None:
    follower = ServiceSpec("web", TaskSpec(ContainerSpec("app", isolation=Isolation(network_of="service:vpn"))))
    found = [
        can_rebalance(Service(ServiceId("s"), it), is_named=True) for it in (spec(), spec(mode=Global()), follower)
    ]
    assert found == [True, False, False]


def test_nothing_moves_if_no_node_accepts_another_task() -> None:
    world = make_scheduled_world("a b", spec(replicas=2, placement=Placement(max_replicas=1)), spec("other", 1))
    assert [*iter_moves(world.store, [world.service()])] == []
