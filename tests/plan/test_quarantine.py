"""One service that a planner fails on: the planner says which, and decides on all others when that one is left out."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Service, Task
from swarm.model.specs import Global, Replicated
from swarm.model.states import TaskState
from swarm.plan import reap
from swarm.plan.base import Planner
from swarm.plan.networks import directory
from swarm.plan.networks.directory import Directory
from swarm.plan.quarantine import Stumbled
from swarm.plan.reap import Reaper
from swarm.plan.scheduler import enforce
from swarm.plan.scheduler.enforce import ConstraintEnforcer
from swarm.plan.scheduler.memory import SchedulerMemory
from swarm.plan.scheduler.node_set import Fleet
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.orchestrator import Orchestrator
from tests.plan.scheduler.world import World
from tests.plan.world import CountingIds, planners

SERVICES = ("bad", "fine", "good")


class Bug(Exception):
    pass


@pytest.fixture
def fails(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Gives a function of the product a bug that some of its calls meet."""

    def fails_when(owner: Any, name: str, is_met: Callable[..., bool]) -> None:
        original = getattr(owner, name)

        def buggy(*args: Any) -> Any:
            if is_met(*args):
                raise Bug
            return original(*args)

        monkeypatch.setattr(owner, name, buggy)

    return fails_when


def decided(planner: Planner[Any], world: World, *aside: str) -> set[str]:
    """The services about which a new leader decides something."""
    memory, found = planner.start(world.store, aside)
    keys = tuple(found)
    services: set[str] = set()
    while keys:
        plan = planner.plan(world.store, keys, memory, world.now, CountingIds())
        memory, keys = plan.memory, plan.again
        for change in (change for group in plan.groups for change in group):
            created = getattr(change, "object", None)
            id = TaskId(getattr(change, "task_id", "") or getattr(change, "id", ""))
            task = created if isinstance(created, Task) else world.store.task(id)
            services.add(task.service_id if task is not None else id.partition(".")[0])
    return services


def check(planner: Planner[Any], world: World, make_buggy: Callable[[], None]) -> None:
    assert decided(planner, world) == set(SERVICES)
    make_buggy()
    with pytest.raises(Stumbled) as met:
        decided(planner, world)
    assert isinstance(met.value.__cause__, Bug)
    assert set(met.value.ids) == {"bad"}
    assert decided(planner, world, "bad") == {"fine", "good"}


@pytest.mark.parametrize("mode", [Replicated(3), Global()])
def test_an_orchestrator(mode: Replicated | Global, fails: Callable[..., None]) -> None:
    world = World()
    world.nodes(3)
    for name in SERVICES:
        world.service(name, mode=mode)
    bad = world.store.service(ServiceId("bad"))
    assert isinstance(bad, Service)
    (planner,) = (one for one in planners() if isinstance(one, Orchestrator) and one.owns(bad))
    check(planner, world, lambda: fails(Orchestrator, "_context", lambda self, draft, service_id: service_id == "bad"))


@pytest.mark.parametrize(("count", "node"), [(1, ""), (5, ""), (1, "n00")])
def test_the_scheduler(count: int, node: str, fails: Callable[..., None]) -> None:
    """With single tasks, groups, and tasks that were made for their node."""
    world = World()
    world.nodes(2)
    for cpus, name in enumerate(SERVICES, 1):
        world.service(name, cpus=cpus)
        for slot in range(count):
            world.task(name, slot, node=node)

    def is_bad(self: Any, asked: Any, *others: Any) -> bool:
        return bool(asked.task.resources.reservations.nano_cpus == 10**9)

    check(Scheduler(), world, lambda: fails(SchedulerMemory, "need", is_bad))


def test_the_scheduler_passes_over_a_node_that_it_fails_on(fails: Callable[..., None]) -> None:
    world = World()
    world.nodes(2)
    world.service("web")
    world.tasks("web", 4)
    scheduler = Scheduler()
    fails(Fleet, "_read", lambda self, id, view: id == "n00" and id not in self._aside)
    with pytest.raises(Stumbled) as met:
        decided(scheduler, world)
    assert set(met.value.ids) == {"n00"}
    memory, keys = scheduler.start(world.store, ("n00",))
    plan = scheduler.plan(world.store, tuple(keys), memory, world.now, CountingIds())
    assert {change.node_id for (change,) in plan.groups} == {NodeId("n01")}  # type: ignore[union-attr]  # assignments


def test_the_enforcer(fails: Callable[..., None]) -> None:
    world = World()
    world.node("n1")
    for name in SERVICES:
        world.service(name, constraints=("node.labels.zone == a",))
        world.task(name, 1, node="n1", state=TaskState.RUNNING)
    is_bad = lambda task, spec, node, view: task.service_id == "bad"  # noqa: E731
    check(ConstraintEnforcer(), world, lambda: fails(enforce, "_unmet_constraints", is_bad))


def test_the_reaper(fails: Callable[..., None]) -> None:
    world = World()
    world.node("n1")
    for name in SERVICES:
        world.service(name)
        world.task(name, 1, node="n1", state=TaskState.FAILED, desired=TaskState.REMOVE)
    check(Reaper(), world, lambda: fails(reap, "_reap_revisions", lambda draft, service_id: service_id == "bad"))


def test_the_directory_tells_of_a_service_that_it_fails_on_once_and_when_it_is_read_again(
    monkeypatch: pytest.MonkeyPatch, fails: Callable[..., None]
) -> None:
    world, told = World(), list[tuple[str, str]]()
    for name in SERVICES:
        world.service(name)
    names = Directory(lambda service_id, bug: told.append((service_id, type(bug).__name__)))
    with monkeypatch.context():
        fails(directory, "_share_of_service", lambda service: service.id == "bad")
        for name in (*SERVICES, *SERVICES):
            names.service_changed(world.store, ServiceId(name))
        assert told == [("bad", "Bug")]
        monkeypatch.undo()
    names.service_changed(world.store, ServiceId("bad"))
    assert told == [("bad", "Bug"), ("bad", "NoneType")]
