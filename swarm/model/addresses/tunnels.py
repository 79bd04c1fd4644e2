"""The devices, ports and addresses that belong to each key of the encrypted tunnels between nodes.

Each node creates its own key pairs, and publishes the public keys. Consecutive generations have different devices,
ports and addresses, so both keys can be in use while one replaces the other.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv6Address, IPv6Network, ip_address

from swarm.model.addresses.published_ports import NODES, TUNNEL_DEVICES, TUNNEL_PORTS, tunnel_address
from swarm.model.ids import NodeNumber

NODES_6 = IPv6Network("fd73:776d:7467::/64")
"""The nodes' IPv6 addresses in the tunnels, for those that reach each other by IPv6."""
HEADERS_BYTES = 80
"""What encryption adds to a packet: IPv6 40 (IPv4: 20), UDP 8, WireGuard 32."""
ECHO_PORT = 4244
"""UDP port on which nodes answer each other inside the tunnels. An answer shows that no firewall drops the packets."""


def is_tunnel_address(host: str) -> bool:
    """Whether packets to this IP address are encrypted."""
    address = ip_address(host)
    return address in NODES_6 if isinstance(address, IPv6Address) else address in NODES


def device_of(generation: int) -> str:
    """The WireGuard device that has a node's key of this generation."""
    return TUNNEL_DEVICES[generation % 2]


def port_of(generation: int) -> int:
    """The UDP port of that device."""
    return TUNNEL_PORTS[generation % 2]


def tunnel_addresses(node: NodeNumber) -> tuple[str, ...]:
    """All addresses in the tunnels that the node ever has."""
    return (*addresses_of(node, 1), *addresses_of(node, 2))


@lru_cache(maxsize=4096)  # every check of the tunnels asks for the addresses of all nodes
def addresses_of(node: NodeNumber, generation: int) -> tuple[str, str]:
    """The node's IPv4 and IPv6 address on that device."""
    return tunnel_address(node, generation), str(NODES_6[(generation % 2) * 256 + node])
