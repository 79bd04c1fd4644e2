"""Decides the MTU of a cluster network. Pure.

A network is one Ethernet segment. Its bridges silently drop a frame that is larger than the MTU of the receiving port,
so all ports on all nodes must have the same MTU. Each node reports the largest packet that it can carry, every member
of a network receives the reports of all members, and all of them use the smallest. The result therefore does not depend
on the order in which the nodes joined, and changes when a smaller node joins or leaves.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.published_ports import MESH_MTU
from swarm.model.addresses.subnets import MTU_MAX, MTU_MIN, NodeNetwork

DEFAULT_DEVICE_MTU = 1500
VXLAN_HEADERS_BYTES = 70
"""The encapsulation overhead of each packet between nodes: Ethernet 14, VXLAN 8, UDP 8, IPv6 40 (IPv4: 20)."""


def compute_node_mtu(device_mtus: Iterable[int], encryption_bytes: int) -> int:
    """Return the largest container packet that fits through all of these devices."""
    return max(MTU_MIN, min(device_mtus, default=DEFAULT_DEVICE_MTU) - encryption_bytes - VXLAN_HEADERS_BYTES)


def compute_shared_mtu(node_mtus: Iterable[int]) -> int:
    """Return the MTU on which a network's nodes agree, or 0 if one of them has not reported its own.

    Such a node runs an older version and would not follow a change, so the others then keep the MTU that they have.
    """
    return max(0, min(node_mtus, default=0))


def compute_mesh_mtu(hosts: Iterable[str], node_mtus: Iterable[int]) -> int:
    """Return the MTU of the routing mesh between these IP addresses.

    Over IPv4, the kernel fragments an encapsulated packet that does not fit, so the mesh keeps an MTU that suits QUIC.
    Over IPv6, the kernel drops the packet.
    """
    if not any(":" in host for host in hosts):
        return MESH_MTU
    return min([MESH_MTU, *(max(mtu, MTU_MIN) for mtu in node_mtus if mtu)])


def limit_mtu(network: NodeNetwork, mtu: int) -> int:
    """Return `mtu`, lowered to the network's own setting, or raised to the minimum of its IP versions.

    Below 1,280 bytes, the kernel would remove the containers' IPv6 addresses. If the nodes cannot carry that much, they
    fragment the encapsulated packets, which works only between IPv4 addresses.
    """
    return max(min(mtu, network.mtu or MTU_MAX), networks_ipv6.MTU_MIN if network.subnet_ipv6 else MTU_MIN)
