"""Tests for replicated services: creation, scaling, restarts, node failures, and removal."""

from __future__ import annotations

import pytest

from swarm.model.specs import RestartPolicy
from swarm.model.states import Availability, NodeState, RestartCondition, TaskState
from swarm.plan.reap import Reaper
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.services.restart import NODE_LOSS_STATES
from tests.plan.world import World, list_remaining_changes, spec


def start_replicated_service(replicas: int = 3, nodes: str = "a b c", **fields: object) -> World:
    world = World(nodes)
    world.create(spec(replicas=replicas, **fields))  # type: ignore[arg-type]
    world.run()
    assert len(world.running()) == replicas
    assert not list_remaining_changes(world)
    return world


def test_a_new_service_gets_a_task_for_each_slot() -> None:
    world = start_replicated_service(3)
    assert world.by_slot() == {1: ["t1"], 2: ["t2"], 3: ["t3"]}
    assert {task.status.state for task in world.tasks()} == {TaskState.RUNNING}


def test_scale_up_uses_the_lowest_free_slot_numbers() -> None:
    world = start_replicated_service(1)
    world.scale(3)
    world.run()
    assert sorted(world.by_slot()) == [1, 2, 3]
    assert len(world.tasks()) == 3


def test_scale_down_removes_and_reaps() -> None:
    world = start_replicated_service(3)
    world.scale(1)
    world.settle()
    removed = [task for task in world.tasks() if task.desired is TaskState.REMOVE]
    assert len(removed) == 2
    assert all(task.reason and "scaled down" in task.reason.text for task in removed)
    world.run()
    assert len(world.tasks()) == 1
    assert not list_remaining_changes(world)


def test_records_of_a_scaled_down_slot_stay_until_its_task_has_stopped() -> None:
    """In SwarmKit, any write to the service deleted the records of tasks that were still running."""
    world = start_replicated_service(3)
    world.stubborn = {task.id for task in world.tasks()}
    world.scale(1)
    world.run()
    world.touch()
    world.run()
    assert len(world.tasks()) == 3
    world.stubborn.clear()
    world.run()
    assert len(world.tasks()) == 1


@pytest.mark.parametrize("condition", list(RestartCondition))
def test_quick_scale_down_and_up_restores_all_replicas(condition: RestartCondition) -> None:
    """In SwarmKit, scaling 3 -> 1 -> 3 with the restart condition `none` permanently left only one replica."""
    world = start_replicated_service(3, restart=RestartPolicy(condition, delay_s=0))
    world.scale(1)
    world.settle()
    world.scale(3)
    world.run()
    assert len(world.running()) == 3
    assert sorted(world.by_slot()) == [1, 2, 3]


def test_new_task_waits_for_the_previous_task_of_its_slot_to_stop() -> None:
    world = start_replicated_service(2)
    world.stubborn = {"t2"}  # type: ignore[arg-type]
    world.scale(1)
    world.run()
    world.scale(2)
    world.run()
    waiting = next(task for task in world.live() if task.slot == 2)
    assert waiting.desired is TaskState.READY
    world.stubborn.clear()
    world.run()
    assert world.task(waiting.id).status.state is TaskState.RUNNING


def test_task_that_does_not_stop_blocks_its_slot_for_at_most_a_minute() -> None:
    world = start_replicated_service(2)
    world.stubborn = {"t2"}  # type: ignore[arg-type]
    world.scale(1)
    world.run()
    world.scale(2)
    world.pass_time(59)
    assert len(world.running()) == 1
    world.pass_time(2)
    assert len(world.running()) == 2


def test_live_task_is_recreated_when_its_record_is_deleted() -> None:
    from swarm.model.changes import Delete, Kind

    world = start_replicated_service(2)
    world.commit(Delete(Kind.TASK, "t1"))
    world.run()
    assert sorted(world.by_slot()) == [1, 2]
    assert len(world.running()) == 2


def test_removing_a_service_deletes_its_tasks_and_revisions() -> None:
    world = start_replicated_service(3)
    service = world.service()
    world.remove()
    world.settle()
    assert {task.desired for task in world.store.tasks()} == {TaskState.REMOVE}
    world.run()
    assert not list(world.store.tasks())
    assert not list(world.store.revisions_of(service.id))


def test_a_new_leader_stops_tasks_of_a_removed_service_instead_of_deleting_them() -> None:
    """SwarmKit deleted the running tasks of deleted services at startup."""
    world = start_replicated_service(2)
    world.remove()
    world.new_leader()
    world.settle()
    assert [(task.desired, task.status.state) for task in world.store.tasks()] == [
        (TaskState.REMOVE, TaskState.RUNNING)
    ] * 2
    world.run()
    assert not list(world.store.tasks())


# --- restarts ------------------------------------------------------------------------------------------------------
def test_a_failed_task_is_replaced_after_the_delay() -> None:
    world = start_replicated_service(1)
    world.report("t1", TaskState.FAILED, error="exit code 1")
    world.run()
    new = world.live()[0]
    assert new.desired is TaskState.READY and new.slot == 1
    assert new.reason is not None
    assert world.task("t1").desired is TaskState.SHUTDOWN
    world.pass_time(4.9)
    assert world.task(new.id).desired is TaskState.READY
    world.pass_time(0.1)
    assert world.task(new.id).status.state is TaskState.RUNNING
    assert not list_remaining_changes(world)


def test_a_new_leader_continues_a_restart_delay() -> None:
    world = start_replicated_service(1)
    world.report("t1", TaskState.FAILED)
    world.run()
    world.pass_time(3)
    world.new_leader()
    world.pass_time(1.9)
    assert not world.running()
    world.pass_time(0.2)
    assert len(world.running()) == 1


@pytest.mark.parametrize(
    ("condition", "end", "replaced"),
    [
        (RestartCondition.ANY, TaskState.FAILED, True),
        (RestartCondition.ANY, TaskState.COMPLETE, True),
        (RestartCondition.ANY, TaskState.REJECTED, True),
        (RestartCondition.ON_FAILURE, TaskState.FAILED, True),
        (RestartCondition.ON_FAILURE, TaskState.COMPLETE, False),
        (RestartCondition.NONE, TaskState.FAILED, False),
        (RestartCondition.NONE, TaskState.COMPLETE, False),
    ],
)
def test_restart_conditions(condition: RestartCondition, end: TaskState, replaced: bool) -> None:
    world = start_replicated_service(2, restart=RestartPolicy(condition, delay_s=0))
    world.report("t1", end)
    world.run()
    assert len(world.running()) == (2 if replaced else 1)
    assert world.task("t1").desired is TaskState.SHUTDOWN
    world.touch()
    world.run()
    assert len(world.running()) == (2 if replaced else 1)
    assert not list_remaining_changes(world)
    world.declare(spec(replicas=2, version="2", restart=RestartPolicy(condition, delay_s=0)))
    world.pass_time(10)
    assert world.programs() == ["2", "2"]


def test_max_attempts_is_counted_per_slot_and_reset_by_a_new_revision() -> None:
    policy = RestartPolicy(delay_s=0, max_attempts=1)
    world = start_replicated_service(2, restart=policy)
    for _ in range(3):
        for task in world.running():
            world.report(task.id, TaskState.FAILED)
        world.run()
    assert not world.running()
    assert len(world.tasks()) == 4
    world.declare(spec(replicas=2, version="2", restart=policy))
    world.pass_time(10)
    assert world.programs() == ["2", "2"]
    world.report(world.running()[0].id, TaskState.FAILED)
    world.run()
    assert world.programs() == ["2", "2"]


def test_attempts_survive_leader_changes_and_the_reaper() -> None:
    from swarm.model.specs import ClusterSettings

    world = World("a b", settings=ClusterSettings(task_history_limit=1))
    world.create(spec(restart=RestartPolicy(delay_s=0, max_attempts=3)))
    world.run()
    runs = 1
    while world.running():
        world.report(world.running()[0].id, TaskState.FAILED)
        world.new_leader()
        world.run()
        runs += 1
        assert runs < 10
    assert runs == 5  # four runs, and the end of the fourth
    assert not list_remaining_changes(world)


def test_rescheduling_neither_consumes_nor_resets_restart_attempts() -> None:
    world = World("a b")
    world.create(spec(restart=RestartPolicy(delay_s=0, max_attempts=1)))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.run()
    world.set_node(world.task("t2").node_id, availability=Availability.DRAIN)
    world.run()
    (moved,) = world.running()
    assert moved.id == "t3"
    world.report("t3", TaskState.FAILED)
    world.run()
    assert not world.live()


def test_restarts_outside_the_window_are_not_counted() -> None:
    world = start_replicated_service(1, restart=RestartPolicy(delay_s=0, max_attempts=2, window_s=60))
    for _ in range(3):
        world.report(world.running()[0].id, TaskState.FAILED)
        world.pass_time(40)
    assert world.running()
    for _ in range(2):
        world.report(world.running()[0].id, TaskState.FAILED)
        world.pass_time(1)
    assert not world.running()


def test_failure_before_start_does_not_cause_a_tight_restart_loop() -> None:
    world = start_replicated_service(1)
    world.report("t1", TaskState.FAILED)
    world.run()
    waiting = world.live()[0]
    world.report(waiting.id, TaskState.REJECTED)
    world.run()
    assert world.live() == [world.task(waiting.id)]
    world.pass_time(5)
    assert [task.desired for task in world.live()] == [TaskState.READY]
    world.pass_time(5)
    assert len(world.running()) == 1


# --- nodes ---------------------------------------------------------------------------------------------------------
def list_live_task_ids(world: World, node: str) -> list[str]:
    return [task.id for task in world.store.tasks_of_node(node) if task.is_live]  # type: ignore[arg-type]


def test_tasks_are_replaced_as_soon_as_their_node_is_declared_down() -> None:
    world = start_replicated_service(3)
    old = list_live_task_ids(world, "a")
    world.set_node("a", state=NodeState.DISCONNECTED)
    world.run()
    assert list_live_task_ids(world, "a") == old and len(world.live()) == 3
    world.set_node("a", state=NodeState.DOWN)
    world.run()
    assert not list_live_task_ids(world, "a")
    assert len(world.running()) == 3
    assert not list_remaining_changes(world)


def test_a_node_that_comes_back_before_its_replacements_run_keeps_its_tasks() -> None:
    world = start_replicated_service(2, nodes="a b")
    world.full = {"b"}  # type: ignore[arg-type]
    (old,) = list_live_task_ids(world, "a")
    world.set_node("a", state=NodeState.DOWN)
    world.run()
    assert len(world.live()) == 3
    world.set_node("a", state=NodeState.READY)
    world.settle()
    assert list_live_task_ids(world, "a") == [old]
    world.run()
    assert sorted(world.by_slot().values()) == [["t1"], ["t2"]]


def test_newer_of_two_running_tasks_is_kept_after_a_node_returns() -> None:
    world = start_replicated_service(1, nodes="a b")
    world.set_node("a", state=NodeState.DOWN)
    world.settle()
    world.place()
    world.agents()
    world.agents()
    world.set_node("a", state=NodeState.READY)
    world.run()
    assert [task.id for task in world.running()] == ["t2"]


def test_service_replace_after_counts_from_the_disconnect() -> None:
    from attrs import evolve

    world = World("a b")
    world.create(evolve(spec(), replace_after_s=2.0))
    world.run()
    world.set_node("a", state=NodeState.DISCONNECTED)
    world.pass_time(1.9)
    assert list_live_task_ids(world, "a")
    world.pass_time(0.1)
    assert not list_live_task_ids(world, "a") and len(world.running()) == 1


def test_long_replace_after_still_applies_once_the_node_is_down() -> None:
    from attrs import evolve

    world = World("a b")
    world.create(evolve(spec(), replace_after_s=60.0))
    world.run()
    world.set_node("a", state=NodeState.DISCONNECTED)
    world.pass_time(15)
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(44)
    assert list_live_task_ids(world, "a")
    world.pass_time(1)
    assert not list_live_task_ids(world, "a") and len(world.running()) == 1


def test_cluster_replace_after_is_the_default() -> None:
    from swarm.model.specs import ClusterSettings

    world = World("a b", settings=ClusterSettings(replace_after_s=1.0))
    world.create(spec())
    world.run()
    world.set_node("a", state=NodeState.DISCONNECTED)
    world.pass_time(1)
    assert not list_live_task_ids(world, "a") and len(world.running()) == 1


@pytest.mark.parametrize("end", NODE_LOSS_STATES)
def test_tasks_of_a_removed_node_are_replaced_without_delay(end: TaskState) -> None:
    world = start_replicated_service(3, restart=RestartPolicy(max_attempts=1))
    for name in "ab":
        world.remove_node(name, end)
        world.run()
        assert len(world.running()) == 3
    assert {task.restarts for task in world.tasks()} == {0}, "it was not the tasks' fault"


def test_drain_starts_the_replacement_first_for_a_single_replica_too() -> None:
    world = start_replicated_service(1, nodes="a b")
    world.set_node("a", availability=Availability.DRAIN)
    world.settle()
    assert world.task("t1").desired is TaskState.RUNNING
    world.place()
    world.agents()
    world.settle()
    assert world.task("t1").desired is TaskState.RUNNING
    world.agents()
    world.settle()
    assert world.task("t2").status.state is TaskState.RUNNING
    assert world.task("t1").desired is TaskState.SHUTDOWN
    assert "drained" in world.task("t1").reason.text  # type: ignore[union-attr]


def test_unplaceable_task_on_a_drained_node_keeps_running_with_a_reason() -> None:
    world = start_replicated_service(1, nodes="a b")
    world.full = {"b"}  # type: ignore[arg-type]
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    assert world.task("t1").status.state is TaskState.RUNNING
    assert "keeps running" in world.task("t1").reason.text  # type: ignore[union-attr]
    world.full.clear()
    world.run()
    assert list_live_task_ids(world, "b") and not list_live_task_ids(world, "a")


def test_drain_with_stops_stuck_stops_unplaceable_task_until_node_is_active() -> None:
    world = start_replicated_service(1, nodes="a b")
    world.full = {"b"}  # type: ignore[arg-type]
    world.set_node("a", availability=Availability.DRAIN, stops_stuck=True)
    world.run()
    assert not list_live_task_ids(world, "a") and not list_live_task_ids(world, "b")
    assert "cannot be placed" in world.task("t1").reason.text  # type: ignore[union-attr]
    world.set_node("a", availability=Availability.ACTIVE)
    world.run()
    assert list_live_task_ids(world, "a")


def test_drain_with_stops_stuck_still_replaces_placeable_tasks_first() -> None:
    world = start_replicated_service(1, nodes="a b")
    world.set_node("a", availability=Availability.DRAIN, stops_stuck=True)
    world.settle()
    assert world.task("t1").desired is TaskState.RUNNING
    world.run()
    assert list_live_task_ids(world, "b") and not list_live_task_ids(world, "a")


def test_starting_task_on_a_drained_node_stops_before_its_replacement_starts() -> None:
    """The task is not running yet, so an overlap with its replacement would gain nothing."""
    world = World("a b")
    world.create(spec())
    world.settle()
    world.place()
    world.report("t1", TaskState.STARTING)
    world.set_node("a", availability=Availability.DRAIN)
    world.settle()
    assert world.task("t1").desired is TaskState.SHUTDOWN
    assert world.task("t2").desired is TaskState.READY
    world.report("t1", TaskState.SHUTDOWN)
    world.settle()
    assert world.task("t2").desired is TaskState.RUNNING


def test_canceled_drain_keeps_the_task() -> None:
    world = start_replicated_service(1, nodes="a b")
    world.full = {"b"}  # type: ignore[arg-type]
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    world.set_node("a", availability=Availability.ACTIVE)
    world.run()
    assert world.by_slot() == {1: ["t1"]}
    assert not list_remaining_changes(world)


def test_paused_and_unknown_nodes_keep_their_tasks() -> None:
    world = start_replicated_service(3)
    world.set_node("a", availability=Availability.PAUSE)
    world.set_node("b", state=NodeState.UNKNOWN)
    world.run()
    assert len(world.tasks()) == 3


def test_task_assigned_to_a_drained_node_is_rescheduled() -> None:
    world = World("a b")
    world.create(spec())
    world.settle()
    world.place()
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    assert [task.node_id for task in world.running()] == ["b"]


def test_restart_none_waits_for_a_lost_node_and_stops_on_a_drained_one() -> None:
    world = start_replicated_service(2, nodes="a b", restart=RestartPolicy(RestartCondition.NONE))
    world.set_node("a", state=NodeState.DOWN)
    world.run()
    assert len(world.live()) == 2
    world.set_node("a", state=NodeState.READY)
    world.run()
    assert len(world.running()) == 2
    world.set_node("a", availability=Availability.DRAIN)
    world.run()
    assert len(world.running()) == 1
    assert not list_remaining_changes(world)


def test_scheduled_replacement_keeps_its_previous_task_and_reason() -> None:
    world = World("a b", all=[ReplicatedPlanner(), Reaper(), Scheduler()])
    world.create(spec(replicas=2, restart=RestartPolicy(delay_s=0)))
    world.run()
    world.report("t1", TaskState.FAILED, error="exit code 7")
    world.run()
    reason = world.task("t3").reason
    assert reason is not None and reason.previous_task == "t1"
    assert "exit code 7" in reason.text and "best of" in reason.text
    world.set_node("a", state=NodeState.DOWN)
    world.set_node("b", availability=Availability.PAUSE)
    world.run()
    waiting = next(task for task in world.live() if not task.node_id)
    assert waiting.reason is not None and waiting.reason.previous_task
    assert "no suitable node" in waiting.reason.text
    assert "is lost" in waiting.reason.made
    world.set_node("b", availability=Availability.ACTIVE)
    world.run()
    reason = world.task(waiting.id).reason
    assert reason is not None and "is lost; the only suitable node" in reason.text, "what moved it outlasts the wait"
