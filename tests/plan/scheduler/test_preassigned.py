"""Tests preassigned tasks, for which the scheduler only confirms that the node has capacity."""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Global
from swarm.model.states import NodeState, TaskState
from tests.plan.scheduler.world import GIB, World, host_port


def test_preassigned_task_is_confirmed_before_others_are_placed() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    world.service("web", memory=1 * GIB)
    world.service("everywhere", mode=Global(), memory=1 * GIB)
    (other,) = world.tasks("web", 1)
    made = world.task("everywhere", 0, node="n1")
    world.run()
    assert world.where(made) == "n1"
    task = world.get(made)
    assert task.status.message == "confirmed on its node"
    assert task.reason is not None and task.reason.code is ReasonCode.PLACED
    assert world.error(other)


def test_two_preassigned_tasks_with_capacity_for_one_do_not_deadlock() -> None:
    world = World()
    world.node("n1", memory=1 * GIB)
    for name in ("one", "two"):
        world.service(name, mode=Global(), memory=600 << 20)
    one, two = (world.task(name, 0, node="n1") for name in ("one", "two"))
    world.run()
    assert world.where(one) == "n1"
    assert world.error(two) == "the node needs 600 MiB of memory, 424 MiB free"
    world.status(one, TaskState.SHUTDOWN, TaskState.SHUTDOWN)
    world.run()
    assert world.where(two) == "n1"


def test_task_preassigned_to_an_unknown_node_waits_without_writes() -> None:
    world = World()
    world.service("everywhere", mode=Global())
    made = world.task("everywhere", 0, node="n1")
    assert world.run() == 0
    world.node("n1")
    world.run()
    assert world.where(made) == "n1"


def test_blocked_preassigned_task_is_retried_when_its_node_changes() -> None:
    world = World()
    world.node("n1")
    world.node("n2", labels={"zone": "a"})
    world.service("everywhere", mode=Global(), constraints=("node.labels.zone==a",), max_replicas=1)
    made = world.task("everywhere", 0, node="n1")
    world.run()
    assert world.error(made) == "the node needs node.labels.zone == a"
    world.node("n1", labels={"zone": "a"})
    world.run()
    assert world.where(made) == "n1"


def test_pending_preassigned_task_reserves_nothing() -> None:
    world = World()
    world.node("n1", state=NodeState.DOWN, memory=1 * GIB)
    world.service("everywhere", mode=Global(), memory=1 * GIB, ports=(host_port(80),))
    made = world.task("everywhere", 0, node="n1")
    world.run()
    assert world.error(made) == "the node is down"
    usage = world.store.get_node_usage(NodeId("n1"))
    assert (usage.active_tasks, usage.memory_bytes, dict(usage.host_ports)) == (0, 0, {})
