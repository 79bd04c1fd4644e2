"""Tests for quarantine. A planner that fails on one service identifies it, and plans all other services once that one
is excluded.
"""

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
from swarm.plan.networks.directory import NetworkDirectory
from swarm.plan.quarantine import PlanningError
from swarm.plan.reap import Reaper
from swarm.plan.scheduler import enforce
from swarm.plan.scheduler.enforce import ConstraintEnforcer
from swarm.plan.scheduler.memory import SchedulerMemory
from swarm.plan.scheduler.node_set import NodeSet
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.orchestrator import Orchestrator
from tests.plan.scheduler.world import World
from tests.plan.world import CountingIds, planners

SERVICES = ("bad", "fine", "good")


class Bug(Exception):
    pass


@pytest.fixture
def fails(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Return a helper that patches a product function to raise `Bug` on selected calls."""

    def fails_when(owner: Any, name: str, is_met: Callable[..., bool]) -> None:
        original = getattr(owner, name)

        def buggy(*args: Any) -> Any:
            if is_met(*args):
                raise Bug
            return original(*args)

        monkeypatch.setattr(owner, name, buggy)

    return fails_when


def list_planned_services(planner: Planner[Any], world: World, *aside: str) -> set[str]:
    """Return the services for which a new leader plans a change."""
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


def check_quarantine(planner: Planner[Any], world: World, make_buggy: Callable[[], None]) -> None:
    assert list_planned_services(planner, world) == set(SERVICES)
    make_buggy()
    with pytest.raises(PlanningError) as met:
        list_planned_services(planner, world)
    assert isinstance(met.value.__cause__, Bug)
    assert set(met.value.ids) == {"bad"}
    assert list_planned_services(planner, world, "bad") == {"fine", "good"}


@pytest.mark.parametrize("mode", [Replicated(3), Global()])
def test_orchestrator_quarantines_a_failing_service(mode: Replicated | Global, fails: Callable[..., None]) -> None:
    world = World()
    world.nodes(3)
    for name in SERVICES:
        world.service(name, mode=mode)
    bad = world.store.service(ServiceId("bad"))
    assert isinstance(bad, Service)
    (planner,) = (one for one in planners() if isinstance(one, Orchestrator) and one.owns(bad))
    check_quarantine(
        planner,
        world,
        lambda: fails(Orchestrator, "_make_context", lambda self, draft, service_id: service_id == "bad"),
    )


@pytest.mark.parametrize(("count", "node"), [(1, ""), (5, ""), (1, "n00")])
def test_scheduler_quarantines_a_failing_service(count: int, node: str, fails: Callable[..., None]) -> None:
    """Covers single tasks, groups of tasks, and tasks that are preassigned to a node."""
    world = World()
    world.nodes(2)
    for cpus, name in enumerate(SERVICES, 1):
        world.service(name, cpus=cpus)
        for slot in range(count):
            world.task(name, slot, node=node)

    def is_bad(self: Any, asked: Any, *others: Any) -> bool:
        return bool(asked.task.resources.reservations.nano_cpus == 10**9)

    check_quarantine(Scheduler(), world, lambda: fails(SchedulerMemory, "get_requirements", is_bad))


def test_scheduler_skips_a_quarantined_node(fails: Callable[..., None]) -> None:
    world = World()
    world.nodes(2)
    world.service("web")
    world.tasks("web", 4)
    scheduler = Scheduler()
    fails(NodeSet, "_reload_node", lambda self, id, view: id == "n00" and id not in self._aside)
    with pytest.raises(PlanningError) as met:
        list_planned_services(scheduler, world)
    assert set(met.value.ids) == {"n00"}
    memory, keys = scheduler.start(world.store, ("n00",))
    plan = scheduler.plan(world.store, tuple(keys), memory, world.now, CountingIds())
    assert {change.node_id for (change,) in plan.groups} == {NodeId("n01")}  # type: ignore[union-attr]  # assignments


def test_constraint_enforcer_quarantines_a_failing_service(fails: Callable[..., None]) -> None:
    world = World()
    world.node("n1")
    for name in SERVICES:
        world.service(name, constraints=("node.labels.zone == a",))
        world.task(name, 1, node="n1", state=TaskState.RUNNING)
    is_bad = lambda task, spec, node, view: task.service_id == "bad"  # noqa: E731
    check_quarantine(ConstraintEnforcer(), world, lambda: fails(enforce, "_describe_unmet_constraints", is_bad))


def test_reaper_quarantines_a_failing_service(fails: Callable[..., None]) -> None:
    world = World()
    world.node("n1")
    for name in SERVICES:
        world.service(name)
        world.task(name, 1, node="n1", state=TaskState.FAILED, desired=TaskState.REMOVE)
    check_quarantine(
        Reaper(), world, lambda: fails(reap, "_reap_revisions", lambda draft, service_id: service_id == "bad")
    )


def test_directory_reports_a_failing_service_once_and_again_on_recovery(
    monkeypatch: pytest.MonkeyPatch, fails: Callable[..., None]
) -> None:
    world, told = World(), list[tuple[str, str]]()
    for name in SERVICES:
        world.service(name)
    names = NetworkDirectory(lambda service_id, bug: told.append((service_id, type(bug).__name__)))
    with monkeypatch.context():
        fails(directory, "_build_service_entries", lambda view, service: service.id == "bad")
        for name in (*SERVICES, *SERVICES):
            names.update_service(world.store, ServiceId(name))
        assert told == [("bad", "Bug")]
        monkeypatch.undo()
    names.update_service(world.store, ServiceId("bad"))
    assert told == [("bad", "Bug"), ("bad", "NoneType")]
