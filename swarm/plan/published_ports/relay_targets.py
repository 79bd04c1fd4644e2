"""Computes the addresses to which a node's userspace relay forwards clients. Pure.

Nodes without root or nft do not run tasks that publish ports on the routing mesh. They forward clients to nodes that
do.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm.model.addresses.published_ports import get_mesh_address, has_mesh_address
from swarm.model.ids import NodeNumber
from swarm.model.node_offers import Limitation
from swarm.model.released_phrases import ReleasedPhrase
from swarm.plan.published_ports.elements import NftMap, NftMapContent

HIDDEN_PROTOCOL = "hidden"
"""The protocol name that replaces `tcp` in the key of a route's hidden port. The relay accepts connections to such a
port only from its own node.
"""
UNREACHABLE_REASON = Limitation(ReleasedPhrase.TASKS_UNREACHABLE)
"""The error that a node reports for a hidden port if its relay cannot reach any node that runs the port's tasks."""


def compute_relay_targets(
    local_number: NodeNumber, hosts: Mapping[NodeNumber, str], content: NftMapContent
) -> dict[tuple[str, int], list[str]]:
    """Map each port, such as `("tcp", 80)` or `("hidden", 61000)`, to the `host:port` addresses of the nodes that run
    its tasks.
    """
    by_address = {
        get_mesh_address(number, local_number): host for number, host in hosts.items() if has_mesh_address(number)
    }
    targets_by_port: dict[tuple[str, int], set[str]] = {}
    for (name, key), value in content.items():
        host = by_address.get(value.partition(" . ")[0]) if name is NftMap.TASKS else None
        if host is not None:
            protocol, port, _ = key.split(" . ")
            if (NftMap.HIDDEN, f"{protocol} . {port}") in content:
                protocol = HIDDEN_PROTOCOL
            targets_by_port.setdefault((protocol, int(port)), set()).add(f"{host}:{port}")
    return {key: sorted(targets) for key, targets in targets_by_port.items()}
