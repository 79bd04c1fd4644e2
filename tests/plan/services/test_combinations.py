"""Tests interactions between rules: rollbacks of tasks that exit, drains of tasks that can run nowhere else, and clock
skew.
"""

from __future__ import annotations

from unittest import mock

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import Instant
from swarm.model.objects import UpdateStatus
from swarm.model.specs import Global, Replicated, RestartPolicy, ServiceMode, UpdateConfig
from swarm.model.states import (
    Availability,
    FailureAction,
    NodeState,
    RestartCondition,
    TaskOrigin,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from swarm.plan.services import orchestrator
from swarm.plan.services.keys import make_slot_key
from swarm.plan.services.replicated import ReplicatedPlanner
from tests.plan.world import CountingIds, World, make_running_world, service_progress, spec

ON_FAILURE = RestartPolicy(RestartCondition.ON_FAILURE)
TWICE = RestartPolicy(delay_s=1, max_attempts=2)


# --- rollbacks -----------------------------------------------------------------------------------------------------
def test_task_that_completes_during_a_rollback_is_not_restarted() -> None:
    """Regression test: the planner saw these slots as empty and refilled them immediately, in a loop."""
    world = World("a b")
    slowly = UpdateConfig(delay_s=10, failure_action=FailureAction.CONTINUE)
    world.create(spec(replicas=3, restart=ON_FAILURE, rollback=slowly))
    world.run()
    world.declare(spec(replicas=3, version="2", restart=ON_FAILURE, rollback=slowly))
    world.pass_time(20)
    known = len(world.tasks())
    world.finishing = {"1"}
    world.roll_back()
    world.pass_time(5)
    assert world.update_state() is UpdateState.ROLLBACK_STARTED, "the delay between two steps holds"
    assert len(world.tasks()) == known + 1
    world.pass_time(60)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    assert len(world.tasks()) == known + 3 and not world.live()


def test_progress_reports_failure_when_a_slot_can_never_be_updated() -> None:
    """The slot's old task keeps running, because the new one failed and may not be restarted. That state is final."""
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.broken = {"2"}
    once = RestartPolicy(RestartCondition.NONE)
    update = UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.CONTINUE)
    world.declare(spec(replicas=2, version="2", restart=once, update=update))
    world.pass_time(60)
    assert world.programs() == ["1", "1"]
    facts = service_progress(world.store, world.service().id, world.now)
    assert (facts.failed, facts.text) == (True, "2 of 2 tasks ended and will not be restarted")
    assert facts.last_error == "failed (exit code 1)"


def test_manual_rollback_keeps_replicas_scaled_during_a_failed_update() -> None:
    """This matches an automatic rollback. Otherwise, a rollback undoes a change that affects only the replica count."""
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.broken = {"2"}
    world.declare(spec(replicas=2, version="2"))
    world.pass_time(10)
    assert world.update_state() is UpdateState.PAUSED
    world.scale(5)
    world.pass_time(10)
    world.roll_back()
    world.pass_time(60)
    assert world.programs() == ["1"] * 5
    world.scale(3)
    world.roll_back()
    world.pass_time(60)
    assert world.programs() == ["1"] * 5


def test_rollback_keeps_the_replica_count_after_many_scale_operations() -> None:
    """Regression test: frequent scaling, as by an autoscaler, pushed the update's own revision out of the history."""
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.broken = {"2"}
    world.declare(spec(replicas=2, version="2"))
    world.pass_time(10)
    for replicas in (*range(3, 20), 5):
        world.scale(replicas)
        world.pass_time(30)
    world.roll_back()
    world.pass_time(100)
    assert world.programs() == ["1"] * 5


def test_scaling_during_a_paused_update_replaces_no_healthy_tasks() -> None:
    world = World("a b")
    world.create(spec(replicas=3))
    world.run()
    world.broken = {"2"}
    world.declare(spec(replicas=3, version="2"))
    world.pass_time(10)
    for change in (lambda: world.scale(4), lambda: world.declare(evolve(world.service().spec, labels={"on": "fire"}))):
        change()
        world.pass_time(60)
        assert world.update_state() is UpdateState.PAUSED
        assert world.programs() == ["1", "1"]
    world.broken.clear()
    world.declare(world.service().spec)
    world.pass_time(60)
    assert world.update_state() is UpdateState.COMPLETED
    assert world.programs() == ["2"] * 4


# --- nodes that are drained or lost --------------------------------------------------------------------------------
@pytest.mark.parametrize("drained", [True, False])
def test_task_is_not_moved_again_after_its_replacement_ran_out_of_attempts(drained: bool) -> None:
    """Regression test: for a program that runs only on its old node, each move reset the attempt count, with no delay."""
    world = World("a b")
    world.create(spec(restart=TWICE))
    world.run()
    world.broken = {"1"}
    if drained:
        world.set_node("a", availability=Availability.DRAIN)
    else:
        world.set_node("a", state=NodeState.DOWN)
    world.pass_time(100)
    assert len(world.tasks()) == 1 + 1 + 2
    assert [task.id for task in world.live()] == ["t1"]
    assert "not moved again: t4 failed (exit code 1) and is not restarted" in str(world.task("t1").reason)
    world.set_node("a", state=NodeState.READY, availability=Availability.ACTIVE)
    world.run()
    assert [task.id for task in world.running()] == ["t1"]


@pytest.mark.parametrize("state", [TaskState.COMPLETE, TaskState.FAILED])
def test_drained_task_stops_if_its_replacement_completed_and_stays_if_it_failed(state: TaskState) -> None:
    world = World("a b")
    world.create(spec(restart=evolve(ON_FAILURE, max_attempts=1, delay_s=0)))
    world.run()
    old = world.task("t1")
    world.set_node(old.node_id, availability=Availability.DRAIN)
    for _ in range(2):
        world.settle()
        world.place()
        newest = world.tasks()[-1]
        if newest.is_live and newest is not old:
            world.report(newest.id, state, error="" if state is TaskState.COMPLETE else "no such file")
    world.run()
    old = world.task("t1")
    assert old.is_live is (state is TaskState.FAILED)
    version = world.store.version
    world.new_leader()
    world.pass_time(100)
    assert world.store.version == version


def test_drain_stops_a_never_restarted_task_even_if_its_update_failed() -> None:
    """A failed update in the same slot makes no difference: the node must be emptied."""
    world = World("a b")
    once = RestartPolicy(RestartCondition.NONE)
    world.create(spec(restart=once))
    world.run()
    world.broken = {"2"}
    update = UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.CONTINUE)
    world.declare(spec(version="2", restart=once, update=update))
    world.pass_time(60)
    assert world.programs() == ["1"]
    world.set_node(world.task("t1").node_id, availability=Availability.DRAIN)
    world.run()
    assert world.running() == []


# --- clocks --------------------------------------------------------------------------------------------------------
def elect_leader_with_clock_behind(world: World, seconds: float = 600) -> None:
    """Switch to a new leader whose clock is behind that of the previous leader."""
    world.rehearsal.now = Instant(world.now - seconds)
    world.new_leader()


@pytest.mark.parametrize("mode", [Replicated(2), Global()])
def test_restart_delay_is_not_extended_by_a_new_leaders_clock_skew(mode: ServiceMode) -> None:
    world = World("a b")
    world.create(spec(mode=mode))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.pass_time(1)
    elect_leader_with_clock_behind(world)
    world.pass_time(5)
    assert len(world.running()) == 2
    newest = world.tasks()[-1]
    world.report(newest.id, TaskState.FAILED)
    world.pass_time(4)
    assert len(world.running()) == 1, "its own delays are those of its own clock"
    world.pass_time(1)
    assert len(world.running()) == 2


def test_small_clock_skew_does_not_cause_a_fast_restart_loop() -> None:
    """A global task is dated after the earlier tasks on its node, which the previous leader created, but its restart
    delay still applies.
    """
    world = World("a")
    world.create(spec(mode=Global()))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.broken = {"1"}
    world.pass_time(5)
    elect_leader_with_clock_behind(world, 3)
    world.pass_time(10)
    assert len(world.tasks()) <= 5


def test_update_continues_under_a_leader_whose_clock_is_behind() -> None:
    world = World("a b")
    update = UpdateConfig(delay_s=2)
    world.create(spec(replicas=3, update=update))
    world.run()
    world.declare(spec(replicas=3, version="2", update=update))
    world.pass_time(1)
    elect_leader_with_clock_behind(world)
    world.pass_time(15)
    assert world.update_state() is UpdateState.COMPLETED


def test_update_is_fully_monitored_despite_small_leader_clock_skew() -> None:
    """Regression test: with a few seconds of clock skew, the update completed immediately and a later failure was not
    attributed to it.
    """
    world = World("a b")
    update = UpdateConfig(delay_s=20, monitor_s=30, failure_action=FailureAction.ROLLBACK)
    world.create(spec(replicas=2, update=update))
    world.run()
    world.declare(spec(replicas=2, version="2", update=update))
    world.run()
    elect_leader_with_clock_behind(world, 3)
    world.pass_time(15)
    assert sorted(world.programs()) == ["1", "2"], "the pause between two steps lasts"
    world.pass_time(10)
    elect_leader_with_clock_behind(world, 3)
    world.pass_time(10)
    assert world.programs() == ["2", "2"]
    assert world.update_state() is UpdateState.UPDATING
    world.report(world.tasks()[-1].id, TaskState.FAILED)
    world.pass_time(100)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED


def test_tasks_of_a_down_node_are_replaced_despite_leader_clock_skew() -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    elect_leader_with_clock_behind(world)
    world.run()
    assert [task.node_id for task in world.running() if task.node_id == "b"] == ["b", "b"]


# --- more work than one planner call can do ------------------------------------------------------------------------
def test_failures_beyond_one_calls_budget_still_count() -> None:
    """Regression test: such failures were handled without being counted, so an update to a program that never runs
    completed.
    """
    with mock.patch.object(orchestrator, "SLOT_CHANGES_PER_PLAN_MAX", 3):
        world = World("a b")
        world.create(spec(replicas=3))
        world.run()
        world.broken = {"2"}
        update = UpdateConfig(parallelism=0, failure_action=FailureAction.ROLLBACK)
        world.declare(spec(replicas=3, version="2", update=update))
        world.pass_time(60)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    assert world.programs() == ["1"] * 3


def test_update_completes_even_if_another_service_exhausts_the_budget() -> None:
    with mock.patch.object(orchestrator, "SLOT_CHANGES_PER_PLAN_MAX", 3):
        world = World("a b")
        world.create(spec())
        world.run()
        world.declare(spec(version="2"))
        world.run()
        end = world.rehearsal.get_next_wakeup()
        assert end is not None, "the new task is watched"
        world.rehearsal.now = end
        world.create(spec("other"))
        world.pass_time(60)
    assert world.update_state() is UpdateState.COMPLETED


def test_service_makes_progress_when_its_dirty_slots_exceed_the_budget() -> None:
    """Regression test: each slot check requested a pass over the whole service but left no budget for it, causing
    100,000 calls in a row.
    """
    world = World("a b")
    world.create(spec(replicas=6))
    world.run()
    service_id = world.service().id
    world.declare(spec(replicas=5, version="2"))
    planner = ReplicatedPlanner()
    started, _ = planner.start(world.store)
    world.commit(Update(evolve(world.service(), update_status=UpdateStatus(UpdateState.UPDATING))))
    with mock.patch.object(orchestrator, "SLOT_CHANGES_PER_PLAN_MAX", 2):
        plan = planner.plan(world.store, [service_id], started, world.now, CountingIds("late"))
    assert plan.again, "the service is being emptied"
    keys = [*plan.again, *(make_slot_key(service_id, number) for number in range(1, 7))]
    with mock.patch.object(orchestrator, "SLOT_CHANGES_PER_PLAN_MAX", 4):
        plan = planner.plan(world.store, keys, plan.memory, world.now, CountingIds("late"))
    assert plan.groups


def test_task_that_fails_while_an_updating_service_scales_is_replaced_promptly() -> None:
    """Regression test: the planner ignored such a slot until the update reached it or finished."""
    slow = UpdateConfig(parallelism=1, delay_s=1000.0)
    with mock.patch.object(orchestrator, "SLOT_CHANGES_PER_PLAN_MAX", 3):
        world = World("a b")
        world.create(spec(replicas=6))
        world.run()
        world.declare(spec(replicas=6, version="2", update=slow))
        world.run()
        world.declare(spec(replicas=20, version="2", update=slow))
        while len(world.live()) < 10:
            world.rehearsal.plan_once()
        failed = next(task for task in world.running() if task.slot == 5)
        world.report(failed.id, TaskState.FAILED)
        world.pass_time(10)
    assert {task.slot for task in world.running()} == set(range(1, 21))


def test_rollback_during_a_drain_stops_the_outdated_replacement_before_it_starts_another() -> None:
    world = make_running_world(1, "a")
    world.set_node("a", availability=Availability.DRAIN)
    world.add_node("b")
    world.hanging = {"2"}
    world.declare(spec(version="2"))
    world.run()
    (outdated,) = [task for task in world.live() if task.node_id == "b"]
    world.stubborn = {outdated.id}
    world.roll_back()
    world.pass_time(1)
    assert not world.task(outdated.id).is_live and [task.node_id for task in world.running()] == ["a"]
    world.stubborn.clear()
    world.pass_time(60)
    assert [(task.node_id, world.program(task)) for task in world.running()] == [("b", "1")]


def test_rollback_during_a_drain_also_stops_a_replacement_that_was_restarted() -> None:
    world = make_running_world(1, "a")
    world.set_node("a", availability=Availability.DRAIN)
    world.add_node("b")
    world.hanging = {"2"}
    world.declare(spec(version="2"))
    world.run()
    (failed,) = [task for task in world.live() if task.node_id == "b"]
    world.report(failed.id, TaskState.FAILED)
    world.pass_time(10)
    (outdated,) = [task for task in world.live() if task.node_id == "b"]
    assert (outdated.origin, outdated.desired) == (TaskOrigin.RESTART, TaskState.RUNNING)
    world.stubborn = {outdated.id}
    world.roll_back()
    world.pass_time(1)
    assert not world.task(outdated.id).is_live
    assert [task.node_id for task in world.live() if task.desired is TaskState.RUNNING] == ["a"]
    world.stubborn.clear()
    world.pass_time(60)
    assert [(task.node_id, world.program(task)) for task in world.running()] == [("b", "1")]
