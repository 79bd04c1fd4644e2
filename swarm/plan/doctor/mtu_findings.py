"""Reports networks whose ports have different MTUs. Pure.

The nodes correct their ports by themselves (`model/addresses/mtu.py`), so this finds only what they cannot correct.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from swarm.model.store.view import StoreView
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.doctor.facts import Check, Finding, TimedNodeFacts
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.formatting import format_list


def check_network_mtus(view: StoreView, examined_nodes: Sequence[ExaminedNode]) -> Iterator[Finding]:
    """Yield a finding for each network whose ports do not all have the same MTU."""
    nodes_by_mtu: defaultdict[int, defaultdict[int, list[str]]] = defaultdict(lambda: defaultdict(list))
    for examined in examined_nodes:
        if isinstance(examined.answer, TimedNodeFacts):
            in_use = examined.networks
            for number, mtu in examined.answer.facts.machine.port_mtus:
                if number in in_use:
                    nodes_by_mtu[number][mtu].append(examined.name)
    has_older_nodes = any(it.networks and not it.node.description.network_mtu for it in examined_nodes)
    for network in view.networks.all():
        nodes = nodes_by_mtu[network.number]
        if len(nodes) < 2:
            continue
        values = "; ".join(f"{mtu} on {format_list(sorted(nodes[mtu]))}" for mtu in sorted(nodes))
        text = f"network {network.name} loses packets of more than {min(nodes):,} bytes, because its MTUs differ ({values})"
        if has_older_nodes:
            text += ": upgrade all nodes, which then agree on one MTU"
            remedy = "swarm node ls"
        else:
            text += (
                ": the daemon's log there says why; move the services to a network that is created with the smallest"
            )
            remedy = f"swarm network create --mtu {min(nodes)} {quote_for_shell(f'{network.name}-{min(nodes)}')}"
        names = sorted({name for some in nodes.values() for name in some})
        yield Finding(Check.PACKET_SIZE, text, remedy, peers=tuple(names))
