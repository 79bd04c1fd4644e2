"""Tests for rules that span several planners: which planner owns what, how task exits are treated, and what a new
leader detects.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Delete, Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Service, Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import (
    GenericResource,
    Global,
    GlobalJob,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
)
from swarm.model.states import (
    Availability,
    FailureAction,
    NodeState,
    RestartCondition,
    TaskOrigin,
    TaskState,
    UpdateState,
)
from swarm.model.store.store import Store
from swarm.plan.scheduler.filters import Filter
from swarm.plan.services.orchestrator import Orchestrator
from tests.plan.invariants import check
from tests.plan.scheduler import world as schedule_world
from tests.plan.world import World, list_remaining_changes, planners, spec

NEVER = RestartPolicy(RestartCondition.NONE, delay_s=0)
AT_ONCE = RestartPolicy(delay_s=0)


# --- ownership ---
@pytest.mark.parametrize("mode", [Replicated(1), Global(), ReplicatedJob(1, 1), GlobalJob()])
def test_each_kind_of_service_has_one_planner(mode: ServiceMode) -> None:
    service = Service(ServiceId("s"), spec(mode=mode))
    iteration = 0 if isinstance(mode, ReplicatedJob | GlobalJob) else None
    slot = Slot(1 if isinstance(mode, Replicated) else 0)
    task = Task(TaskId("t"), service.id, RevisionNumber(1), slot, job_iteration=iteration)
    orchestrators = [planner for planner in planners() if isinstance(planner, Orchestrator)]
    assert len([p for p in orchestrators if p.owns(service)]) == 1
    assert [p.owns(service) for p in orchestrators] == [p.owns_task(task) for p in orchestrators]  # type: ignore[attr-defined]


TASK = Task(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1))
RUNNING = evolve(TASK, node_id=NodeId("a"), status=TaskStatus(TaskState.RUNNING))


@pytest.mark.parametrize(
    ("author", "before", "after"),
    [
        ("replicated", RUNNING, evolve(RUNNING, status=TaskStatus(TaskState.FAILED))),
        ("jobs", RUNNING, None),
        ("scheduler", TASK, evolve(TASK, desired=TaskState.SHUTDOWN)),
        ("scheduler", RUNNING, evolve(RUNNING, status=TaskStatus(TaskState.FAILED))),
        ("enforce", RUNNING, evolve(RUNNING, status=TaskStatus(TaskState.SHUTDOWN))),
        ("reap", RUNNING, None),
        ("reap", evolve(RUNNING, desired=TaskState.SHUTDOWN), None),
        ("global", None, evolve(RUNNING, id=TaskId("new"))),
        ("", RUNNING, evolve(RUNNING, desired=TaskState.READY)),
        ("", RUNNING, evolve(RUNNING, node_id=NodeId("b"))),
        ("", TASK, evolve(TASK, status=TaskStatus(TaskState.RUNNING))),
    ],
)
def test_invariant_check_detects_writes_outside_a_planners_ownership(
    author: str, before: Task | None, after: Task | None
) -> None:
    """Orchestrators must not write a status, and no planner may write what it does not own. The check that runs in
    every test world must detect such writes.
    """
    with pytest.raises(AssertionError):
        check(Store(), Event(Kind.TASK, before, after), author)


def test_rejected_state_is_not_overwritten_by_a_shutdown_report() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.report("t1", TaskState.REJECTED, error="no longer fits")
    world.report("t1", TaskState.SHUTDOWN)
    assert world.task("t1").status.state is TaskState.REJECTED


# --- slots -------------------------------------------------------------------------------------------------------------
def test_a_finished_slot_counts_except_during_a_rollback() -> None:
    world = World("a b")
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1, parallelism=0)
    world.create(spec(replicas=2, restart=NEVER, rollback=UpdateConfig(parallelism=1, delay_s=100, monitor_s=1)))
    world.run()
    world.report("t1", TaskState.COMPLETE)
    world.run()
    world.touch()
    world.run()
    assert len(world.tasks()) == 2, "its slot is served for good"
    world.broken = {"2"}
    slowly = UpdateConfig(parallelism=1, delay_s=100, monitor_s=1)
    world.declare(spec(replicas=2, version="2", restart=NEVER, update=update, rollback=slowly))
    world.pass_time(5)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    assert world.programs() == ["1", "1"], "what the failed update left behind is made anew at once, and not rolled"


def test_history_of_an_unused_slot_is_deleted() -> None:
    world = World("a b c")
    world.create(spec(replicas=3, restart=AT_ONCE))
    world.run()
    world.report("t3", TaskState.FAILED)
    world.run()
    (live,) = (task for task in world.live() if task.slot == 3)
    world.commit(Delete(Kind.TASK, live.id))
    service = world.service()
    world.declare(evolve(service.spec, mode=Replicated(2)))
    world.run()
    assert {task.slot for task in world.tasks()} == {1, 2}


# --- leaders -----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("mode", [Replicated(3), Global()])
def test_new_leader_detects_changes_made_while_there_was_no_leader(mode: ServiceMode) -> None:
    """No event tells the new leader about a failed task, a lost node, a deleted record, or a changed service."""
    world = World("a b c")
    world.create(spec(mode=mode, restart=AT_ONCE))
    world.run()
    failed, lost, gone = sorted(world.running(), key=lambda task: task.node_id)
    world.report(failed.id, TaskState.FAILED)
    world.set_node(lost.node_id, state=NodeState.DOWN)
    world.commit(Delete(Kind.TASK, gone.id))
    world.new_leader()
    world.run()
    serving = {task.node_id for task in world.running()} - {lost.node_id}
    assert serving == {failed.node_id, gone.node_id}
    assert not {failed.id, gone.id} & {task.id for task in world.running()}
    assert not list_remaining_changes(world)


# --- restarts and updates ------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("condition", list(RestartCondition))
def test_rejected_task_follows_the_restart_policy(condition: RestartCondition) -> None:
    world = World("a")
    world.create(spec(restart=RestartPolicy(condition, delay_s=0)))
    world.run()
    world.report("t1", TaskState.REJECTED, error="no longer fits")
    world.run()
    assert len(world.running()) == (0 if condition is RestartCondition.NONE else 1)
    reason = world.task("t1").reason
    assert reason is not None
    expected = ReasonCode.NOT_RESTARTED if condition is RestartCondition.NONE else ReasonCode.RESTARTED
    assert reason.code is expected and "no longer fits" in reason.text


def test_task_that_completes_during_monitoring_fails_the_update() -> None:
    """A service task is expected to keep running, so even a successful exit during the monitoring period is a failure."""
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.declare(spec(replicas=2, version="2", update=UpdateConfig(delay_s=60, monitor_s=10)))
    world.pass_time(6)
    (step,) = (task for task in world.running() if task.origin is TaskOrigin.UPDATE)
    world.report(step.id, TaskState.COMPLETE)
    world.run()
    assert world.update_state() is UpdateState.PAUSED


# --- the scheduler -------------------------------------------------------------------------------------------------------
GPU = (GenericResource("gpu", 1),)


def _make_world_with_blocked_task() -> tuple[schedule_world.World, TaskId, TaskId]:
    """Build a world with one node and one GPU, which `holder` uses and `waiting` needs."""
    world = schedule_world.World()
    world.node("n1", generic=GPU)
    world.service("web", generic=GPU)
    (holder,) = world.tasks("web", 1)
    world.run()
    (waiting,) = world.tasks("web", 1)
    world.run()
    assert (world.where(holder), world.where(waiting)) == ("n1", "")
    return world, holder, waiting


@pytest.mark.parametrize("event", ["stopped", "failed", "deleted", "joined", "grown", "woken"])
def test_every_event_that_adds_free_capacity_schedules_a_pending_task(event: str) -> None:
    world, holder, waiting = _make_world_with_blocked_task()
    match event:
        case "stopped":
            world.status(holder, TaskState.SHUTDOWN, TaskState.SHUTDOWN)
        case "failed":
            world.status(holder, TaskState.FAILED)
        case "deleted":
            world.status(holder, TaskState.SHUTDOWN, TaskState.SHUTDOWN)
            world.apply(Delete(Kind.TASK, holder))
        case "joined":
            world.node("n2", generic=GPU)
        case "grown":
            world.node("n1", generic=(GenericResource("gpu", 2),))
        case "woken":
            world.node("n2", generic=GPU, state=NodeState.DOWN)
            world.run()
            assert world.where(waiting) == ""
            world.set_state("n2", NodeState.READY)
    world.run()
    assert world.where(waiting)


def test_permanent_scheduling_obstacles_are_reported_first() -> None:
    """The filter order matters: a node that can never run the task must not be reported as full."""
    world = schedule_world.World()
    world.node("n1", memory=1)
    world.service("web", memory=2, constraints=("node.hostname == n2",))
    (id,) = world.tasks("web", 1)
    world.run()
    assert world.error(id) == "no suitable node (constraints not met on 1 node)"
    world.node("n1", memory=1, availability=Availability.PAUSE)
    world.wait(2)
    assert world.error(id) == "no suitable node (1 node not available for new tasks)"
    assert list(Filter) == sorted(Filter) and Filter.READY < Filter.CONSTRAINTS < Filter.RESOURCES < Filter.MAX_REPLICAS
