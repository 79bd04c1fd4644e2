"""Lists the addresses and ports of the managers.

A manager that was restored from a backup without `--advertise` has an empty address until its daemon has detected one.
These functions leave such a manager out, so that no caller parses, stores or dials an empty address.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.addresses.host_port import split_address
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.store.view import StoreView


def map_manager_addresses(nodes: Iterable[Node]) -> dict[NodeId, str]:
    """Return the `host:port` of each manager among the nodes."""
    return {node.id: node.manager.address for node in nodes if node.manager is not None and node.manager.address}


def list_manager_addresses(view: StoreView) -> tuple[str, ...]:
    """Return the managers' addresses in sorted order."""
    return tuple(sorted(map_manager_addresses(view.nodes()).values()))


def list_manager_ports(view: StoreView) -> set[int]:
    """Return the TCP ports on which the managers accept cluster connections."""
    return {split_address(address)[1] for address in map_manager_addresses(view.nodes()).values()}
