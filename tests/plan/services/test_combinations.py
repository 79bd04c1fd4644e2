"""Rules that meet each other: rollbacks of programs that end, drains of what runs nowhere else, clocks that differ."""

from __future__ import annotations

from unittest import mock

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import Instant
from swarm.model.objects import UpdateStatus
from swarm.model.specs import Global, Mode, Replicated, RestartPolicy, UpdateConfig
from swarm.model.states import (
    Availability,
    FailureAction,
    NodeState,
    RestartCondition,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from swarm.plan.services import orchestrator
from swarm.plan.services.keys import slot_key
from swarm.plan.services.replicated import ReplicatedPlanner
from tests.plan.world import CountingIds, World, service_progress, spec

ON_FAILURE = RestartPolicy(RestartCondition.ON_FAILURE)
TWICE = RestartPolicy(delay_s=1, max_attempts=2)


# --- rollbacks -----------------------------------------------------------------------------------------------------
def test_what_completes_during_a_rollback_is_not_started_over_until_the_rollback_ends() -> None:
    """Its slots were empty for the planner, and filled anew at once, again and again."""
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


def test_who_waits_for_an_update_is_told_when_a_slot_stays_behind_for_good() -> None:
    """Its old task runs on, since the new one failed and may not be restarted: nothing changes that any more."""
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
    assert (facts.failed, facts.text) == (True, "2 of 2 tasks ended and are not restarted")
    assert facts.last_error == "failed (exit code 1)"


def test_a_service_that_was_scaled_in_trouble_keeps_its_replicas_when_its_user_rolls_it_back() -> None:
    """As when it returns by itself; a change of the replicas alone is what is taken back otherwise."""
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


def test_a_rollback_keeps_the_replicas_however_often_the_service_was_scaled() -> None:
    """As whatever scales by load does: the revision of the update itself was forgotten over it."""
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


def test_scaling_a_service_whose_update_is_paused_replaces_none_of_its_good_tasks() -> None:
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
def test_a_task_is_not_moved_again_and_again_after_its_replacement_gave_up(drained: bool) -> None:
    """A program that only its old node can run: each move began the attempts anew, without a delay."""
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
def test_a_drained_task_stops_when_its_replacement_completed_and_stays_when_that_failed(state: TaskState) -> None:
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


def test_a_drained_task_that_is_never_restarted_stops_although_its_update_failed() -> None:
    """An update that failed beside it changes nothing of that: the node is to be empty."""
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
def set_back(world: World, seconds: float = 600) -> None:
    """Another manager leads, whose clock is behind that of the one before."""
    world.rehearsal.now = Instant(world.now - seconds)
    world.new_leader()


@pytest.mark.parametrize("mode", [Replicated(2), Global()])
def test_a_restart_delay_does_not_last_as_long_as_the_next_leader_s_clock_is_behind(mode: Mode) -> None:
    world = World("a b")
    world.create(spec(mode=mode))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.pass_time(1)
    set_back(world)
    world.pass_time(5)
    assert len(world.running()) == 2
    newest = world.tasks()[-1]
    world.report(newest.id, TaskState.FAILED)
    world.pass_time(4)
    assert len(world.running()) == 1, "its own delays are those of its own clock"
    world.pass_time(1)
    assert len(world.running()) == 2


def test_a_clock_that_is_a_little_behind_makes_no_fast_loop_on_a_node() -> None:
    """A global task is dated after the others of its node, which the leader before made: its delay is its own all the same."""
    world = World("a")
    world.create(spec(mode=Global()))
    world.run()
    world.report("t1", TaskState.FAILED)
    world.broken = {"1"}
    world.pass_time(5)
    set_back(world, 3)
    world.pass_time(10)
    assert len(world.tasks()) <= 5


def test_an_update_goes_on_under_a_leader_whose_clock_is_behind() -> None:
    world = World("a b")
    update = UpdateConfig(delay_s=2)
    world.create(spec(replicas=3, update=update))
    world.run()
    world.declare(spec(replicas=3, version="2", update=update))
    world.pass_time(1)
    set_back(world)
    world.pass_time(15)
    assert world.update_state() is UpdateState.COMPLETED


def test_an_update_is_watched_to_its_end_under_a_leader_whose_clock_is_a_little_behind() -> None:
    """Clocks differ by some seconds: the update was complete at once, and its failure was nobody's."""
    world = World("a b")
    update = UpdateConfig(delay_s=20, monitor_s=30, failure_action=FailureAction.ROLLBACK)
    world.create(spec(replicas=2, update=update))
    world.run()
    world.declare(spec(replicas=2, version="2", update=update))
    world.run()
    set_back(world, 3)
    world.pass_time(15)
    assert sorted(world.programs()) == ["1", "2"], "the pause between two steps lasts"
    world.pass_time(10)
    set_back(world, 3)
    world.pass_time(10)
    assert world.programs() == ["2", "2"]
    assert world.update_state() is UpdateState.UPDATING
    world.report(world.tasks()[-1].id, TaskState.FAILED)
    world.pass_time(100)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED


def test_a_lost_node_is_lost_for_a_leader_whose_clock_is_behind() -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    set_back(world)
    world.run()
    assert [task.node_id for task in world.running() if task.node_id == "b"] == ["b", "b"]


# --- more than one call may do -------------------------------------------------------------------------------------
def test_failures_count_when_there_are_more_of_them_than_one_call_deals_with() -> None:
    """They were dealt with uncounted, and an update to a program that never runs was complete."""
    with mock.patch.object(orchestrator, "CHANGES_A_PLAN", 3):
        world = World("a b")
        world.create(spec(replicas=3))
        world.run()
        world.broken = {"2"}
        update = UpdateConfig(parallelism=0, failure_action=FailureAction.ROLLBACK)
        world.declare(spec(replicas=3, version="2", update=update))
        world.pass_time(60)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    assert world.programs() == ["1"] * 3


def test_an_update_ends_although_another_service_used_up_the_call_that_was_to_end_it() -> None:
    with mock.patch.object(orchestrator, "CHANGES_A_PLAN", 3):
        world = World("a b")
        world.create(spec())
        world.run()
        world.declare(spec(version="2"))
        world.run()
        end = world.rehearsal.next_wake()
        assert end is not None, "the new task is watched"
        world.rehearsal.now = end
        world.create(spec("other"))
        world.pass_time(60)
    assert world.update_state() is UpdateState.COMPLETED


def test_a_service_is_emptied_although_more_of_its_slots_have_news_than_one_call_looks_at() -> None:
    """Each look at a slot said that the whole has to be looked at, and left nothing for that: 100,000 calls a moment."""
    world = World("a b")
    world.create(spec(replicas=6))
    world.run()
    service_id = world.service().id
    world.declare(spec(replicas=5, version="2"))
    planner = ReplicatedPlanner()
    started, _ = planner.start(world.store)
    world.commit(Update(evolve(world.service(), update_status=UpdateStatus(UpdateState.UPDATING))))
    with mock.patch.object(orchestrator, "CHANGES_A_PLAN", 2):
        plan = planner.plan(world.store, [service_id], started, world.now, CountingIds("late"))
    assert plan.again, "the service is being emptied"
    keys = [*plan.again, *(slot_key(service_id, number) for number in range(1, 7))]
    with mock.patch.object(orchestrator, "CHANGES_A_PLAN", 4):
        plan = planner.plan(world.store, keys, plan.memory, world.now, CountingIds("late"))
    assert plan.groups


def test_a_task_that_fails_while_a_service_in_an_update_is_scaled_is_replaced_at_once() -> None:
    """The planner forgot such a slot until the update came to it, or had ended."""
    slow = UpdateConfig(parallelism=1, delay_s=1000.0)
    with mock.patch.object(orchestrator, "CHANGES_A_PLAN", 3):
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
