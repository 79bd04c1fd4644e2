"""Tests releases in a cluster in which a node's disk is full."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Update
from swarm.model.specs import Global
from swarm.model.stacks import ReleaseResult
from tests.plan.stacks.world import StackWorld, declare, service


def test_full_node_does_not_fail_a_release_that_adds_a_global_service() -> None:
    world = StackWorld()
    world.ship(declare(service("web", "web:1")))
    node = world.store.node(world.running("shop_web")[0].node_id)
    world.full.add(node.id)
    world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))
    release = world.ship(declare(service("web", "web:1", replicas=2), service("agent", "agent:1", mode=Global())))
    assert release.result is ReleaseResult.SUCCEEDED, release.error
