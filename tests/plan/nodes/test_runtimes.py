"""Tests what happens to a node's tasks while their runtime is unresponsive."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId
from swarm.model.specs import (
    Global,
    Placement,
    Port,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
)
from swarm.model.states import Availability, NodeState, PublishMode, RestartCondition, TaskState
from swarm.plan.nodes.runtimes import RUNTIME_GRACE_S, RuntimesPlanner
from swarm.plan.progress.drain import compute_drain_progress
from swarm.plan.reap import Reaper
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.stalls import RECHECK_INTERVAL_S, STALL_GRACE_S, StallsPlanner
from tests.plan.world import World, planners, service_progress, spec

STALL_TEXT = "a, where process is not responding; if that lasts, restart it there"


def cluster(nodes: str = "a b") -> World:
    return World(nodes, all=[*planners(), Scheduler(), RuntimesPlanner(), StallsPlanner()])


def set_unresponsive_runtimes(world: World, name: str, *kinds: str) -> None:
    """Mark the given runtimes of the node as unresponsive, or none if `kinds` is empty.

    While a runtime is unresponsive, the agent can neither report on its tasks nor act on them.
    """
    node = world.store.node(NodeId(name))
    assert node is not None
    executors = () if kinds else ("process",)
    world.commit(Update(evolve(node, description=evolve(node.description, executors=executors, silent=kinds))))
    (world.silent.add if kinds else world.silent.discard)(node.id)


def set_stalled(world: World, name: str, *, is_stalled: bool = True) -> None:
    """Report that the node's runtime has stalled, or that it responds again."""
    node = world.store.node(NodeId(name))
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, stalled=("process",) * is_stalled))))
    (world.silent.add if is_stalled else world.silent.discard)(node.id)


def list_running_task_nodes(world: World, name: str = "web") -> list[str]:
    return sorted(task.node_id for task in world.tasks(name) if task.status.state is TaskState.RUNNING and task.is_live)


def test_tasks_of_unresponsive_runtime_are_replaced_and_marked_for_shutdown() -> None:
    world = cluster()
    world.create(spec(replicas=4))
    world.run()
    assert list_running_task_nodes(world) == ["a", "a", "b", "b"]
    set_unresponsive_runtimes(world, "a", "process")
    world.pass_time(RUNTIME_GRACE_S - 0.1)
    assert list_running_task_nodes(world) == ["a", "a", "b", "b"], "an engine may be restarted"
    world.pass_time(0.2)
    assert list_running_task_nodes(world) == ["b", "b", "b", "b"]
    lost = [task for task in world.tasks("web") if task.status.state is TaskState.ORPHANED]
    assert {task.status.error for task in lost} == {"process is not responding on node a"}
    assert all(task.desired > TaskState.COMPLETE for task in lost), "what still runs of them is to stop"


def test_tasks_are_kept_if_the_runtime_recovers_in_time() -> None:
    world = cluster()
    world.create(spec(replicas=4))
    world.run()
    before = [task.id for task in world.tasks("web")]
    for _ in range(3):
        set_unresponsive_runtimes(world, "a", "process")
        world.pass_time(RUNTIME_GRACE_S - 0.1)
        set_unresponsive_runtimes(world, "a")
        world.pass_time(RUNTIME_GRACE_S)
    assert [task.id for task in world.tasks("web")] == before


@pytest.mark.parametrize("after_s", [0.5, 60.0])
def test_replace_after_sets_how_long_the_service_waits(after_s: float) -> None:
    world = cluster()
    world.create(evolve(spec(replicas=2), replace_after_s=after_s))
    world.run()
    set_unresponsive_runtimes(world, "a", "process")
    world.pass_time(after_s - 0.1)
    assert list_running_task_nodes(world) == ["a", "b"]
    world.pass_time(0.2)
    assert list_running_task_nodes(world) == ["b", "b"]


@pytest.mark.parametrize(
    "declared", [spec(mode=Global()), spec(replicas=2, restart=RestartPolicy(RestartCondition.NONE))]
)
def test_tasks_that_cannot_run_elsewhere_are_not_replaced(declared: Any) -> None:
    world = cluster()
    world.create(declared)
    world.run()
    set_unresponsive_runtimes(world, "a", "process")
    world.pass_time(3600)
    assert list_running_task_nodes(world) == ["a", "b"]


@pytest.mark.parametrize("mode", [Replicated(2), Global(), ReplicatedJob(2, 2)])
def test_unconfirmed_stop_finishes_after_the_same_timeout(mode: Any) -> None:
    world = World("a b", all=[*planners(), Scheduler(), RuntimesPlanner(), StallsPlanner(), Reaper()])
    world.lasting = True
    world.create(spec(mode=mode))
    world.run()
    set_unresponsive_runtimes(world, "a", "process")
    world.remove()
    world.pass_time(RUNTIME_GRACE_S + 1)
    assert not world.store.tasks()


def test_drain_completes_despite_an_unresponsive_runtime() -> None:
    world = cluster()
    world.create(spec(replicas=2))
    world.run()
    set_unresponsive_runtimes(world, "a", "process")
    node = world.store.node(NodeId("a"))
    assert node is not None
    world.commit(Update(evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN))))
    world.pass_time(RUNTIME_GRACE_S + 1)
    assert list_running_task_nodes(world) == ["b", "b"]
    assert not [task for task in world.store.tasks_of_node(node.id) if not task.status.state.is_terminal]


def test_tasks_of_other_runtimes_on_the_node_are_unaffected() -> None:
    world = cluster()
    world.create(spec(replicas=4))
    world.run()
    node = world.store.node(NodeId("a"))
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, silent=("docker",)))))
    world.pass_time(3600)
    assert list_running_task_nodes(world) == ["a", "a", "b", "b"]


# --- a stalled runtime, whose tasks keep running ---------------------------------------------------------------------
def reserve(size_bytes: int) -> ResourceRequirements:
    return ResourceRequirements(reservations=Resources(memory_bytes=size_bytes))


def build_small_cluster(nodes: str) -> World:
    world = cluster("")
    for name in nodes.split():
        world.add_node(name, resources=Resources(nano_cpus=10**9, memory_bytes=100 << 20))
    return world


@pytest.mark.parametrize(
    ("nodes", "declared"),
    [
        pytest.param("a", spec(replicas=2), id="one node"),
        pytest.param("a", spec(mode=ReplicatedJob(1, 1)), id="job"),
        pytest.param("a b", spec(replicas=1, placement=Placement(("node.hostname==a",))), id="constraint"),
        pytest.param("a b", spec(replicas=2, placement=Placement(max_replicas=1)), id="replicas per node"),
        pytest.param("a b", spec(replicas=2, resources=reserve(60 << 20)), id="no capacity"),
        pytest.param(
            "a b", evolve(spec(replicas=2), ports=(Port(target=80, published=80, mode=PublishMode.HOST),)), id="port"
        ),
        pytest.param("a b", spec(mode=Global()), id="global"),
    ],
)
def test_task_without_another_node_outlasts_a_stall_untouched(nodes: str, declared: Any) -> None:
    world = build_small_cluster(nodes)
    world.lasting = True
    world.create(declared)
    world.run()
    before = world.tasks()
    assert "a" in list_running_task_nodes(world)
    set_stalled(world, "a")
    world.pass_time(600)
    set_stalled(world, "a", is_stalled=False)
    world.pass_time(60)
    assert world.tasks() == before


def test_stalled_task_serves_until_its_replacement_runs() -> None:
    world = cluster()
    world.create(spec(replicas=2))
    world.run()
    set_stalled(world, "a")
    world.pass_time(STALL_GRACE_S - 0.1)
    assert len(world.tasks()) == 2
    world.silent.add(NodeId("b"))  # the replacement takes long to start
    world.pass_time(600)
    assert (len(world.tasks()), list_running_task_nodes(world)) == (3, ["a", "b"])
    world.silent.discard(NodeId("b"))
    world.pass_time(1)
    assert list_running_task_nodes(world) == ["b", "b"]


def test_move_is_called_off_when_the_runtime_responds_again() -> None:
    world = cluster()
    world.create(spec(replicas=2))
    world.run()
    before = [task.id for task in world.live()]
    set_stalled(world, "a")
    world.silent.add(NodeId("b"))
    world.pass_time(STALL_GRACE_S + 1)
    assert len(world.live()) == 3
    set_stalled(world, "a", is_stalled=False)
    world.pass_time(1)
    assert [task.id for task in world.live()] == before


def test_only_as_many_tasks_move_as_fit_and_the_rest_follow_when_a_node_joins() -> None:
    world = build_small_cluster("a")
    world.create(spec(replicas=3, resources=reserve(30 << 20)))
    world.run()
    world.add_node("b", resources=Resources(nano_cpus=10**9, memory_bytes=40 << 20))
    set_stalled(world, "a")
    world.pass_time(600)
    assert (len(world.tasks()), list_running_task_nodes(world)) == (4, ["a", "a", "b"])
    world.add_node("c", resources=Resources(nano_cpus=10**9, memory_bytes=100 << 20))
    world.pass_time(RECHECK_INTERVAL_S + 1)
    assert list_running_task_nodes(world) == ["b", "c", "c"]


def test_removal_waits_for_a_stalled_runtime_and_says_so() -> None:
    world = World("a", all=[*planners(), Scheduler(), RuntimesPlanner(), StallsPlanner(), Reaper()])
    id = world.create(spec(replicas=1))
    world.run()
    set_stalled(world, "a")
    world.remove()
    world.pass_time(600)
    progress = service_progress(world.store, id, world.now)
    assert (progress.removed, progress.stopping) == (False, 1)
    assert progress.blocked == (f"1 on {STALL_TEXT}",)
    set_stalled(world, "a", is_stalled=False)
    world.pass_time(1)
    assert service_progress(world.store, id, world.now).removed


@pytest.mark.parametrize("mode", [Replicated(2), Global()])
def test_drain_completes_despite_a_stalled_runtime(mode: Any) -> None:
    world = cluster()
    world.create(spec(mode=mode))
    world.run()
    set_stalled(world, "a")
    world.set_node("a", availability=Availability.DRAIN)
    world.pass_time(STALL_GRACE_S + 1)
    assert not [task for task in world.store.tasks_of_node(NodeId("a")) if not task.status.state.is_terminal]


def test_drain_releases_the_removal_of_a_service_from_a_stalled_runtime() -> None:
    world = World("a", all=[*planners(), Scheduler(), RuntimesPlanner(), StallsPlanner(), Reaper()])
    id = world.create(spec(replicas=1))
    world.run()
    set_stalled(world, "a")
    world.remove()
    world.set_node("a", availability=Availability.DRAIN)
    assert f"the tasks are on {STALL_TEXT}" in compute_drain_progress(world.store, NodeId("a")).blocked
    world.pass_time(STALL_GRACE_S + 1)
    assert compute_drain_progress(world.store, NodeId("a")).converged
    assert service_progress(world.store, id, world.now).removed


def test_update_of_a_global_service_names_the_stalled_runtime_that_it_waits_for() -> None:
    world = cluster("a")
    id = world.create(spec(mode=Global()))
    world.run()
    set_stalled(world, "a")
    world.declare(spec(mode=Global(), resources=reserve(1)))
    world.pass_time(600)
    assert any(STALL_TEXT in text for text in service_progress(world.store, id, world.now).blocked)


def test_new_task_waits_for_a_stalled_runtime_without_counting_as_stuck() -> None:
    world = cluster("a")
    set_stalled(world, "a")
    id = world.create(spec(replicas=1))
    world.pass_time(120)
    assert [task.status.error for task in world.tasks()] == ["no suitable node (process not responding on 1 node)"]
    assert not service_progress(world.store, id, world.now).hopeless
    set_stalled(world, "a", is_stalled=False)
    world.pass_time(2)
    assert list_running_task_nodes(world) == ["a"]


def test_running_task_of_an_older_node_stays_because_its_runtime_may_only_be_slow() -> None:
    world = cluster("")
    world.add_node("a", version=12)
    world.create(spec(replicas=1))
    world.run()
    set_unresponsive_runtimes(world, "a", "process")
    world.pass_time(600)
    assert (len(world.tasks()), list_running_task_nodes(world)) == (1, ["a"])


@pytest.mark.parametrize("state", [TaskState.STARTING, TaskState.RUNNING])
def test_task_without_another_node_outlasts_a_daemon_that_misses_heartbeats(state: TaskState) -> None:
    world = cluster("a")
    world.silent.add(NodeId("a"))
    world.create(spec(replicas=1))
    world.run()
    (task,) = world.tasks()
    world.report(task.id, state)
    world.set_node("a", state=NodeState.DOWN)
    world.pass_time(120)
    world.set_node("a", state=NodeState.READY)
    world.pass_time(1)
    assert [it.id for it in world.live()] == [task.id]


@pytest.mark.parametrize("fail", [set_stalled, lambda world, name: set_unresponsive_runtimes(world, name, "process")])
def test_changed_replace_after_applies_to_running_tasks(fail) -> None:
    world = cluster()
    world.create(spec(replicas=2))
    world.run()
    world.declare(evolve(spec(replicas=2), replace_after_s=3600.0))
    world.run()
    fail(world, "a")
    world.pass_time(300)
    assert list_running_task_nodes(world) == ["a", "b"]
    world.declare(evolve(spec(replicas=2), replace_after_s=60.0))
    world.pass_time(30)
    assert list_running_task_nodes(world) == ["b", "b"]
