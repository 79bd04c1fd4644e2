"""Tests that the scheduler's per-node state does not grow with the number of tasks that have come and gone."""

from __future__ import annotations

import pytest

from swarm.model.changes import Delete, Kind
from swarm.model.states import NodeState
from tests.plan.scheduler.world import GIB, World

ROUNDS = 300
ENTRIES_MAX = 50


def longest_heap(world):
    return max(len(leaf.heap) for pool in world.memory._pools.values() for leaf in pool.leaves.values())


@pytest.mark.parametrize("staying", [0, 1, 200])
@pytest.mark.parametrize("asks", [{}, {"memory": GIB // 100}, {"preferences": ("node.labels.zone",)}], ids=str)
def test_deleted_tasks_leave_no_entries_in_a_pool(asks, staying):
    world = World()
    for name in "ab":
        world.node(name, labels={"zone": "one"})
    world.service("job", **asks)
    world.tasks("job", staying)
    world.run()
    for _ in range(ROUNDS):
        (task,) = world.tasks("job", 1)
        world.run()
        assert world.where(task)
        world.apply(Delete(Kind.TASK, task))
        world.run()
    assert longest_heap(world) <= ENTRIES_MAX


def test_flapping_node_leaves_no_entries_in_a_pool():
    world = World()
    world.node("idle")
    world.node("restless")
    world.service("web")
    for round in range(ROUNDS):
        world.set_state("restless", NodeState.READY if round % 2 else NodeState.DOWN)
        (task,) = world.tasks("web", 1)
        world.run()
        world.apply(Delete(Kind.TASK, task))
    assert longest_heap(world) <= ENTRIES_MAX
