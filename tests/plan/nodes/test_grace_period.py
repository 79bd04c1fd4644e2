"""Tests which tasks are orphaned when their node has been down for a day."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Delete, Kind
from swarm.model.ids import Instant, NodeId
from swarm.model.specs import ClusterSettings
from swarm.model.states import NodeState
from swarm.plan.nodes.grace_period import list_tasks_to_orphan
from swarm.plan.nodes.liveness import ORPHAN_AFTER_S
from tests.plan.world import World, spec

A = NodeId("a")


def test_tasks_are_orphaned_after_a_day_unless_their_service_waits_longer() -> None:
    world = World("a")
    world.create(spec("usual"))
    world.create(evolve(spec("soon"), replace_after_s=60.0))
    world.create(evolve(spec("patient"), replace_after_s=2 * ORPHAN_AFTER_S))
    world.run()
    world.set_node("a", state=NodeState.DOWN)

    def lost(after_s: float) -> set[str]:
        return {names[task.service_id] for task in list_tasks_to_orphan(world.store, A, Instant(world.now + after_s))}

    names = {service.id: service.spec.name for service in world.store.services()}
    assert lost(ORPHAN_AFTER_S) == {"usual", "soon"}
    assert lost(2 * ORPHAN_AFTER_S) == {"usual", "soon", "patient"}


def test_service_without_replace_after_uses_the_cluster_setting() -> None:
    world = World("a", settings=ClusterSettings(replace_after_s=2 * ORPHAN_AFTER_S))
    world.create(spec())
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    assert list_tasks_to_orphan(world.store, A, Instant(world.now + ORPHAN_AFTER_S)) == []
    assert len(list_tasks_to_orphan(world.store, A, Instant(world.now + 2 * ORPHAN_AFTER_S))) == 1


def test_tasks_of_a_removed_node_are_orphaned_immediately() -> None:
    world = World("a", settings=ClusterSettings(replace_after_s=2 * ORPHAN_AFTER_S))
    world.create(spec())
    world.run()
    world.commit(Delete(Kind.NODE, "a"))
    assert len(list_tasks_to_orphan(world.store, A, world.now)) == 1
