"""Tests that a sidecar is rejected if it waits for its target's network on a node where the target will not run."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Advance, Create, Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId, TaskId, Version
from swarm.model.states import TaskState
from swarm.plan.scheduler.stranded_sidecars import SidecarIndex, StrandedSidecarPlanner
from swarm.ports.entropy import SystemEntropy
from tests.plan.scheduler.test_sidecars import service
from tests.plan.volumes.world import World


@pytest.mark.parametrize(
    ("state", "is_apart", "is_given_up"),
    [
        (TaskState.ASSIGNED, True, True),
        (TaskState.PREPARING, True, True),
        (TaskState.READY, True, True),
        (TaskState.RUNNING, True, False),  # its node stops it when the network goes away
        (TaskState.PREPARING, False, False),
        (TaskState.FAILED, True, False),
    ],
)
def test_only_unstarted_sidecars_on_another_node_are_rejected(
    state: TaskState, is_apart: bool, is_given_up: bool
) -> None:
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
    planner = StrandedSidecarPlanner()
    memory, keys = planner.start(world.store)
    plan = planner.plan(world.store, tuple(keys), memory, world.now, SystemEntropy())
    changes = [change for group in plan.groups for change in group]
    assert [change.task_id for change in changes if isinstance(change, Advance)] == ["waits"] * is_given_up
    for group in plan.groups:
        world.commit(*group)
    assert planner.plan(world.store, tuple(keys), memory, world.now, SystemEntropy()).groups == ()


def world_with_sidecars() -> World:
    """Return a world in which `web` and `mail` share the network of `vpn`, and `other` has its own."""
    world = World("w1 w2")
    for name, of in (("vpn", ""), ("web", "service:vpn"), ("mail", "service:vpn"), ("other", "")):
        world.create(service(name, of, 1))
    world.pass_time(5)
    return world


def find_dirtied_services(world: World, memory: SidecarIndex, name: str) -> set[str]:
    """Return the names of the services that are replanned when this service's task is assigned to a node."""
    (task,) = world.live(name)
    before, after = (
        evolve(task, status=evolve(task.status, state=it)) for it in (TaskState.PENDING, TaskState.ASSIGNED)
    )
    keys = set(StrandedSidecarPlanner().dirty(Event(Kind.TASK, before, after), memory))
    return {it.spec.name for it in world.store.services() if it.id in keys}


def test_assigning_a_task_dirties_its_sidecars_or_the_sidecar_itself() -> None:
    world = world_with_sidecars()
    memory, _ = StrandedSidecarPlanner().start(world.store)
    assert [find_dirtied_services(world, memory, name) for name in ("vpn", "web", "other")] == [
        {"web", "mail"},
        {"web"},
        set(),
    ]
    (task,) = world.live("vpn")
    assert not StrandedSidecarPlanner().dirty(Event(Kind.TASK, task, task), memory), "it had its node before"
    waiting = evolve(task, status=evolve(task.status, state=TaskState.PENDING))
    assert not StrandedSidecarPlanner().dirty(Event(Kind.TASK, None, waiting), memory), "its node is not confirmed"


def test_removed_service_or_one_with_its_own_network_is_no_longer_tracked() -> None:
    world, planner = world_with_sidecars(), StrandedSidecarPlanner()
    memory, _ = planner.start(world.store)
    web, mail = world.service("web"), world.service("mail")
    planner.dirty(Event(Kind.SERVICE, web, evolve(web, spec=service("web"))), memory)
    assert (
        find_dirtied_services(world, memory, "vpn") == {"mail"} and find_dirtied_services(world, memory, "web") == set()
    )
    planner.dirty(Event(Kind.SERVICE, mail, None), memory)
    assert find_dirtied_services(world, memory, "vpn") == set() and memory.followers == {}


def test_quarantined_service_keeps_its_tasks() -> None:
    world, planner = world_with_sidecars(), StrandedSidecarPlanner()
    (behind,) = world.live("web")
    elsewhere = NodeId("w2" if behind.node_id == "w1" else "w1")
    status = evolve(behind.status, state=TaskState.READY)
    world.commit(Create(evolve(behind, id=TaskId("waits"), node_id=elsewhere, status=status, version=Version(0))))
    for aside, given_up in (((), 1), ((behind.service_id,), 0)):
        memory, keys = planner.start(world.store, aside)
        assert len(planner.plan(world.store, tuple(keys), memory, world.now, SystemEntropy()).groups) == given_up
