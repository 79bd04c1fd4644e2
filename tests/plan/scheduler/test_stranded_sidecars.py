"""A task that waits for another one's network where that will not come is given up."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Advance, Create, Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId, TaskId, Version
from swarm.model.states import TaskState
from swarm.plan.scheduler.stranded_sidecars import Pairs, PartedPlanner
from swarm.ports.entropy import SystemEntropy
from tests.plan.scheduler.test_sidecars import service
from tests.plan.volumes.world import World


@pytest.mark.parametrize(
    ("state", "is_apart", "is_given_up"),
    [
        (TaskState.ASSIGNED, True, True),
        (TaskState.PREPARING, True, True),
        (TaskState.READY, True, True),
        (TaskState.RUNNING, True, False),  # its node ends it with the network
        (TaskState.PREPARING, False, False),
        (TaskState.FAILED, True, False),
    ],
)
def test_only_what_has_yet_to_start_elsewhere_is_given_up(state: TaskState, is_apart: bool, is_given_up: bool) -> None:
    world = World("w1 w2")
    world.create(service("vpn", replicas=1))
    world.create(service("web", "service:vpn", 1))
    world.pass_time(5)
    (there,), (behind,) = world.live("vpn"), world.live("web")
    assert there.node_id == behind.node_id
    elsewhere = NodeId("w2" if there.node_id == "w1" else "w1")
    node_id = elsewhere if is_apart else there.node_id
    status = evolve(behind.status, state=state)
    world.commit(Create(evolve(behind, id=TaskId("waits"), node_id=node_id, status=status, version=Version(0))))
    planner = PartedPlanner()
    memory, keys = planner.start(world.store)
    plan = planner.plan(world.store, tuple(keys), memory, world.now, SystemEntropy())
    changes = [change for group in plan.groups for change in group]
    assert [change.task_id for change in changes if isinstance(change, Advance)] == ["waits"] * is_given_up
    for group in plan.groups:
        world.commit(*group)
    assert planner.plan(world.store, tuple(keys), memory, world.now, SystemEntropy()).groups == ()


def paired() -> World:
    """A world in which `web` and `mail` have the network of `vpn`, and `other` has its own."""
    world = World("w1 w2")
    for name, of in (("vpn", ""), ("web", "service:vpn"), ("mail", "service:vpn"), ("other", "")):
        world.create(service(name, of, 1))
    world.pass_time(5)
    return world


def woken(world: World, memory: Pairs, name: str) -> set[str]:
    """The names of the services that are examined when the task of this one gets its node."""
    (task,) = world.live(name)
    before, after = (
        evolve(task, status=evolve(task.status, state=it)) for it in (TaskState.PENDING, TaskState.ASSIGNED)
    )
    keys = set(PartedPlanner().dirty(Event(Kind.TASK, before, after), memory))
    return {it.spec.name for it in world.store.services() if it.id in keys}


def test_a_task_that_gets_its_node_has_itself_or_those_behind_it_examined() -> None:
    world = paired()
    memory, _ = PartedPlanner().start(world.store)
    assert [woken(world, memory, name) for name in ("vpn", "web", "other")] == [{"web", "mail"}, {"web"}, set()]
    (task,) = world.live("vpn")
    assert not PartedPlanner().dirty(Event(Kind.TASK, task, task), memory), "it had its node before"
    waiting = evolve(task, status=evolve(task.status, state=TaskState.PENDING))
    assert not PartedPlanner().dirty(Event(Kind.TASK, None, waiting), memory), "its node is not confirmed"


def test_a_service_that_is_removed_or_gets_its_own_network_follows_nobody() -> None:
    world, planner = paired(), PartedPlanner()
    memory, _ = planner.start(world.store)
    web, mail = world.service("web"), world.service("mail")
    planner.dirty(Event(Kind.SERVICE, web, evolve(web, spec=service("web"))), memory)
    assert woken(world, memory, "vpn") == {"mail"} and woken(world, memory, "web") == set()
    planner.dirty(Event(Kind.SERVICE, mail, None), memory)
    assert woken(world, memory, "vpn") == set() and memory.followers == {}


def test_a_service_that_is_set_aside_keeps_its_tasks() -> None:
    world, planner = paired(), PartedPlanner()
    (behind,) = world.live("web")
    elsewhere = NodeId("w2" if behind.node_id == "w1" else "w1")
    status = evolve(behind.status, state=TaskState.READY)
    world.commit(Create(evolve(behind, id=TaskId("waits"), node_id=elsewhere, status=status, version=Version(0))))
    for aside, given_up in (((), 1), ((behind.service_id,), 0)):
        memory, keys = planner.start(world.store, aside)
        assert len(planner.plan(world.store, tuple(keys), memory, world.now, SystemEntropy()).groups) == given_up
