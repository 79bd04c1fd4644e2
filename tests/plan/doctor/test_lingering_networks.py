"""Tests that `swarm doctor` ignores networks that a node keeps set up after its last task has left them."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Create
from swarm.model.ids import NodeId
from swarm.model.objects import Network
from swarm.model.specs import NetworkAttachment
from swarm.plan.doctor.facts import ConnectivityFacts, ExaminationFailure, MachineFacts, PathSizeLimit
from swarm.plan.doctor.lingering_networks import drop_lingering_networks, drop_unused_paths
from swarm.plan.doctor.node_findings import ExaminedNode
from tests.plan.doctor.test_nodes import FACTS, NODE, node_with_facts
from tests.plan.world import World, spec


def make_node(name: str, *networks: int, has_mesh: bool = False) -> ExaminedNode:
    facts = evolve(FACTS, machine=MachineFacts(networks=networks, has_mesh=has_mesh))
    return node_with_facts(facts, evolve(NODE, id=NodeId(name)))


def test_network_counts_only_while_the_node_has_a_task_on_it() -> None:
    world = World("a")
    world.commit(Create(Network("Back", 1, "10.64.0.0/16")))
    world.create(spec(networks=(NetworkAttachment("back"),)))
    world.run()
    assert drop_lingering_networks(world.store, make_node("a", 1)) == make_node("a", 1)
    assert drop_lingering_networks(world.store, make_node("a", 1, 2)).networks == {1}, "network 2 was removed"
    world.scale(0)
    world.run()
    assert drop_lingering_networks(world.store, make_node("a", 1)).networks == set()
    down = ExaminedNode(NODE, "w1", ExaminationFailure("it is down"))
    assert drop_lingering_networks(world.store, down) == down


def test_failures_are_dropped_only_on_paths_that_nothing_else_uses() -> None:
    source = evolve(make_node("a", 1, has_mesh=True), has_lingering_networks=True)
    peers = (make_node("network", 1), make_node("mesh", has_mesh=True), make_node("unused", 2))
    nodes = {peer.node.id: peer for peer in peers}

    def make_facts(*ids: NodeId) -> ConnectivityFacts:
        return ConnectivityFacts(ids, ids, ids, tuple(PathSizeLimit(id, 576) for id in ids))

    assert drop_unused_paths(make_facts(*nodes), source, nodes) == make_facts(NodeId("network"), NodeId("mesh"))
    assert drop_unused_paths(make_facts(*nodes), make_node("a"), nodes) == make_facts(*nodes)
