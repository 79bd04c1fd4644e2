"""A task runs, or waits for a reason that holds; and no node holds more than it has."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import (
    GenericResource,
    Global,
    GlobalJob,
    Mode,
    NodeDescription,
    Placement,
    Port,
    ProcessSpec,
    Replicated,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import Availability, NodeState, Origin, TaskState
from swarm.model.store.store import Store
from swarm.testing.checks.capacity import crowded, fits, overfull
from swarm.testing.checks.convergence import unconverged
from swarm.testing.checks.updates import too_many_at_once

HAS = Resources(nano_cpus=4, memory_bytes=8, generic=(GenericResource("gpu", 2, ("a", "b")),))
GPU = ResourceRequirements(reservations=Resources(generic=(GenericResource("gpu", 1),)))
PLAIN = TaskSpec(ProcessSpec(("work",)))


def store_of(spec: TaskSpec, *tasks: Task, ports: tuple[Port, ...] = (), replicas: int = 1) -> Store:
    store = Store()
    whole = ServiceSpec("web", spec, Replicated(replicas), ports=ports)
    node = Node(NodeId("n"), status=NodeStatus(NodeState.READY), description=NodeDescription(resources=HAS))
    service = Create(Service(ServiceId("s"), whole)), Create(Revision(ServiceId("s"), RevisionNumber(1), whole))
    results, _ = store.apply([(Create(node),), service, *((Create(task),) for task in tasks)], Version(1))
    assert not any(results)
    return store


def task(slot: int, state: TaskState = TaskState.RUNNING, *items: str) -> Task:
    generic = (GenericResource("gpu", len(items), items),) if items else ()
    reason = Reason(ReasonCode.WAITING, "no room") if state is TaskState.PENDING else None
    place = NodeId("" if state is TaskState.PENDING else "n")
    status = TaskStatus(state)
    return Task(
        TaskId(f"t{slot}"),
        ServiceId("s"),
        RevisionNumber(1),
        Slot(slot),
        place,
        status=status,
        generic=generic,
        reason=reason,
    )


def node_of(store: Store) -> Node:
    found = store.node(NodeId("n"))
    assert found is not None
    return found


def test_what_tasks_hold_together_is_held_against_what_the_node_has() -> None:
    cpus = evolve(PLAIN, resources=ResourceRequirements(reservations=Resources(nano_cpus=2)))
    store = store_of(cpus, task(1), task(2))
    assert overfull(store, node_of(store)) == ""
    store = store_of(cpus, task(1), task(2), task(3))
    assert overfull(store, node_of(store)) == "cpu 6"
    store = store_of(cpus, task(1), task(2), task(3, TaskState.FAILED))
    assert overfull(store, node_of(store)) == ""


def test_an_item_and_a_host_port_are_there_once() -> None:
    store = store_of(evolve(PLAIN, resources=GPU), task(1, TaskState.RUNNING, "a"), task(2, TaskState.RUNNING, "a"))
    assert overfull(store, node_of(store)) == "item gpu/a 2"
    store = store_of(PLAIN, task(1), task(2), ports=(Port(80, 8080),))
    assert overfull(store, node_of(store)) == "port 8080 2"


def test_a_node_has_room_until_it_is_full_or_the_service_has_its_share_there() -> None:
    waits = task(3, TaskState.PENDING)
    store = store_of(evolve(PLAIN, resources=GPU), task(1, TaskState.RUNNING, "a"), waits)
    assert fits(store, waits, node_of(store))
    store = store_of(
        evolve(PLAIN, resources=GPU), task(1, TaskState.RUNNING, "a"), task(2, TaskState.RUNNING, "b"), waits
    )
    assert not fits(store, waits, node_of(store))
    store = store_of(evolve(PLAIN, placement=Placement(max_replicas=1)), task(1), waits)
    assert not fits(store, waits, node_of(store))
    assert not crowded(store, task(1))
    assert crowded(store, task(2))


def test_a_task_may_wait_only_while_no_node_has_room() -> None:
    waits = task(2, TaskState.PENDING)
    running = {"n": {"t1"}}
    store = store_of(PLAIN, task(1), waits, replicas=2)
    assert "nowhere without a reason that holds" in unconverged(store, running)
    full = evolve(PLAIN, placement=Placement(max_replicas=1))
    assert unconverged(store_of(full, task(1), waits, replicas=2), running) == ""
    assert "in 2 slots of 3" in unconverged(store_of(full, task(1), waits, replicas=3), running)


def test_what_runs_and_what_is_wanted_are_the_same() -> None:
    store = store_of(PLAIN, task(1))
    assert unconverged(store, {"n": {"t1"}}) == ""
    assert "that nobody wants" in unconverged(store, {"n": {"t1", "t9"}})
    store.apply([(Update(evolve(node_of(store), status=NodeStatus(NodeState.DOWN))),)], Version(2))
    assert unconverged(store, {"n": {"t1"}}) == "node n is DOWN"


@pytest.mark.parametrize(("parallelism", "says"), [(0, ""), (2, ""), (1, "replaces 2 tasks at a time, 1 are allowed")])
def test_an_update_replaces_no_more_at_a_time_than_its_service_allows(parallelism: int, says: str) -> None:
    steps = [evolve(task(slot, TaskState.ASSIGNED), origin=Origin.UPDATE, created_at=Instant(9)) for slot in (1, 2)]
    store = store_of(PLAIN, *steps, task(3), replicas=3)
    (service,) = store.services()
    changed = evolve(service, spec=evolve(service.spec, update=UpdateConfig(parallelism)))
    store.apply([(Update(changed),)], Version(2))
    assert says in too_many_at_once(store, TaskId("t1")) and bool(says) is bool(too_many_at_once(store, TaskId("t1")))
    assert too_many_at_once(store, TaskId("t3")) == ""


@pytest.mark.parametrize(("since", "is_seen"), [(7, True), (8.5, False)])
def test_an_update_may_not_have_seen_a_node_that_has_just_come_back(since: float, is_seen: bool) -> None:
    steps = [evolve(task(slot, TaskState.ASSIGNED), origin=Origin.UPDATE, created_at=Instant(9)) for slot in (1, 2)]
    store = store_of(PLAIN, *steps, replicas=2)
    is_back = NodeStatus(NodeState.READY, since=Instant(since))
    store.apply([(Update(evolve(node_of(store), status=is_back)),)], Version(2))
    assert bool(too_many_at_once(store, TaskId("t1"))) is is_seen


def test_an_update_went_on_elsewhere_while_a_node_was_away() -> None:
    """Seed 70037: what waited on the node goes on when it is back, beside what was replaced meanwhile."""
    steps = [evolve(task(slot, TaskState.ASSIGNED), origin=Origin.UPDATE, created_at=Instant(slot)) for slot in (1, 2)]
    store = store_of(PLAIN, *steps, replicas=2)
    assert too_many_at_once(store, TaskId("t1"))
    is_back = NodeStatus(NodeState.READY, since=Instant(3))
    store.apply([(Update(evolve(node_of(store), status=is_back)),)], Version(2))
    assert too_many_at_once(store, TaskId("t1")) == ""


def test_what_runs_on_a_drained_node_has_to_go_unless_there_is_no_room_elsewhere() -> None:
    waits = evolve(task(1, TaskState.PENDING), id=TaskId("next"))
    for tasks, says in (((task(1),), "where the constraints do not allow them"), ((task(1), waits), "")):
        store = store_of(PLAIN, *tasks)
        node = node_of(store)
        drained = evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN))
        store.apply([(Update(drained),)], Version(2))
        found = unconverged(store, {"n": {"t1"}})
        assert says in found and bool(says) is bool(found)


@pytest.mark.parametrize("mode", [Global(), GlobalJob()])
def test_a_paused_node_needs_no_task_of_a_global_service(mode: Mode) -> None:
    """Seed 9: a request to pause a node took effect after its client had left."""
    store = store_of(PLAIN, replicas=0)
    (service,) = store.services()
    store.apply([(Update(evolve(service, spec=evolve(service.spec, mode=mode))),)], Version(2))
    assert "['n']" in unconverged(store, {"n": set()})
    node = node_of(store)
    store.apply([(Update(evolve(node, spec=evolve(node.spec, availability=Availability.PAUSE))),)], Version(3))
    assert unconverged(store, {"n": set()}) == ""


def test_a_paused_node_keeps_the_old_task_of_a_global_service() -> None:
    store = store_of(PLAIN, task(0))
    (service,) = store.services()
    newer = evolve(service.spec, mode=Global(), task=evolve(PLAIN, force_update=1))
    store.apply([(Update(evolve(service, spec=newer)),)], Version(2))
    assert "older revision" in unconverged(store, {"n": {"t0"}})
    node = node_of(store)
    store.apply([(Update(evolve(node, spec=evolve(node.spec, availability=Availability.PAUSE))),)], Version(3))
    assert unconverged(store, {"n": {"t0"}}) == ""
