"""Tests the PROXY protocol setting in a cluster with older nodes."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Transaction
from swarm.model.features import Feature
from swarm.plan.ingress.node_health import assess_ingress_nodes
from swarm.plan.requests.settings import update_settings
from tests.plan.ingress.admission_world import expect_refusal
from tests.plan.ingress.route_failures import RouteWorld

ENABLED = {"trusted_proxies": ("10.0.1.0/24",), "has_proxy_protocol": True}


def decide_change(world: RouteWorld, fields: dict[str, object]) -> Transaction:
    cluster = world.store.cluster
    settings = evolve(cluster.settings, ingress=evolve(cluster.settings.ingress, **fields))
    return update_settings(world.store, cluster.version, settings, None)


def test_proxy_protocol_is_refused_until_older_nodes_are_excluded() -> None:
    world = RouteWorld()
    world.describe_nodes("w2", version=Feature.PROXY_PROTOCOL - 1)
    assert "older version of swarm runs on w2" in expect_refusal(decide_change, world, ENABLED)
    world.commit(*decide_change(world, {**ENABLED, "constraints": ("node.id==w1",)}))
    assert assess_ingress_nodes(world.store).problems == ()
    assert "older version of swarm runs on w2" in expect_refusal(decide_change, world, {"constraints": ()})


def test_older_node_that_appears_later_is_reported_and_blocks_no_change() -> None:
    world = RouteWorld()
    world.commit(*decide_change(world, ENABLED))
    world.describe_nodes("w2", version=Feature.PROXY_PROTOCOL - 1)
    world.commit(*decide_change(world, {"has_access_log": True}))
    (problem,) = assess_ingress_nodes(world.store).problems
    assert problem.text.startswith("w2 serves no routes: it runs an older version")
    world.commit(*decide_change(world, {"has_proxy_protocol": False}))
    assert assess_ingress_nodes(world.store).problems == ()
