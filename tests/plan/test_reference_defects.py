"""Runs the scenario of each known SwarmKit defect against the real planners, to show that they do not have it.

All orchestrators, the scheduler, the enforcer and the reaper work together here, as they do on a leader. Defects that
involve other components (streams, agents, logs) are tested with those components.
"""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Delete, Kind, Update
from swarm.model.ids import NodeId
from swarm.model.specs import (
    GenericResource,
    Global,
    GlobalJob,
    Placement,
    Port,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
)
from swarm.model.states import Availability, FailureAction, NodeState, RestartCondition, TaskState, UpdateState
from swarm.plan.nodes.removal import build_node_removal
from swarm.plan.scheduler.enforce import ConstraintEnforcer
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.replicated import ReplicatedPlanner
from tests.plan.scheduler import world as schedule_world
from tests.plan.world import CountingIds, World, list_remaining_changes, planners, service_progress, spec

AT_ONCE = RestartPolicy(delay_s=0)
ROLL_BACK = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1)


def make_cluster(nodes: str = "a b c") -> World:
    return World(nodes, all=[*planners(), Scheduler(), ConstraintEnforcer()])


def make_cluster_with_service(replicas: int, nodes: str = "a b c", **fields: object) -> World:
    world = make_cluster(nodes)
    world.create(spec(replicas=replicas, **fields))  # type: ignore[arg-type]
    world.run()
    assert len(world.running()) == replicas
    return world


# --- wrong decisions ---------------------------------------------------------------------------------------------------
def test_failed_rollback_pauses_even_if_its_failure_action_is_rollback() -> None:
    world = make_cluster_with_service(3, rollback=ROLL_BACK)
    world.broken = {"1", "2"}
    world.declare(spec(replicas=3, version="2", update=ROLL_BACK, rollback=ROLL_BACK))
    seen: list[UpdateState | None] = []
    for _ in range(60):
        world.pass_time(5)
        if not seen or seen[-1] is not world.update_state():
            seen.append(world.update_state())
    assert seen[-1] is UpdateState.ROLLBACK_PAUSED and seen.count(UpdateState.ROLLBACK_PAUSED) == 1
    assert world.service().revision == 3, "one automatic rollback, and no update of it"


def test_scale_down_commits_despite_a_concurrent_status_report() -> None:
    world = make_cluster_with_service(3)
    planner = ReplicatedPlanner()
    service = world.service()
    after = evolve(service, spec=evolve(service.spec, mode=Replicated(1)))
    world.rehearsal.commit([(Update(after),)])
    memory, keys = planner.start(world.store)
    plan = planner.plan(world.store, list(keys), memory, world.now, CountingIds("x"))
    for task in world.tasks():
        world.report(task.id, TaskState.RUNNING, message="still there")
    results, _ = world.rehearsal.commit(plan.groups)
    assert len(results) == 2 and results == [None, None]
    assert [task.slot for task in world.live()] == [1]


def test_orphaning_tasks_commits_despite_a_concurrent_status_report() -> None:
    world = make_cluster_with_service(3, nodes="a")
    node, settings = world.store.node(NodeId("a")), world.store.cluster
    assert node is not None and settings is not None
    group = build_node_removal(world.store, settings, node, world.now, "node a was removed")
    for task in world.tasks():
        world.report(task.id, TaskState.RUNNING, message="still there")
    world.commit(*group)
    assert {task.status.state for task in world.tasks() if task.node_id} == {TaskState.ORPHANED}


def test_records_of_running_tasks_survive_writes_to_the_service() -> None:
    world = make_cluster_with_service(3)
    world.stubborn = {task.id for task in world.tasks()}
    world.scale(1)
    world.run()
    for _ in range(3):
        world.touch()
        world.new_leader()
        world.run()
        assert len(world.tasks()) == 3
    world.stubborn.clear()
    world.run()
    assert len(world.tasks()) == 1


@pytest.mark.parametrize("condition", list(RestartCondition))
def test_quick_scale_down_and_up_restores_all_replicas(condition: RestartCondition) -> None:
    world = make_cluster_with_service(3, restart=RestartPolicy(condition, delay_s=0))
    for replicas in (1, 3):
        world.scale(replicas)
        world.settle()
    world.run()
    assert sorted(task.slot for task in world.running()) == [1, 2, 3]


def test_a_global_job_gives_up_after_its_attempts() -> None:
    world = make_cluster("a b")
    world.broken = {"1"}
    world.create(spec(mode=GlobalJob(), restart=RestartPolicy(delay_s=0, max_attempts=2)))
    world.pass_time(600)
    assert len(world.tasks()) == 2 * 3
    assert service_progress(world.store, world.service().id, world.now).failed


def test_a_global_job_runs_on_a_node_that_joins_later() -> None:
    world = make_cluster("a b")
    world.create(spec(mode=GlobalJob()))
    world.run()
    world.add_node("c")
    world.run()
    completed = [task.node_id for task in world.tasks() if task.status.state is TaskState.COMPLETE]
    assert sorted(completed) == ["a", "b", "c"]


def test_generic_resource_is_assigned_once_across_leader_changes() -> None:
    world = schedule_world.World()
    world.node("a", generic=(GenericResource("gpu", 3, ("x", "y", "z")),))
    world.service("web", generic=(GenericResource("gpu", 1),))
    for _ in range(3):
        world.tasks("web", 1)
        world.lead()
        world.run()
    held = [task.generic[0].items for task in world.store.tasks()]
    assert sorted(held) == [("x",), ("y",), ("z",)]


# --- lost or forgotten work -------------------------------------------------------------------------------------------
@pytest.mark.parametrize("availability", [Availability.DRAIN, Availability.PAUSE])
def test_task_placed_on_a_concurrently_drained_node_is_rescheduled(availability: Availability) -> None:
    world = make_cluster("a b")
    world.set_node("b", availability=Availability.PAUSE)
    world.create(spec())
    while not any(task.status.state is TaskState.NEW for task in world.tasks()):
        world.rehearsal.plan_once()
    scheduler = Scheduler()
    memory, keys = scheduler.start(world.store)
    plan = scheduler.plan(world.store, list(keys), memory, world.now, CountingIds("x"))
    world.set_node("b", availability=Availability.ACTIVE)
    world.set_node("a", availability=availability)
    assert world.rehearsal.commit(plan.groups)[0] == [None], "the assignment is of the moment before"
    world.run()
    assert [task.node_id for task in world.running()] == (["b"] if availability is Availability.DRAIN else ["a"])


def test_scheduler_forgets_a_deleted_pending_task() -> None:
    world = schedule_world.World()
    world.service("web")
    waiting = world.tasks("web", 2)
    world.run()
    world.apply(Delete(Kind.TASK, waiting[0]))
    world.node("a")
    world.run()
    assert world.spread("web") == {"a": 1}
    assert world.memory is not None and not world.memory.has_work and not world.memory.groups


def test_port_held_by_two_tasks_is_free_only_after_both_stop() -> None:
    world = schedule_world.World()
    world.nodes(1)
    world.service("web", ports=(Port(80, 80),))
    holders = [world.task("web", slot, node="n00", state=TaskState.RUNNING) for slot in (1, 2)]
    (waiting,) = world.tasks("web", 1)
    world.run()
    places = []
    for holder in holders:
        world.status(holder, TaskState.SHUTDOWN, TaskState.SHUTDOWN)
        world.wait(2.0)
        places.append(world.where(waiting))
    assert places == ["", "n00"]


def test_stop_first_waits_for_the_old_task_across_leader_changes() -> None:
    world = make_cluster_with_service(1)
    (old,) = world.running()
    world.stubborn = {old.id}
    world.declare(spec(version="2"))
    for _ in range(5):
        world.new_leader()
        world.pass_time(5)
        assert {task.status.state for task in world.live()} == {TaskState.READY}
    world.stubborn.clear()
    world.run()
    assert world.programs() == ["2"]


@pytest.mark.parametrize("mode", [Replicated(2), Global(), ReplicatedJob(2, 2), GlobalJob()])
def test_new_leader_stops_the_tasks_of_a_removed_service(mode: ServiceMode) -> None:
    world = make_cluster("a b")
    world.create(spec(mode=mode))
    world.settle()
    tasks = {task.id for task in world.tasks()}
    world.stubborn = set(tasks)
    world.agents()
    world.remove()
    world.new_leader()
    world.settle()
    left = list(world.store.tasks())
    assert {task.id for task in left} == tasks and {task.desired for task in left} == {TaskState.REMOVE}
    world.stubborn.clear()
    world.run()
    assert not list(world.store.tasks())


@pytest.mark.parametrize("state", ["down", "drained"])
def test_a_job_leaves_nodes_that_are_lost_or_drained(state: str) -> None:
    world = make_cluster("a b")
    world.set_node("b", availability=Availability.PAUSE)
    world.create(spec(mode=ReplicatedJob(2, 2), restart=AT_ONCE))
    world.settle()
    world.agents()
    world.settle()
    assert {task.node_id for task in world.live()} == {"a"}
    world.set_node("b", availability=Availability.ACTIVE)
    if state == "down":
        world.set_node("a", state=NodeState.DOWN)
    else:
        world.set_node("a", availability=Availability.DRAIN)
    world.run()
    completed = [task for task in world.tasks() if task.status.state is TaskState.COMPLETE]
    assert sorted(task.slot for task in completed) == [0, 1] and {task.node_id for task in completed} == {"b"}


def test_removal_progress_is_tracked_until_the_last_task_stops() -> None:
    world = make_cluster_with_service(2)
    service = world.service().id
    world.stubborn = {task.id for task in world.tasks()}
    world.remove()
    world.run()
    facts = service_progress(world.store, service, world.now)
    assert (facts.removed, facts.stopping) == (False, 2)
    assert not list_remaining_changes(world), "they were told already"
    world.stubborn.clear()
    world.run()
    assert service_progress(world.store, service, world.now).removed


@pytest.mark.parametrize("availability", [Availability.DRAIN, Availability.PAUSE])
@pytest.mark.parametrize("mode", [Global(), GlobalJob()])
def test_desired_state_remove_is_never_lowered(mode: ServiceMode, availability: Availability) -> None:
    world = make_cluster("a")
    world.create(spec(mode=mode))
    world.settle()
    world.stubborn = {task.id for task in world.tasks()}
    world.agents()
    world.remove()
    world.settle()
    world.set_node("a", availability=availability)
    world.settle()
    assert {task.desired for task in world.store.tasks()} == {TaskState.REMOVE}


# --- related cases ---
def test_completed_job_tasks_count_neither_as_load_nor_as_replicas() -> None:
    """A completed task keeps its record, with the desired state COMPLETE. With a limit of one replica per node, a job
    with three completions used to stop after the first.
    """
    world = make_cluster("a b")
    world.set_node("b", availability=Availability.PAUSE)
    world.create(spec(mode=ReplicatedJob(1, 3), placement=Placement(max_replicas=1)))
    world.run()
    assert [task.status.state for task in world.tasks()] == [TaskState.COMPLETE] * 3
    assert world.store.get_node_usage(NodeId("a")).active_tasks == 0
