"""Where a node's relay forwards its clients. Pure.

Nodes without root or nft run no tasks with ports that are open on every node. They forward clients to nodes that do.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm.model.addresses.published_ports import has_mesh_address, mesh_address
from swarm.model.ids import NodeNumber
from swarm.plan.published_ports.elements import Content, Map


def relayed(me: NodeNumber, hosts: Mapping[NodeNumber, str], content: Content) -> dict[tuple[str, int], list[str]]:
    """For each published port, such as `("tcp", 80)`, the same port of the nodes that run its tasks."""
    by_address = {mesh_address(number, me): host for number, host in hosts.items() if has_mesh_address(number)}
    found: dict[tuple[str, int], set[str]] = {}
    for (name, key), value in content.items():
        host = by_address.get(value.partition(" . ")[0]) if name is Map.TASKS else None
        if host is not None:
            protocol, port, _ = key.split(" . ")
            found.setdefault((protocol, int(port)), set()).add(f"{host}:{port}")
    return {place: sorted(targets) for place, targets in found.items()}
