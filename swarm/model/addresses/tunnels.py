"""Maps each key generation of the encrypted tunnels between nodes to its device, port and addresses.

Each node creates its own key pairs, and publishes the public keys. Consecutive generations have different devices,
ports and addresses, so both keys can be in use while one replaces the other.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv6Address, IPv6Network, ip_address

from swarm.model.addresses.published_ports import MESH_SUBNET, TUNNEL_DEVICES, TUNNEL_PORTS, get_tunnel_address
from swarm.model.ids import NodeNumber

TUNNEL_SUBNET_IPV6 = IPv6Network("fd73:776d:7467::/64")
"""The subnet of the nodes' IPv6 tunnel addresses, used by nodes that reach each other over IPv6."""
TUNNEL_OVERHEAD_BYTES = 80
"""The overhead that encryption adds to a packet: 40 bytes for IPv6 (20 for IPv4), 8 for UDP and 32 for WireGuard."""
TUNNEL_PROBE_PORT = 4244
"""The UDP port on which nodes answer probes inside the tunnels. A reply proves that no firewall drops the packets."""


def is_tunnel_address(host: str) -> bool:
    """Return True if packets to this IP address go through an encrypted tunnel."""
    address = ip_address(host)
    return address in TUNNEL_SUBNET_IPV6 if isinstance(address, IPv6Address) else address in MESH_SUBNET


def get_tunnel_device(generation: int) -> str:
    """Return the WireGuard device that holds a node's key of this generation."""
    return TUNNEL_DEVICES[generation % 2]


def get_tunnel_port(generation: int) -> int:
    """Return the UDP port of the WireGuard device for this key generation."""
    return TUNNEL_PORTS[generation % 2]


def list_tunnel_addresses(node: NodeNumber) -> tuple[str, ...]:
    """Return the node's tunnel addresses for all key generations."""
    return (*get_tunnel_addresses_for_generation(node, 1), *get_tunnel_addresses_for_generation(node, 2))


@lru_cache(maxsize=4096)  # every tunnel check looks up the addresses of all nodes
def get_tunnel_addresses_for_generation(node: NodeNumber, generation: int) -> tuple[str, str]:
    """Return the node's IPv4 and IPv6 tunnel addresses for this key generation."""
    return get_tunnel_address(node, generation), str(TUNNEL_SUBNET_IPV6[(generation % 2) * 256 + node])
