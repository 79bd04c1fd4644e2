"""What becomes of a node's tasks while the runtime that runs them does not answer."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId
from swarm.model.specs import Global, Replicated, ReplicatedJob, RestartPolicy
from swarm.model.states import Availability, RestartCondition, TaskState
from swarm.plan.nodes.runtimes import SILENT_S, RuntimesPlanner
from swarm.plan.reap import Reaper
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import World, planners, spec


def cluster(nodes: str = "a b") -> World:
    return World(nodes, all=[*planners(), Scheduler(), RuntimesPlanner()])


def silence(world: World, name: str, *kinds: str) -> None:
    """The node's runtime stops to answer, or answers again: its agent can say and do nothing for its tasks meanwhile."""
    node = world.store.node(NodeId(name))
    assert node is not None
    executors = () if kinds else ("process",)
    world.commit(Update(evolve(node, description=evolve(node.description, executors=executors, silent=kinds))))
    (world.silent.add if kinds else world.silent.discard)(node.id)


def where(world: World, name: str = "web") -> list[str]:
    return sorted(task.node_id for task in world.tasks(name) if task.status.state is TaskState.RUNNING and task.is_live)


def test_its_tasks_are_replaced_elsewhere_when_that_lasts_and_stop_when_it_answers_again() -> None:
    world = cluster()
    world.create(spec(replicas=4))
    world.run()
    assert where(world) == ["a", "a", "b", "b"]
    silence(world, "a", "process")
    world.pass_time(SILENT_S - 0.1)
    assert where(world) == ["a", "a", "b", "b"], "an engine may be restarted"
    world.pass_time(0.2)
    assert where(world) == ["b", "b", "b", "b"]
    lost = [task for task in world.tasks("web") if task.status.state is TaskState.ORPHANED]
    assert {task.status.error for task in lost} == {"process does not answer on node a"}
    assert all(task.desired > TaskState.COMPLETE for task in lost), "what still runs of them is to stop"


def test_nothing_happens_when_it_is_back_in_time() -> None:
    world = cluster()
    world.create(spec(replicas=4))
    world.run()
    before = [task.id for task in world.tasks("web")]
    for _ in range(3):
        silence(world, "a", "process")
        world.pass_time(SILENT_S - 0.1)
        silence(world, "a")
        world.pass_time(SILENT_S)
    assert [task.id for task in world.tasks("web")] == before


@pytest.mark.parametrize("after_s", [0.5, 60.0])
def test_the_service_says_how_long_it_waits(after_s: float) -> None:
    world = cluster()
    world.create(evolve(spec(replicas=2), replace_after_s=after_s))
    world.run()
    silence(world, "a", "process")
    world.pass_time(after_s - 0.1)
    assert where(world) == ["a", "b"]
    world.pass_time(0.2)
    assert where(world) == ["b", "b"]


@pytest.mark.parametrize(
    "declared", [spec(mode=Global()), spec(replicas=2, restart=RestartPolicy(RestartCondition.NONE))]
)
def test_what_can_run_nowhere_else_waits(declared: Any) -> None:
    world = cluster()
    world.create(declared)
    world.run()
    silence(world, "a", "process")
    world.pass_time(3600)
    assert where(world) == ["a", "b"]


@pytest.mark.parametrize("mode", [Replicated(2), Global(), ReplicatedJob(2, 2)])
def test_a_stop_that_it_cannot_confirm_is_over_after_as_long(mode: Any) -> None:
    world = World("a b", all=[*planners(), Scheduler(), RuntimesPlanner(), Reaper()])
    world.lasting = True
    world.create(spec(mode=mode))
    world.run()
    silence(world, "a", "process")
    world.remove()
    world.pass_time(SILENT_S + 1)
    assert not world.store.tasks()


def test_a_drain_ends() -> None:
    world = cluster()
    world.create(spec(replicas=2))
    world.run()
    silence(world, "a", "process")
    node = world.store.node(NodeId("a"))
    assert node is not None
    world.commit(Update(evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN))))
    world.pass_time(SILENT_S + 1)
    assert where(world) == ["b", "b"]
    assert not [task for task in world.store.tasks_of_node(node.id) if not task.status.state.is_terminal]


def test_other_runtimes_of_the_node_go_on() -> None:
    world = cluster()
    world.create(spec(replicas=4))
    world.run()
    node = world.store.node(NodeId("a"))
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, silent=("docker",)))))
    world.pass_time(3600)
    assert where(world) == ["a", "a", "b", "b"]
