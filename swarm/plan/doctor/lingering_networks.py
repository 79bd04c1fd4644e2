"""Excludes lingering networks from the probes of `swarm doctor`. Pure.

A node keeps a network set up for a minute after its last task has left it. The other nodes drop it as a peer at once,
and it receives no more DNS updates. A probe over such a network therefore fails although nothing is wrong. The store,
not the node's kernel, decides which networks are in use.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.plan.doctor.facts import ConnectivityFacts, TimedNodeFacts
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.networks.directory import is_node_attached


def drop_lingering_networks(view: StoreView, examined: ExaminedNode) -> ExaminedNode:
    """Return the node with only those of its reported networks of which it is still a member."""
    answer = examined.answer
    if not isinstance(answer, TimedNodeFacts) or not examined.networks:
        return examined
    specs = (view.spec_of(task) for task in view.tasks_of_node(examined.node.id) if task.is_on_node)
    names = {use.name.casefold() for spec in specs if spec is not None for use in spec.task.networks}
    in_use = examined.networks & {
        network.number
        for network in view.networks.all()
        if network.name.casefold() in names or is_node_attached(network, examined.node)
    }
    if in_use == examined.networks:
        return examined
    facts = evolve(answer.facts, machine=evolve(answer.facts.machine, networks=tuple(sorted(in_use))))
    return evolve(examined, answer=evolve(answer, facts=facts), has_lingering_networks=True)


def drop_unused_paths(
    facts: ConnectivityFacts, source: ExaminedNode, nodes: Mapping[NodeId, ExaminedNode]
) -> ConnectivityFacts:
    """Return a node's probe results without the failures on paths that only a lingering network would use.

    Such a path also loses its tunnel, which one end has closed while the other still expects it. All nodes must have
    passed through `drop_lingering_networks`.
    """

    def is_used(id: NodeId) -> bool:
        peer = nodes.get(id)
        if peer is None or not (source.has_lingering_networks or peer.has_lingering_networks):
            return True
        return (source.has_mesh and peer.has_mesh) or bool(source.networks & peer.networks)

    return ConnectivityFacts(
        unencrypted=tuple(filter(is_used, facts.unencrypted)),
        stuck=tuple(filter(is_used, facts.stuck)),
        silent=tuple(filter(is_used, facts.silent)),
        short=tuple([limit for limit in facts.short if is_used(limit.node_id)]),
    )
