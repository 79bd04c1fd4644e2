"""Divides the IPv4 subnets of cluster networks among the nodes.

Every node owns a range of each network, determined by its number, so its engine can assign addresses to containers
without coordinating with other nodes. In 10.64.0.0/16, node 7 has the range 10.64.7.0/24, and its own address is
10.64.7.1. A range has 256 addresses. Subnets smaller than /22 are split evenly instead: half of their host bits
identify the node, so a /24 holds 15 nodes with 13 containers each.

The first `LARGE_SUBNETS_MAX` networks get a /16 each. Later networks are smaller, so that thousands fit, and their
range size is stored with them. It is chosen so that the cluster can double in size, with a few containers on each node.

Node numbers start at 1, so the first range belongs to no node. It holds the services' virtual IPs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from ipaddress import IPv4Network, ip_network

from attrs import field

from swarm.classes import frozen
from swarm.model.addresses.networks_ipv6 import compute_ipv6_node_range
from swarm.model.addresses.published_ports import MESH_NODE_NUMBER_MAX, MESH_SUBNET
from swarm.model.features import ungated
from swarm.model.ids import NodeNumber
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network
from swarm.model.specs.networks import EVEN_SPLIT_PREFIX_MIN
from swarm.model.specs.networks import NetworkSpec as NetworkSpec

DEFAULT_ADDRESS_POOLS: tuple[str, ...] = ("10.64.0.0/10", "10.192.0.0/10")
"""The address pools for automatically assigned subnets. The second pool is used once the first is full."""
LARGE_SUBNETS_MAX = 16
"""The number of networks that get a large subnet (`LARGE_SUBNET_PREFIX_LENGTH`). A large subnet holds 255 nodes with
253 containers each.
"""
LARGE_SUBNET_PREFIX_LENGTH = 16
SMALL_SUBNET_PREFIX_LENGTH = 22
"""The prefix length of the networks that are created after the first `LARGE_SUBNETS_MAX`, unless the cluster has too
many nodes for such a subnet.

Such a subnet holds 15 nodes with 61 containers each, 31 nodes with 29, or 63 nodes with 13.
"""
NODE_BITS_MIN = 4
SMALLEST_RANGE_PREFIX = 28
"""The prefix length of the smallest node range, which holds 13 containers."""
CUSTOM_POOL_PREFIX = 24
"""The default prefix length of subnets from operator-defined address pools, as in Docker Swarm."""
NODE_RANGE_PREFIX = 24
"""The default prefix length of a node's range."""

PRIVATE_RANGES = (IPv4Network("10.0.0.0/8"), IPv4Network("172.16.0.0/12"), IPv4Network("192.168.0.0/16"))
"""The private address ranges (RFC 1918, section 3)."""
SPECIAL_PURPOSE_RANGES = tuple(map(IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3")))
"""The special-purpose ranges that containers cannot use: this host, loopback, link-local and multicast (RFC 6890)."""
SUBNET_PREFIX_LENGTH_MIN = 8
SUBNET_PREFIX_LENGTH_MAX = 28
"""The prefix length of the smallest subnet, which holds three nodes with one container each."""
BRIDGE_NAME_PREFIX = "swarm-"
STACK_BRIDGE_PREFIX = "swarm-s"
"""The prefix of the devices that replace the engine's default bridge for confined containers."""
VXLAN_PORT = 4789
"""The UDP port that IANA assigned to VXLAN. Nodes must accept each other's packets on it."""
MTU_MIN, MTU_MAX = 576, 65_535 - 70
"""The minimum and maximum MTU. The minimum is the size that every IPv4 host must accept (RFC 791, section 3.1). The
maximum is the largest IP packet minus the tunnel headers.
"""

ENGINE_DNS_ADDRESS = "127.0.0.11"
"""The address of the Docker Engine's own name server inside a container."""
RESOLVERS_MAX = 3
"""The maximum number of name servers in a container. C libraries ignore any more.

The first server resolves names on all of the container's networks; the others are fallbacks.
"""

NETWORK_PLUGIN = ("Network", "swarm")
"""The plugin entry that a node reports if its containers can use cluster networks."""


@frozen
class NodeNetwork:
    """One node's address range and settings on a cluster network."""

    name: str
    number: int
    """The network's number (`Network.number`)."""
    subnet: str
    """The whole subnet, such as `10.64.0.0/16`."""
    range: str
    """The address range of this node's containers, such as `10.64.7.0/24`."""
    gateway: str
    """The node's own address, such as `10.64.7.1`, on which it also serves DNS."""
    host: str = ""
    """The IP address at which other nodes reach this one; empty while it is unknown."""
    is_internal: bool = False
    """Whether the network is cut off from external networks."""
    mtu: int = 0
    """The MTU, or 0 for the largest that the node's underlying networks allow."""
    port: int = VXLAN_PORT
    """The UDP port of the VXLAN tunnels between nodes."""
    is_encrypted: bool = False
    """Whether packets may leave this node only through encrypted tunnels."""
    spare: int = 0
    """The encryption overhead of each packet between nodes, in bytes. The node sets this field and `plain` itself."""
    plain: tuple[str, ...] = ()
    """The IP addresses of nodes that this node reaches through tunnels, but that may still send unencrypted packets."""
    subnet_ipv6: str = ""
    """The whole IPv6 subnet, or empty for an IPv4-only network. `range_ipv6` and `gateway_ipv6` are this node's share
    of it.
    """
    range_ipv6: str = ""
    gateway_ipv6: str = ""
    shared_mtu: int = field(default=0, eq=False, metadata=ungated("the node sets it itself"))
    """The MTU that all nodes on the network use, or 0 if one of them has not reported its own (see `mtu.py`)."""
    stack: str = field(default="", eq=False, metadata=ungated("it only selects the advice in errors"))
    """The name of the stack that created the network, if any."""
    peer_gateways: tuple[tuple[str, str], ...] = field(
        default=(), eq=False, metadata=ungated("the node sets it itself")
    )
    """The IP address of each other node on the network, paired with that node's gateway."""

    def get_gateway(self, node: NodeNumber) -> str:
        """Return the gateway of any node on this network."""
        return str(IPv4Network(self.subnet).network_address + node * IPv4Network(self.range).num_addresses + 1)

    @property
    def virtual_range(self) -> str:
        """The range of `subnet` that holds the services' virtual IPs, such as `10.64.0.0/24`."""
        return str(IPv4Network((int(IPv4Network(self.subnet).network_address), IPv4Network(self.range).prefixlen)))


def format_bridge_name(network_number: int) -> str:
    """Return the name of the Docker network and of its bridge. Device names are limited to 15 characters."""
    return f"{BRIDGE_NAME_PREFIX}{network_number}"


def compute_node_network(network: Network, node: NodeNumber) -> NodeNetwork | None:
    """Return the node's address range and settings on the network. Return None if the node has no number, or if the
    subnet is too small to include a range for it.
    """
    if not 0 < node <= compute_node_number_max(network):
        return None
    prefix = _get_range_prefix(network)
    first = int(IPv4Network(network.subnet).network_address) + (node << (32 - prefix))
    part = IPv4Network((first, prefix))
    ipv6 = compute_ipv6_node_range(network.subnet_ipv6, node) if network.subnet_ipv6 else None
    return NodeNetwork(
        network.name,
        network.number,
        network.subnet,
        str(part),
        str(part[1]),
        is_internal=network.is_internal,
        mtu=network.mtu,
        port=network.port or VXLAN_PORT,
        is_encrypted=network.is_encrypted,
        subnet_ipv6=network.subnet_ipv6,
        range_ipv6="" if ipv6 is None else ipv6.range,
        gateway_ipv6="" if ipv6 is None else ipv6.gateway,
        stack=network.labels.get(STACK_LABEL, ""),
    )


def get_default_range_prefix(subnet: str) -> int:
    """Return the default prefix length of each node's address range in the subnet. It applies to networks that do not
    store an explicit value.
    """
    prefix = IPv4Network(subnet).prefixlen
    return NODE_RANGE_PREFIX if prefix < EVEN_SPLIT_PREFIX_MIN else prefix + (32 - prefix) // 2


def _get_range_prefix(network: Network) -> int:
    return network.part_prefix or get_default_range_prefix(network.subnet)


def compute_containers_max(network: Network) -> int:
    """Return the maximum number of containers that each node can have on the network.

    The first and last address of the node's range, and the node's own address, are not available.
    """
    return max(0, (1 << (32 - _get_range_prefix(network))) - 3)


def compute_virtual_ips_max(network: Network) -> int:
    """Return how many services can have a virtual IP on the network. This is 254 for ranges of 256 addresses."""
    return (1 << (32 - _get_range_prefix(network))) - 2


def get_virtual_address(subnet: str, service_number: int) -> str:
    """Return the virtual IP of the service with this number, which is between 1 and `compute_virtual_ips_max`."""
    return str(IPv4Network(subnet)[service_number])


def find_subnet_problem(text: str) -> str | None:
    """Return the reason why `text` is not a valid IPv4 subnet for a network, or None if it is valid."""
    try:
        subnet = IPv4Network(text)
    except ValueError as error:
        return f"invalid subnet {text!r}: {error}"
    if _has_special_addresses(subnet):
        return f"subnet {subnet} contains addresses that containers cannot use; choose a subnet such as 10.8.0.0/16"
    if subnet.prefixlen > SUBNET_PREFIX_LENGTH_MAX:
        return (
            f"subnet {subnet} is too small to be divided into per-node address ranges; the smallest allowed subnet is "
            f"/{SUBNET_PREFIX_LENGTH_MAX}"
        )
    return None


def _has_special_addresses(subnet: IPv4Network) -> bool:
    return subnet.prefixlen < SUBNET_PREFIX_LENGTH_MIN or any(map(subnet.overlaps, SPECIAL_PURPOSE_RANGES))


def is_public_subnet(subnet: IPv4Network) -> bool:
    """Return True if the subnet is not entirely within a private address range."""
    return not any(subnet.subnet_of(private) for private in PRIVATE_RANGES)


def compute_usable_node_number_max(network: Network) -> int:
    """Return the highest node number that can join the network. For an encrypted network, the result is at most
    `MESH_NODE_NUMBER_MAX`, because nodes with higher numbers have no tunnels.
    """
    subnet_limit = compute_node_number_max(network)
    return min(subnet_limit, MESH_NODE_NUMBER_MAX) if network.is_encrypted else subnet_limit


def compute_node_number_max(network: Network) -> int:
    """Return the highest node number that has a range in the subnet.

    Because numbers start at 1, this is also the number of nodes that the subnet can hold.
    """
    return (1 << _get_range_prefix(network) - IPv4Network(network.subnet).prefixlen) - 1


def find_free_subnet(
    used_subnets: Iterable[str], prefix: int = LARGE_SUBNET_PREFIX_LENGTH, pools: Sequence[str] = DEFAULT_ADDRESS_POOLS
) -> str | None:
    """Return the first subnet of this size that overlaps neither `used_subnets` nor the routing mesh, or None if the
    pools are full.
    """
    size = 1 << 32 - prefix
    others = sorted(_parse_subnet_bounds(text)[1:] for text in (str(MESH_SUBNET), *used_subnets))
    for pool in pools:
        _, start, end = _parse_subnet_bounds(pool)
        # Sweep the used ranges in address order. After each overlap, move the candidate to the next aligned address.
        for first, last in others:
            if first >= start + size:
                break
            if last >= start:
                start = (last // size + 1) * size
        if start + size - 1 <= end:
            return str(IPv4Network((start, prefix)))
    return None


def find_pool_problem(text: str, prefix: int) -> str | None:
    """Return the reason why subnets of this prefix length cannot be allocated from the pool, or None if they can."""
    try:
        pool = IPv4Network(text)
    except ValueError as error:
        return f"invalid address pool {text!r}: {error}"
    if _has_special_addresses(pool):
        return f"address pool {pool} contains addresses that containers cannot use; choose a pool such as 10.20.0.0/16"
    if pool.prefixlen > (prefix or CUSTOM_POOL_PREFIX):
        return f"address pool {pool} is too small to hold a /{prefix or CUSTOM_POOL_PREFIX} subnet"
    return None


def compute_small_subnet_prefix_lengths(highest_node_number: int) -> tuple[int, int]:
    """Return the prefix length of a small network's subnet and the prefix length of each node's range in it.

    The subnet has space for twice `highest_node_number` nodes. If that would need a larger subnet, it has space for
    only 25% more than `highest_node_number`.
    """
    doubled_bits = min((2 * highest_node_number).bit_length(), SMALLEST_RANGE_PREFIX - SMALL_SUBNET_PREFIX_LENGTH)
    node_bits = max(NODE_BITS_MIN, doubled_bits, (highest_node_number + highest_node_number // 4).bit_length())
    part = min(SMALL_SUBNET_PREFIX_LENGTH + node_bits, SMALLEST_RANGE_PREFIX)
    return part - node_bits, part


def subnets_overlap(subnet: str, other_subnet: str) -> bool:
    """Return True if the two subnets have an address in common."""
    (version, first, last), (other_version, other_first, other_last) = (
        _parse_subnet_bounds(subnet),
        _parse_subnet_bounds(other_subnet),
    )
    return version == other_version and first <= other_last and other_first <= last


@lru_cache(maxsize=16_384)
def _parse_subnet_bounds(subnet: str) -> tuple[int, int, int]:
    """Return the subnet's IP version and its first and last address. The result is cached, because each new network is
    compared with all existing networks.
    """
    parsed = ip_network(subnet)
    return parsed.version, int(parsed[0]), int(parsed[-1])
