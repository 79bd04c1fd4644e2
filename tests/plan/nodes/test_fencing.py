"""Tests fencing, by which an operator declares that a lost node is powered off."""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.model.states import NodeState, TaskState
from swarm.plan.nodes.fencing import build_fence_transaction, is_fenced
from tests.plan.volumes.world import World, database


def test_fence_applies_until_the_node_reconnects() -> None:
    world = World("w1 w2")
    world.create(database())
    world.run()
    (home,) = world.where()

    def fenced() -> bool:
        node = world.store.node(NodeId(home))
        assert node is not None
        return is_fenced(node)

    world.set_node(home, state=NodeState.DOWN)
    assert not fenced()
    node = world.store.node(NodeId(home))
    assert node is not None
    world.commit(*build_fence_transaction(world.store, node, world.now))
    assert fenced()
    states = [task.status.state for task in world.store.tasks_of_node(node.id)]
    assert states == [TaskState.ORPHANED]
    world.pass_time(30)
    world.set_node(home, state=NodeState.READY)
    assert not fenced()
    world.pass_time(30)
    world.set_node(home, state=NodeState.DOWN)
    assert not fenced(), "it is lost again, and may be writing"
