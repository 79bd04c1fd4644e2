"""Defines the addresses, marks and names of the routing mesh, which forwards published ports on every node to tasks.

Each node has addresses in 10.127.0.0/16, the last subnet of the first network pool, all derived from its number. Node 1
reaches node 2 at 10.127.2.1. A packet's destination address therefore tells node 2 which node sent it, and replies are
routed back through that node.

These constants are defined only here. The firewall rules, the devices and the tables in the documentation are based on
them.
"""

from __future__ import annotations

from enum import IntEnum
from ipaddress import IPv4Network

from swarm.model.ids import NodeNumber

MESH_SUBNET = IPv4Network("10.127.0.0/16")
"""The subnet of the nodes' own addresses. It is never assigned to a cluster network."""
MESH_NODE_NUMBER_MAX = 253
"""The highest node number that has routing mesh addresses. Nodes with higher numbers serve only their own tasks."""
_GATEWAY_OCTET = 254
"""The last byte of the next-hop address in routes to a node. The address is not assigned to any device."""

MESH_DEVICE_NAME = "swarm-mesh"
"""The name of the VXLAN device that connects all nodes."""
MESH_TABLE_NAME = "swarm-mesh"
"""The name of the nftables table in the families `ip`, `ip6` and `bridge`."""
MESH_VXLAN_ID = 0xFFFFFE
"""The VXLAN ID of the routing mesh, 16777214. The IDs of cluster networks start at 1."""
MESH_MTU = 1370
"""The routing mesh's MTU, which fits into 1,500 bytes with the headers of VXLAN (50) and WireGuard over IPv6 (80)."""

MARK_KIND_MASK = 0xFF0000
"""The bits of a packet mark that identify its purpose. The lower bits hold a number."""
BACKEND_MARK_BASE = 0x420000
"""The base packet mark for the first packet of a connection to a service. The packet's mark is this base plus the index
of the selected task.
"""
REPLY_MARK_BASE = 0x430000
"""The base packet mark of reply packets.

A reply's mark is this base plus the number of the node that the reply is routed back through. The mark is also the
number of the routing table to use.
"""
RULE_PRIORITY_FIRST = 4200
"""The priority of the first routing rule. Node N's rule has this priority plus N, and `RULE_PRIORITY_LAST` ends the range."""
RULE_PRIORITY_LAST = 4500

TUNNEL_DEVICES = ("swarm-wg0", "swarm-wg1")
"""The WireGuard devices for even and odd key generations. Both exist at once only during key rotation."""
TUNNEL_PORTS = (4242, 4243)
"""The UDP ports of the two WireGuard devices."""
_TUNNEL_OCTETS = (0, 255)
"""The third byte of the addresses of the two WireGuard devices."""

PUBLISHED_FIRST, PUBLISHED_LAST = 30_000, 32_767
"""The range for automatically assigned published ports. It is below Linux's ephemeral port range."""

HIDDEN_FIRST, HIDDEN_LAST = 61_000, 65_095
"""The range for hidden ports: the routing mesh ports through which only the ingress proxies reach a service's tasks. It
is above Linux's ephemeral port range.
"""

PROXY_DESTINATIONS = IPv4Network("127.128.0.0/10")
"""The loopback addresses at which an ingress proxy connects to hidden ports.

The proxy switches to the next address every 200 ms. HAProxy pools connections by destination, so this limits how long
it reuses a connection to a task. Each `TaskChoice` has a quarter of the addresses.
"""
RELAY_TTL = 255
"""The IP time to live (TTL) that a relay sets on its connections to the hidden ports of other nodes.

A relay is the userspace forwarder of a node that cannot join the routing mesh. The receiving node requires exactly this
TTL. Forwarding a packet lowers its TTL, so a container cannot pose as a relay, even though its packets are masqueraded
with its node's address (RFC 5082).
"""

MESH_PLUGIN = ("Network", "mesh")
"""The plugin entry that a node reports if it accepts connections on the published ports of all services."""
TUNNEL_PLUGIN = ("Network", "wireguard")
"""The plugin entry that a node reports if it can encrypt its traffic to other nodes."""
USERSPACE_TUNNEL_PLUGIN = ("Network", "wireguard-go")
"""The plugin entry that a node reports if it encrypts with the userspace `wireguard-go` instead of kernel WireGuard,
which greatly reduces throughput.
"""


class TaskChoice(IntEnum):
    """The kind of task that an ingress proxy asks for. If a hidden port has no such task, any task gets the connection."""

    ANY = 0
    CURRENT = 1
    """A task of the service's current version, while another version serves too."""
    OUTDATED = 2
    """A task of another version, which may be about to stop."""
    LAST = 3
    """A task that is about to stop, while no other task is ready."""

    @property
    def destinations(self) -> IPv4Network:
        """The destination addresses through which a proxy asks for this kind of task."""
        return list(PROXY_DESTINATIONS.subnets(2))[self]

    @property
    def dscp(self) -> int:
        """The DSCP value that carries the choice to the task's node. RFC 2474 reserves xxxx11 for local use."""
        return self << 2 | 0b11

    def get_mark(self, *, is_local: bool) -> int:
        """Return the packet mark that selects the chosen task. It takes the place of a task's index."""
        return BACKEND_MARK_BASE + (0xFF00 if is_local else 0xFF80) + self


def has_mesh_address(node_number: NodeNumber) -> bool:
    """Return True if the node with this number has routing mesh addresses. Return False if the node has no number yet
    or its number is out of range.
    """
    return 0 < node_number <= MESH_NODE_NUMBER_MAX


def get_mesh_address(node: NodeNumber, source_node: NodeNumber) -> str:
    """Return the address at which `source_node` reaches `node`. For example, node 1 reaches node 2 at 10.127.2.1."""
    return str(MESH_SUBNET[node * 256 + source_node])


def get_mesh_range(node: NodeNumber) -> str:
    """Return the range of addresses at which other nodes reach this node, such as 10.127.2.0/24."""
    return f"{MESH_SUBNET[node * 256]}/24"


def get_mesh_gateway(node: NodeNumber) -> str:
    """Return the next hop for routes to this node. Its MAC address is known in advance, so no ARP request is needed."""
    return str(MESH_SUBNET[node * 256 + _GATEWAY_OCTET])


def get_mesh_mac(node: NodeNumber) -> str:
    """Return the MAC address of the node's routing mesh device."""
    return f"02:73:77:6d:00:{node:02x}"


def get_reply_mark(node: NodeNumber) -> int:
    """Return the mark of replies that are routed back through this node, which is also their routing table number."""
    return REPLY_MARK_BASE + node


def get_tunnel_address(node: NodeNumber, generation: int) -> str:
    """Return the node's tunnel address for a key generation. Consecutive generations have different addresses, so the
    old and the new key can be in use at the same time.
    """
    return str(MESH_SUBNET[_TUNNEL_OCTETS[generation % 2] * 256 + node])
