"""Tests how the scheduler handles assignments that were rejected, overtaken by other changes, or made by another leader."""

from __future__ import annotations

import pytest

from swarm.model.changes import Advance, Delete, Kind
from swarm.model.ids import Version
from swarm.model.specs import Global
from swarm.model.states import TaskState
from tests.plan.scheduler.world import GIB, World


def test_rejected_assignment_releases_its_resources_and_is_retried() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("web", memory=1 * GIB)
    (id,) = world.tasks("web", 1)
    world.lead()
    assert world.memory is not None
    plan = world.scheduler.plan(world.store, list(world.keys), world.memory, world.now, None)  # type: ignore[arg-type]
    world.desire(id, TaskState.COMPLETE)
    assert world.commit(list(plan.groups)) != [None]
    world.keys = {"web.1": None}
    world.run()
    assert world.where(id) == "n1"


@pytest.mark.parametrize("tasks", [1, 3])
def test_task_marked_for_removal_is_not_placed_before_its_event_arrives(tasks: int) -> None:
    """Regression test: the view is ahead of the events, so the task was assigned a node and then had its record deleted."""
    world = World()
    world.service("web")
    ids = world.tasks("web", tasks)
    world.lead()
    world.run()
    removed = [(Advance(id, desired=TaskState.REMOVE),) for id in ids]
    _, events = world.store.apply(removed, Version(world.store.version + 1))
    world.node("n1")
    world.run()
    assert [world.where(id) for id in ids] == [""] * tasks
    assert world.memory is not None
    for event in events:
        world.keys.update(dict.fromkeys(world.scheduler.dirty(event, world.memory)))
    world.run()
    assert not world.memory.groups


def test_preassigned_task_stopped_during_confirmation_releases_its_resources() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("everywhere", mode=Global(), memory=1 * GIB)
    world.service("web", memory=1 * GIB)
    made = world.task("everywhere", 0, node="n1")
    world.lead()
    assert world.memory is not None
    plan = world.scheduler.plan(world.store, list(world.keys), world.memory, world.now, None)  # type: ignore[arg-type]
    world.desire(made, TaskState.SHUTDOWN)
    assert world.commit(list(plan.groups)) != [None]
    other = world.task("web", 1)
    world.run()
    assert world.get(made).status.state is TaskState.SHUTDOWN
    assert world.where(other) == "n1"


def test_assignment_of_a_concurrently_deleted_task_releases_its_resources() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("web", memory=1 * GIB)
    first, second = world.task("web", 1), None
    world.lead()
    assert world.memory is not None
    plan = world.scheduler.plan(world.store, list(world.keys), world.memory, world.now, None)  # type: ignore[arg-type]
    world.apply(Delete(Kind.TASK, first))
    world.commit(list(plan.groups))
    second = world.task("web", 2)
    world.run()
    assert world.where(second) == "n1"


def test_node_deleted_during_an_assignment_is_not_used_again() -> None:
    world = World()
    world.nodes(2)
    world.service("web")
    (id,) = world.tasks("web", 1)
    world.lead()
    assert world.memory is not None
    plan = world.scheduler.plan(world.store, list(world.keys), world.memory, world.now, None)  # type: ignore[arg-type]
    world.remove_node("n00")
    world.commit(list(plan.groups))
    world.keys = {"web.1": None}
    world.run()
    assert world.where(id) == "n01"


def test_assignments_made_by_another_leader_are_accounted_for() -> None:
    world = World()
    world.nodes(2)
    world.service("web")
    first, second = world.tasks("web", 2)
    other = World()
    other.store = world.store
    other.lead()
    world.lead()
    assert world.memory is not None
    world.scheduler.plan(world.store, [], world.memory, world.now, None)  # type: ignore[arg-type]
    plan = other.scheduler.plan(world.store, ["+"], other.memory, world.now, None)  # type: ignore[arg-type]
    world.commit(list(plan.groups[:1]))
    world.run()
    assert {world.where(first), world.where(second)} == {"n00", "n01"}


def test_unrelated_status_report_does_not_affect_assignments() -> None:
    world = World()
    world.nodes(1)
    world.service("web")
    first, second = world.tasks("web", 2)
    world.run()
    world.apply(Advance(first, status=world.get(first).status))
    assert world.run() == 0
    assert world.where(second) == "n00"
