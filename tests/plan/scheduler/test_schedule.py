"""Tests that the scheduler places tasks on the least loaded nodes in turn, and tries nodes where the service failed last."""

from __future__ import annotations

import pytest

from swarm.model.changes import Delete, Kind
from swarm.model.ids import NodeId
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import TaskState
from tests.plan.scheduler.world import GIB, World


# --- choosing nodes --------------------------------------------------------------------------------------------------
def test_tasks_of_one_service_go_to_the_least_loaded_nodes_in_turn() -> None:
    world = World()
    world.nodes(3)
    world.service("web")
    ids = world.tasks("web", 7)
    assert world.run() == 7
    assert world.spread("web") == {"n00": 3, "n01": 2, "n02": 2}
    assert [world.where(id) for id in ids] == ["n00", "n01", "n02", "n00", "n01", "n02", "n00"]
    task = world.get(ids[0])
    assert task.status.state is TaskState.ASSIGNED
    assert task.status.message == "assigned to a node"
    assert task.status.at == task.status.applied_at == world.now
    assert task.reason is not None
    assert task.reason.code is ReasonCode.PLACED
    assert "no task of this service, none in total" in task.reason.text


def test_scheduling_is_idempotent() -> None:
    world = World()
    world.nodes(2)
    world.service("web", max_replicas=1)
    world.tasks("web", 3)
    world.run()
    assert world.run() == 0
    world.lead()
    assert world.run() == 0


def test_new_tasks_and_tasks_desired_ready_are_placed_directly() -> None:
    world = World()
    world.nodes(1)
    world.service("web")
    new = world.task("web", 1, state=TaskState.NEW)
    waiting = world.task("web", 2, desired=TaskState.READY)
    world.run()
    assert world.where(new) == world.where(waiting) == "n00"
    assert world.get(waiting).desired is TaskState.READY


def test_existing_assignments_count_and_an_emptied_node_gets_the_next_task() -> None:
    world = World()
    world.nodes(3)
    world.service("web")
    there = [world.task("web", n + 1, node=f"n0{n}", state=TaskState.RUNNING) for n in range(2)]
    first = world.task("web", 3)
    world.run()
    assert world.where(first) == "n02"
    world.apply(Delete(Kind.TASK, there[0]))
    second = world.task("web", 4)
    world.run()
    assert world.where(second) == "n00"


def test_per_service_task_count_takes_precedence_over_total_count() -> None:
    world = World()
    world.nodes(5)
    world.service("one")
    world.service("two")
    world.tasks("one", 2)
    world.run()
    assert world.spread("one") == {"n00": 1, "n01": 1}
    world.tasks("two", 6)
    world.run()
    assert world.spread("two") == {"n00": 1, "n01": 1, "n02": 2, "n03": 1, "n04": 1}


def test_ties_are_broken_by_reserved_share_then_by_node_age() -> None:
    world = World()
    world.node("small", cpus=4, memory=4 * GIB)
    world.node("large", cpus=32, memory=32 * GIB)
    world.node("third", cpus=32, memory=32 * GIB)
    world.service("heavy", memory=2 * GIB)
    world.task("heavy", 1, node="small", state=TaskState.RUNNING)
    world.task("heavy", 2, node="large", state=TaskState.RUNNING)
    world.task("heavy", 3, node="third", state=TaskState.RUNNING)
    world.service("web")
    assert world.tasks("web", 1) and world.run()
    assert world.spread("web") == {"large": 1}


@pytest.mark.parametrize("reserving", [0, 1])
def test_single_task_services_are_spread_over_all_nodes(reserving: int) -> None:
    """This also holds when every other service has a reservation, because each still counts as one task."""
    world = World()
    world.nodes(10)
    for number in range(40):
        world.service(f"s{number}", cpus=number % 2 * reserving)
        world.tasks(f"s{number}", 1)
    world.run()
    assert {id: world.store.get_node_usage(NodeId(id)).active_tasks for id in (f"n{n:02d}" for n in range(10))} == {
        f"n{n:02d}": 4 for n in range(10)
    }


# --- recent failures -------------------------------------------------------------------------------------------------
def fail_slot_repeatedly(
    world: World, service: str, slot: int, times: int, state: TaskState = TaskState.FAILED
) -> list[str]:
    """Fail the slot's task `times` times, replacing it each time. Return the node that each task ran on."""
    where = []
    for _ in range(times):
        id = world.task(service, slot)
        world.run()
        where.append(world.where(id))
        world.status(id, state, TaskState.SHUTDOWN)
        world.run()
    return where


@pytest.mark.parametrize("state", [TaskState.FAILED, TaskState.REJECTED])
def test_node_is_avoided_after_five_failures_even_if_less_loaded(state: TaskState) -> None:
    world = World()
    world.nodes(2)
    world.service("full")
    for slot in range(3):
        world.task("full", slot + 1, node="n01", state=TaskState.RUNNING)
    world.service("web")
    assert fail_slot_repeatedly(world, "web", 1, 7, state) == ["n00"] * 5 + ["n01"] * 2
    world.service("other")
    (other,) = world.tasks("other", 1)
    world.run()
    assert world.where(other) == "n00", "failures count for their own service"


def test_failures_are_counted_by_revision() -> None:
    world = World()
    world.nodes(2)
    world.service("full")
    world.task("full", 1, node="n01", state=TaskState.RUNNING)
    world.service("web")
    assert fail_slot_repeatedly(world, "web", 1, 6)[-1] == "n01"
    world.service("web", cpus=1)
    assert fail_slot_repeatedly(world, "web", 1, 1) == ["n00"]


def test_failures_are_forgotten_after_five_minutes() -> None:
    world = World()
    world.nodes(2)
    world.service("full")
    world.task("full", 1, node="n01", state=TaskState.RUNNING)
    world.service("web")
    assert fail_slot_repeatedly(world, "web", 1, 6)[-1] == "n01"
    world.wait(299.0)
    assert fail_slot_repeatedly(world, "web", 2, 1) == ["n01"]
    world.wait(2.0)
    assert fail_slot_repeatedly(world, "web", 3, 1) == ["n00"]


def test_failures_are_forgotten_for_a_large_service_too() -> None:
    """Regression test: a large service has its own pool, whose ranks include the failures, so the node got no more
    tasks until one exited there.
    """
    world = World()
    world.nodes(2)
    world.service("web")
    tasks = world.tasks("web", 40)
    world.run()
    for id in tasks:
        world.status(id, TaskState.RUNNING)
    for id in [id for id in tasks if world.where(id) == "n00"][:6]:
        world.status(id, TaskState.FAILED, TaskState.SHUTDOWN)
    (faulty,) = world.tasks("web", 1)
    world.run()
    assert world.where(faulty) == "n01"
    world.wait(301.0)
    (later,) = world.tasks("web", 1)
    world.run()
    assert world.where(later) == "n00"


def test_new_leader_ignores_old_failures() -> None:
    """Regression test: a new leader read a service's whole history and avoided a node because of failures from days
    earlier.
    """
    world = World()
    world.nodes(2)
    world.service("full")
    world.task("full", 1, node="n01", state=TaskState.RUNNING)
    world.service("web")
    assert fail_slot_repeatedly(world, "web", 1, 5) == ["n00"] * 5
    world.wait(301.0)
    world.lead()
    assert fail_slot_repeatedly(world, "web", 2, 1) == ["n00"]


def test_stopped_completed_and_orphaned_tasks_are_not_failures() -> None:
    world = World()
    world.nodes(2)
    world.service("full")
    world.task("full", 1, node="n01", state=TaskState.RUNNING)
    world.service("web")
    for state in (TaskState.SHUTDOWN, TaskState.COMPLETE, TaskState.ORPHANED):
        assert fail_slot_repeatedly(world, "web", 1, 4, state) == ["n00"] * 4


def test_new_leader_recovers_recent_failures_from_the_store() -> None:
    """SwarmKit forgets these failures."""
    world = World()
    world.nodes(2)
    world.service("full")
    world.task("full", 1, node="n01", state=TaskState.RUNNING)
    world.service("web")
    fail_slot_repeatedly(world, "web", 1, 5)
    world.lead()
    assert fail_slot_repeatedly(world, "web", 1, 1) == ["n01"]


@pytest.mark.parametrize("entries", [2, 5])
def test_small_cache_limits_do_not_change_placement(entries: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.plan.scheduler.memory.POOL_ENTRIES_MAX", entries)
    monkeypatch.setattr("swarm.plan.scheduler.memory.CACHED_REQUIREMENTS_MAX", 2)
    world = World()
    world.nodes(3)
    for number in range(4):
        world.service(f"s{number}", cpus=number / 10)
    for _ in range(2):
        for number in range(4):
            world.tasks(f"s{number}", 3)
        world.run()
    assert [world.spread(f"s{number}") for number in range(4)] == [{"n00": 2, "n01": 2, "n02": 2}] * 4
