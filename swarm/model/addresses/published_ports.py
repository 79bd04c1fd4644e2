"""The addresses, marks and names of the mesh, which connects published ports on every node to the services' tasks.

Each node has addresses in 10.127.0.0/16, the last part of the pool of networks, and all follow from its number. Node 1
reaches node 2 at 10.127.2.1. So the destination of a packet tells node 2 which node has sent it, and replies go back
through that node.

This is the only place for these constants: rules, devices and the documentation's tables follow them.
"""

from __future__ import annotations

from ipaddress import IPv4Network

from swarm.model.ids import NodeNumber

NODES = IPv4Network("10.127.0.0/16")
"""The nodes' own addresses. No network of the cluster has them."""
NUMBER_MAX = 253
"""The highest node number with addresses on the mesh. Nodes beyond it serve their own tasks only."""
_GATEWAY = 254
"""Last byte of the address that routes to a node lead through. It belongs to no device."""

DEVICE = "swarm-mesh"
"""The VXLAN device between all nodes."""
TABLE = "swarm-mesh"
"""The nftables table, in the families `ip`, `ip6` and `bridge`."""
MESH_ID = 0xFFFFFE
"""The VXLAN ID of the mesh, 16777214. Networks have theirs from 1 on."""
MESH_MTU = 1370
"""Fits into 1,500 bytes with the headers of VXLAN (50) and of WireGuard over IPv6 (80)."""

KIND_MASK = 0xFF0000
"""The bits of a packet's mark that tell what it is for. The lower ones hold a number."""
PICKED = 0x420000
"""Mark of a packet that begins a flow to a service, plus the index of the task that was picked."""
BACK = 0x430000
"""Mark of a reply, plus the number of the node that it goes back through. Also the number of that node's routing
table."""
RULE_FIRST = 4200
"""Priority of the first routing rule. Node N's rule has this plus N, and `RULE_LAST` ends them."""
RULE_LAST = 4500

TUNNEL_DEVICES = ("swarm-wg0", "swarm-wg1")
"""The WireGuard devices for keys of even and odd generations. Both exist only while a key is replaced."""
TUNNEL_PORTS = (4242, 4243)
"""Their UDP ports."""
_TUNNEL_PARTS = (0, 255)
"""Third byte of their addresses."""

PUBLISHED_FIRST, PUBLISHED_LAST = 30_000, 32_767
"""The ports given to services that publish one without choosing its number: below those that Linux gives to clients."""

MESH_PLUGIN = ("Network", "mesh")
"""Among a node's plugins, this means that it answers at the published ports of all services."""
TUNNEL_PLUGIN = ("Network", "wireguard")
"""Among a node's plugins, this means that it can encrypt what it sends to other nodes."""
SLOW_TUNNEL_PLUGIN = ("Network", "wireguard-go")
"""The program `wireguard-go` encrypts there instead of the kernel, which costs most of the throughput."""


def has_mesh_address(number: NodeNumber) -> bool:
    """Whether the node has addresses on the mesh. New nodes have no number yet, and numbers may exceed the range."""
    return 0 < number <= NUMBER_MAX


def mesh_address(node: NodeNumber, by: NodeNumber) -> str:
    """The address at which node `by` reaches node `node`: 10.127.2.1 is node 2 as node 1 sees it."""
    return str(NODES[node * 256 + by])


def mesh_part(node: NodeNumber) -> str:
    """All addresses at which other nodes reach this one, such as 10.127.2.0/24."""
    return f"{NODES[node * 256]}/24"


def mesh_gateway(node: NodeNumber) -> str:
    """The next hop of routes to this node. Its hardware address is known, so nobody is asked for it."""
    return str(NODES[node * 256 + _GATEWAY])


def mesh_mac(node: NodeNumber) -> str:
    """The hardware address of the node's device on the mesh."""
    return f"02:73:77:6d:00:{node:02x}"


def back_mark(node: NodeNumber) -> int:
    """The mark of replies that go back by this node, and the number of their routing table."""
    return BACK + node


def tunnel_address(node: NodeNumber, generation: int) -> str:
    """The node's address in the tunnels. Consecutive keys have different ones, so that both can be in use."""
    return str(NODES[_TUNNEL_PARTS[generation % 2] * 256 + node])
