"""Tests what happens to a node's tasks while their runtime is unresponsive."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId
from swarm.model.specs import Global, Replicated, ReplicatedJob, RestartPolicy
from swarm.model.states import Availability, RestartCondition, TaskState
from swarm.plan.nodes.runtimes import RUNTIME_GRACE_S, RuntimesPlanner
from swarm.plan.reap import Reaper
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import World, planners, spec


def cluster(nodes: str = "a b") -> World:
    return World(nodes, all=[*planners(), Scheduler(), RuntimesPlanner()])


def set_unresponsive_runtimes(world: World, name: str, *kinds: str) -> None:
    """Mark the given runtimes of the node as unresponsive, or none if `kinds` is empty.

    While a runtime is unresponsive, the agent can neither report on its tasks nor act on them.
    """
    node = world.store.node(NodeId(name))
    assert node is not None
    executors = () if kinds else ("process",)
    world.commit(Update(evolve(node, description=evolve(node.description, executors=executors, silent=kinds))))
    (world.silent.add if kinds else world.silent.discard)(node.id)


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
    world = World("a b", all=[*planners(), Scheduler(), RuntimesPlanner(), Reaper()])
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
