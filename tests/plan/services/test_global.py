"""Tests global services, which run one task on every eligible node."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Create, Delete, Kind
from swarm.model.ids import Instant, NodeId, ServiceId, Slot, TaskId
from swarm.model.objects import Task
from swarm.model.specs import Global, Placement, RestartPolicy, UpdateConfig
from swarm.model.states import Availability, NodeState, RestartCondition, TaskState, UpdateOrder, UpdateState
from swarm.plan.services import global_services
from swarm.plan.services.orchestrator import SLOT_CHANGES_PER_PLAN_MAX
from tests.plan.world import World, list_remaining_changes, spec


def world_with_global_service(nodes: str = "a b c", **fields: object) -> World:
    world = World(nodes)
    world.create(spec(mode=Global(), **fields))  # type: ignore[arg-type]
    world.run()
    return world


def nodes_running(world: World) -> list[str]:
    return sorted(task.node_id for task in world.running())


def test_every_node_gets_a_task_including_one_that_joins_later() -> None:
    world = world_with_global_service("a b")
    assert nodes_running(world) == ["a", "b"]
    world.add_node("c")
    world.run()
    assert nodes_running(world) == ["a", "b", "c"]
    assert not list_remaining_changes(world)


def test_each_global_service_gets_its_own_tasks() -> None:
    world = world_with_global_service("a b")
    world.create(spec("other", mode=Global()))
    world.run()
    assert len(world.running("other")) == 2
    world.add_node("c")
    world.run()
    assert len(world.running("other")) == 3 and len(world.running()) == 3


def test_tasks_of_a_removed_node_are_deleted() -> None:
    world = world_with_global_service("a b")
    world.remove_node("a")
    world.run()
    assert [task.node_id for task in world.tasks()] == ["b"]


def test_drained_node_skips_updates_and_gets_a_new_task_when_activated() -> None:
    world = world_with_global_service("a b")
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    assert nodes_running(world) == ["b"]
    world.declare(spec(mode=Global(), version="2"))
    world.pass_time(60)
    assert nodes_running(world) == ["b"]
    assert world.update_state() is UpdateState.COMPLETED
    world.set_node("a", availability=Availability.ACTIVE)
    world.run()
    assert nodes_running(world) == ["a", "b"]
    assert world.programs() == ["2", "2"]


@pytest.mark.parametrize("condition", list(RestartCondition))
def test_task_stopped_by_a_drain_returns_regardless_of_restart_condition(condition: RestartCondition) -> None:
    """In SwarmKit, the restart condition none left the node permanently without a task."""
    world = world_with_global_service("a b", restart=RestartPolicy(condition))
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    world.set_node("a", availability=Availability.ACTIVE)
    world.pass_time(10)
    assert nodes_running(world) == ["a", "b"]


def test_node_that_returns_from_down_keeps_its_task() -> None:
    world = world_with_global_service("a b")
    before = world.by_slot()
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(100)
    assert world.by_slot() == before
    world.set_node("a", state=NodeState.READY)
    world.run()
    assert world.by_slot() == before


def test_a_node_that_was_down_during_an_update_is_updated_when_it_returns() -> None:
    world = world_with_global_service("a b")
    world.set_node("a", state=NodeState.DOWN)
    world.declare(spec(mode=Global(), version="2"))
    world.pass_time(20)
    assert world.update_state() is UpdateState.COMPLETED
    world.set_node("a", state=NodeState.READY)
    world.pass_time(20)
    assert world.programs() == ["2", "2"]
    assert world.update_state() is UpdateState.COMPLETED


def test_update_step_that_outlasts_its_update_counts_in_the_next_one() -> None:
    """Two nodes return after an update continued without them: one in the middle of its step, and one with its old task."""
    world = world_with_global_service("a b c")
    world.set_node("c", state=NodeState.DOWN)
    world.declare(spec(mode=Global(), version="2"))
    world.settle()
    world.agents()  # the old task stops
    world.settle()
    world.place()
    (step,) = (task for task in world.live() if task.status.state < TaskState.RUNNING)
    assert step.desired is TaskState.RUNNING
    world.set_node(step.node_id, state=NodeState.DOWN)
    world.pass_time(60)
    assert world.update_state() is UpdateState.COMPLETED
    world.set_node(step.node_id, state=NodeState.READY)
    world.set_node("c", state=NodeState.READY)
    world.settle()
    assert [task.id for task in world.live() if task.status.state < TaskState.RUNNING] == [step.id]
    world.pass_time(60)
    assert world.programs() == ["2", "2", "2"]
    assert world.update_state() is UpdateState.COMPLETED


def test_paused_node_gets_no_new_or_replacement_tasks_until_activated() -> None:
    world = world_with_global_service("a b")
    world.set_node("a", availability=Availability.PAUSE)
    world.run()
    assert len(world.running()) == 2
    task = next(task for task in world.running() if task.node_id == "a")
    world.report(task.id, TaskState.FAILED)
    world.pass_time(10)
    assert nodes_running(world) == ["b"]
    world.declare(spec(mode=Global(), version="2"))
    world.pass_time(20)
    assert nodes_running(world) == ["b"]
    world.set_node("a", availability=Availability.ACTIVE)
    world.pass_time(10)
    assert world.programs() == ["2", "2"]


def test_constraints_select_the_nodes_and_track_label_changes() -> None:
    world = World("a b")
    world.label_node("a", disk="ssd")
    world.create(spec(mode=Global(), placement=Placement(constraints=("node.labels.disk == ssd",))))
    world.run()
    assert nodes_running(world) == ["a"]
    world.label_node("b", disk="ssd")
    world.label_node("a", disk="old")
    world.run()
    assert nodes_running(world) == ["b"]
    assert not list_remaining_changes(world)


def test_node_without_the_executor_gets_no_task() -> None:
    world = World("a b")
    node = world.store.node(NodeId("b"))
    assert node is not None
    from swarm.model.changes import Update

    world.commit(Update(evolve(node, description=evolve(node.description, executors=("docker",)))))
    world.create(spec(mode=Global()))
    world.run()
    assert nodes_running(world) == ["a"]
    world.commit(Update(evolve(node, version=world.store.node(node.id).version)))  # type: ignore[union-attr]  # it is there
    world.run()
    assert nodes_running(world) == ["a", "b"], "its executor has come"


def test_a_failed_task_is_replaced_on_its_node_after_the_delay() -> None:
    world = world_with_global_service("a b")
    task = next(task for task in world.running() if task.node_id == "a")
    world.report(task.id, TaskState.FAILED)
    world.pass_time(4.9)
    assert nodes_running(world) == ["b"]
    world.pass_time(0.2)
    assert nodes_running(world) == ["a", "b"]


def test_restart_none_stays_down_until_the_spec_changes() -> None:
    none = RestartPolicy(RestartCondition.NONE)
    world = world_with_global_service("a b", restart=none)
    task = next(task for task in world.running() if task.node_id == "a")
    world.report(task.id, TaskState.FAILED)
    world.pass_time(10)
    world.touch()
    world.new_leader()
    world.pass_time(10)
    assert nodes_running(world) == ["b"]
    world.declare(spec(mode=Global(), version="2", restart=none))
    world.pass_time(30)
    assert world.programs() == ["2", "2"]


def test_max_attempts_are_counted_by_node() -> None:
    world = world_with_global_service("a b", restart=RestartPolicy(delay_s=0, max_attempts=2))
    for _ in range(4):
        for task in world.running():
            if task.node_id == "a":
                world.report(task.id, TaskState.FAILED)
        world.new_leader()
        world.run()
    assert nodes_running(world) == ["b"]
    assert len([task for task in world.tasks() if task.node_id == "a"]) == 3


@pytest.mark.parametrize("order", list(UpdateOrder))
def test_a_rolling_update_goes_node_by_node(order: UpdateOrder) -> None:
    world = world_with_global_service()
    world.declare(spec(mode=Global(), version="2", update=UpdateConfig(delay_s=10, monitor_s=1, order=order)))
    world.run()
    assert sorted(world.programs()) == ["1", "1", "2"]
    world.pass_time(60)
    assert world.programs() == ["2"] * 3
    assert nodes_running(world) == ["a", "b", "c"]
    assert world.update_state() is UpdateState.COMPLETED
    assert not list_remaining_changes(world)


def test_task_whose_record_was_deleted_is_recreated() -> None:
    """In SwarmKit, a global task was not recreated after its record was deleted."""
    world = world_with_global_service("a b")
    world.commit(Delete(Kind.TASK, world.running()[0].id))
    world.run()
    assert nodes_running(world) == ["a", "b"]


def test_duplicate_task_on_a_node_is_stopped() -> None:
    world = world_with_global_service("a")
    extra = Task(TaskId("x"), ServiceId("s1"), world.service().revision, Slot(0), node_id=NodeId("a"))
    world.commit(Create(extra))
    world.new_leader()
    world.run()
    assert len(world.running()) == 1


def test_a_removed_service_leaves_nothing() -> None:
    world = world_with_global_service()
    world.remove()
    world.settle()
    assert {task.desired for task in world.store.tasks()} == {TaskState.REMOVE}
    world.run()
    assert not list(world.store.tasks())


def test_a_new_leader_changes_nothing() -> None:
    world = world_with_global_service()
    before = world.store.version
    world.new_leader()
    world.run()
    assert world.store.version == before


@pytest.mark.parametrize("gone", ["removed", "drained"])
def test_update_continues_when_the_node_being_updated_is_removed_or_drained(gone: str) -> None:
    world = World("a b c")
    world.create(spec(mode=Global()))
    world.run()
    world.declare(spec(mode=Global(), version="2"))
    world.settle()
    (step,) = (task for task in world.live() if task.status.state is TaskState.NEW)
    if gone == "removed":
        world.remove_node(step.node_id)
    else:
        world.set_node(step.node_id, availability=Availability.DRAIN)
    world.pass_time(60)
    assert world.programs() == ["2", "2"]
    assert world.update_state() is UpdateState.COMPLETED


def test_newest_task_of_a_node_is_identified_despite_leader_clock_skew() -> None:
    """Regression test: the leader mistook the previous task for the newest, so a task that had run out of attempts was
    recreated forever.
    """
    world = World("a")
    world.create(spec(mode=Global(), restart=RestartPolicy(delay_s=0, max_attempts=1)))
    world.run()
    world.rehearsal.now = Instant(world.now - 100)
    world.new_leader()
    for _ in range(2):
        (task,) = world.running()
        world.report(task.id, TaskState.FAILED)
        world.run()
    assert not world.live()
    assert len(world.tasks()) == 2


def test_planning_many_new_nodes_checks_each_only_a_few_times(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: every batch of 250 nodes caused all nodes to be checked again, which took quadratic time."""
    looks = 0
    original = global_services._reconcile_node

    def counted(*args: Any) -> Any:
        nonlocal looks
        looks += 1
        return original(*args)

    monkeypatch.setattr(global_services, "_reconcile_node", counted)
    world = World(" ".join(f"n{number}" for number in range(2_000)))
    world.create(spec(mode=Global()))
    world.settle()
    assert len(world.tasks()) == 2_000
    assert looks <= 4 * 2_000


def test_all_nodes_get_a_task_even_beyond_one_plans_budget() -> None:
    nodes = [f"n{number}" for number in range(SLOT_CHANGES_PER_PLAN_MAX + 5)]
    world = World(" ".join(nodes))
    world.settle()
    world.create(spec(mode=Global()))
    world.settle()
    assert sorted(task.node_id for task in world.live()) == sorted(nodes)
