"""Tests tasks for which no node was found: how they leave the queue, and how often their status is written."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.model.changes import Delete, Kind
from swarm.model.states import NodeState, TaskState
from swarm.plan.scheduler.turn import SchedulerRun
from tests.plan.scheduler.world import World


def test_a_task_of_a_deleted_service_leaves_the_queue() -> None:
    world = World()
    world.service("web")
    (id,) = world.tasks("web", 1)
    world.run()
    world.apply(Delete(Kind.SERVICE, "web"))
    world.node("n1")
    assert world.run() == 0
    assert world.get(id).node_id == ""


def test_a_deleted_task_leaves_the_queue() -> None:
    """In SwarmKit, the task stays queued for as long as its service exists."""
    world = World()
    world.service("web")
    (id,) = world.tasks("web", 1)
    world.run()
    world.apply(Delete(Kind.TASK, id))
    assert world.memory is not None
    assert not world.memory.groups and not world.memory.blocked


def test_unplaced_task_marked_for_shutdown_is_stopped_immediately() -> None:
    world = World()
    world.nodes(1)
    world.service("web", max_replicas=1)
    ids = world.tasks("web", 2)
    world.run()
    world.service("web", max_replicas=1)
    world.desire(ids[1], TaskState.SHUTDOWN)
    world.run()
    assert world.get(ids[1]).status.state is TaskState.SHUTDOWN
    assert world.get(ids[1]).status.message == "stopped before it was placed"
    assert world.get(ids[1]).node_id == ""


@pytest.mark.parametrize("node", ["", "n00"])
def test_tasks_to_be_stopped_or_removed_are_never_placed(node: str) -> None:
    world = World()
    world.nodes(1)
    world.service("web")
    stop = world.task("web", 1, node=node, desired=TaskState.SHUTDOWN)
    remove = world.task("web", 2, node=node, desired=TaskState.REMOVE)
    world.run()
    assert world.get(stop).status.state is TaskState.SHUTDOWN
    assert world.get(remove).status.state is TaskState.PENDING


def test_pending_status_is_written_only_on_change_and_at_most_once_a_second() -> None:
    world = World()
    world.node("n00", state=NodeState.DOWN)
    world.service("web")
    (id,) = world.tasks("web", 1)
    assert world.run() == 1
    world.node("n00", state=NodeState.UNKNOWN)
    assert world.run() == 0
    for number in range(1, 4):
        world.node(f"n0{number}", state=NodeState.DOWN)
        assert world.run() == 0
    assert world.wait(1.0) == 1
    assert world.error(id) == "no suitable node (4 nodes not available for new tasks)"
    assert not world.wake


def test_task_that_joins_a_blocked_group_gets_its_error_immediately() -> None:
    world = World()
    world.node("n00", state=NodeState.DOWN)
    world.service("web")
    world.tasks("web", 1)
    world.run()
    (late,) = world.tasks("web", 1)
    assert world.run() == 1
    assert world.error(late) == "no suitable node (1 node not available for new tasks)"


def test_pending_task_of_an_old_revision_is_placed_when_a_node_joins() -> None:
    """The update may be paused, so slots that still have the old revision must be placed like any other."""
    world = World()
    world.service("web")
    (old,) = world.tasks("web", 1)
    world.run()
    world.service("web", cpus=1)
    (new,) = world.tasks("web", 1)
    world.nodes(1)
    world.run()
    assert world.where(old) == world.where(new) == "n00"


def test_externally_placed_and_deleted_tasks_use_and_release_capacity() -> None:
    """A restored backup contains placed tasks that this cluster's scheduler has never seen."""
    world = World()
    world.node("n1", cpus=1)
    world.service("web", cpus=1)
    world.run()
    other = world.task("web", 1, node="n1", state=TaskState.RUNNING)
    ended = world.task("web", 2, state=TaskState.FAILED)
    waits, deleted = world.tasks("web", 2)
    world.run()
    assert (world.where(waits), world.where(deleted)) == ("", "")
    for id in (ended, deleted):
        world.apply(Delete(Kind.TASK, id))
    assert world.run() == 0
    world.apply(Delete(Kind.TASK, other))
    assert world.run() == 1
    assert world.where(waits) == "n1"


def test_joining_a_blocked_group_does_not_explain_its_other_tasks_again(monkeypatch: pytest.MonkeyPatch) -> None:
    told = 0
    original = SchedulerRun.explain

    def counted(*args: Any) -> None:
        nonlocal told
        told += 1
        original(*args)

    monkeypatch.setattr(SchedulerRun, "explain", counted)
    world = World()
    world.node("n1", cpus=1)
    world.service("web", cpus=2)
    for _ in range(20):
        world.tasks("web", 10)
        world.run()
    assert told == 200
