"""Tests for draining a node, and for predicting a drain or a loss, while a release is running."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus
from swarm.model.stacks import ReleaseResult
from swarm.model.states import Availability, Role
from tests.plan.stacks.world import StackWorld, declare, make_shop, service, shop
from tests.plan.what_if.test_predict import run_what_if


def add_manager(world: StackWorld) -> None:
    world.add_node("m")
    node = world.store.node(NodeId("m"))
    assert node is not None
    world.commit(Update(evolve(node, role=Role.MANAGER, manager=ManagerStatus(RaftId(1), "m:4242"))))


@pytest.mark.parametrize("steps", range(5))
def test_release_succeeds_if_a_node_is_drained_after_any_step(steps: int) -> None:
    world = make_shop()
    world.deploy(shop(2, password=b"two"))
    if steps:
        world.pass_time(60, until=lambda: len(world.store.stacks.get("shop").applied) >= steps)
    world.set_node("a", availability=Availability.DRAIN)
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert (world.images("web"), world.runs()) == (["web:2"] * 2, ["migrate:1", "migrate:2"])
    assert {task.node_id for task in world.store.tasks() if task.is_up} == {"b"}


@pytest.mark.parametrize("event", ["lost", "drained"])
def test_what_if_reports_no_outage_for_a_service_that_the_release_removes(event: str) -> None:
    world = make_shop()
    add_manager(world)
    world.deploy(declare(service("db", "db:1")), prune=True)
    predicted = run_what_if(world, **{event: "a"})
    assert predicted.tasks and all(task.to for task in predicted.tasks), predicted.tasks
    assert "shop_worker" not in [outage.service for outage in predicted.outages], predicted
