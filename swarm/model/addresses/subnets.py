"""The addresses of the cluster's networks, and which node each belongs to.

Every node has a part of each network, determined by its number, so engines can give addresses to containers without
asking other nodes. Of 10.64.0.0/16, node 7 has 10.64.7.0/24, and 10.64.7.1 is its own address. A part has 256
addresses. Subnets smaller than /22 are shared evenly instead: half of their free bits number the nodes, so that a /24
has room for 15 nodes with 13 containers each.

The first `ROOMY_MAX` networks get a /16 each. Later ones are smaller, so that there is room for thousands, and their
parts are stored with them: as many as the cluster needs when it doubles, with some containers each.

Node numbers begin at 1, so the first part belongs to no node. It has the virtual addresses of services.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from ipaddress import IPv4Network, ip_network

from attrs import field, frozen

from swarm.model.addresses.networks_ipv6 import part_of
from swarm.model.addresses.published_ports import NODES, NUMBER_MAX
from swarm.model.ids import NodeNumber
from swarm.model.objects import Network
from swarm.model.specs import Labels

POOLS: tuple[str, ...] = ("10.64.0.0/10", "10.192.0.0/10")
"""The sources of automatic subnets. The second one is used once the first is full."""
ROOMY_MAX = 16
"""Networks with a subnet of `ROOMY_PREFIX`, for 255 nodes with 253 containers each."""
ROOMY_PREFIX = 16
SMALL_PREFIX = 22
"""Of further ones: for 15 nodes with 61 containers each, 31 with 29, or 63 with 13. Larger clusters need larger ones."""
NODE_BITS_MIN = 4
SMALLEST_PART_PREFIX = 28
"""A part for 13 containers."""
CHOSEN_PREFIX = 24
"""The prefix length of subnets from pools that an operator chose, unless that was chosen too. As Docker Swarm has it."""
PART_PREFIX = 24
"""Prefix length of a node's part."""
EVEN_PREFIX_MIN = 23
"""Subnets with at least this prefix length are shared evenly: parts of 256 addresses would serve one node or none."""

PRIVATE = (IPv4Network("10.0.0.0/8"), IPv4Network("172.16.0.0/12"), IPv4Network("192.168.0.0/16"))
"""Private addresses (RFC 1918, section 3)."""
SPECIAL = tuple(map(IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3")))
"""Addresses of no container: of this machine, of one link, and of groups (RFC 6890)."""
PREFIX_MIN = 8
PREFIX_MAX = 28
"""The smallest subnet: for three nodes with one container each."""
BRIDGE_PREFIX = "swarm-"
STACK_BRIDGE_PREFIX = "swarm-s"
"""The prefix of the devices that replace the engine's default bridge for confined containers."""
VXLAN_PORT = 4789
"""UDP port assigned by IANA. Nodes must accept each other's packets on it."""
MTU_MIN, MTU_MAX = 576, 65_535 - 70
"""The size that every IPv4 host must accept (RFC 791, section 3.1), and the longest packet less a tunnel's headers."""

RESOLVERS_MAX = 3
"""Most name servers of a container, since C libraries read no more.

The first one knows the names of all the container's networks; the others are fallbacks.
"""

NETWORK_PLUGIN = ("Network", "swarm")
"""Among a node's plugins, this means that its containers can use the cluster's networks."""


@frozen
class NetworkSpec:
    """A network that a user asks for. See `Network` for the other fields."""

    name: str
    subnet: str = ""
    """IPv4. Empty: the first free one."""
    labels: Labels = field(factory=dict)
    is_internal: bool = False
    mtu: int = 0
    is_encrypted: bool = False
    is_attachable: bool = False
    has_ipv6: bool = False
    subnet_ipv6: str = ""
    """Empty: one of the cluster's own prefix."""


@frozen
class NetworkPlace:
    """One node's part of a network."""

    name: str
    number: int
    """`Network.number`."""
    subnet: str
    """The whole subnet, such as `10.64.0.0/16`."""
    range: str
    """The addresses of this node's containers, such as `10.64.7.0/24`."""
    gateway: str
    """The node's own address, such as `10.64.7.1`, where it also resolves names."""
    host: str = ""
    """The IP address at which other nodes reach this one; empty while it is unknown."""
    is_internal: bool = False
    """Whether the network has no connection to the outside."""
    mtu: int = 0
    """0 for the largest that the node's own networks allow."""
    port: int = VXLAN_PORT
    """UDP port of the tunnels between nodes."""
    is_encrypted: bool = False
    """Whether packets may leave this node only through encrypted tunnels."""
    spare: int = 0
    """Bytes of each packet between nodes that encryption needs. Set by the node itself, like `plain`."""
    plain: tuple[str, ...] = ()
    """IP addresses of nodes that this one reaches through tunnels, and that may still send unencrypted packets."""
    subnet_ipv6: str = ""
    """The whole IPv6 subnet; empty for a network with IPv4 alone. The next two are this node's part of it."""
    range_ipv6: str = ""
    gateway_ipv6: str = ""

    @property
    def virtual_range(self) -> str:
        """The part of `subnet` with the virtual addresses of services, such as `10.64.0.0/24`."""
        return str(IPv4Network((int(IPv4Network(self.subnet).network_address), IPv4Network(self.range).prefixlen)))


def bridge_name(number: int) -> str:
    """The name of the engine's network and of its bridge. Device names have 15 characters at most."""
    return f"{BRIDGE_PREFIX}{number}"


def place_of(network: Network, node: NodeNumber) -> NetworkPlace | None:
    """The node's part of the network. None if it has no number yet, or the subnet is too small for it."""
    if not 0 < node <= number_max(network):
        return None
    prefix = _part_prefix(network)
    first = int(IPv4Network(network.subnet).network_address) + (node << (32 - prefix))
    part = IPv4Network((first, prefix))
    ipv6 = part_of(network.subnet_ipv6, node) if network.subnet_ipv6 else None
    return NetworkPlace(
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
    )


def part_prefix(subnet: str) -> int:
    """The prefix length of each node's part, for a network that has none of its own."""
    prefix = IPv4Network(subnet).prefixlen
    return PART_PREFIX if prefix < EVEN_PREFIX_MIN else prefix + (32 - prefix) // 2


def _part_prefix(network: Network) -> int:
    return network.part_prefix or part_prefix(network.subnet)


def containers_max(network: Network) -> int:
    """Containers that each node can have on the network.

    The first and last address of its part and its own are not available.
    """
    return max(0, (1 << (32 - _part_prefix(network))) - 3)


def virtual_max(network: Network) -> int:
    """The number of services that can have a virtual address on the network: 254 for parts of 256 addresses."""
    return (1 << (32 - _part_prefix(network))) - 2


def virtual_address(subnet: str, number: int) -> str:
    """The virtual address of the service with this number, from 1 to `virtual_max`."""
    return str(IPv4Network(subnet)[number])


def subnet_problem(text: str) -> str | None:
    """Why a text is not a subnet that a network can have; None if it is."""
    try:
        subnet = IPv4Network(text)
    except ValueError as error:
        return f"subnet {text!r} is none: {error}"
    if _has_special(subnet):
        return f"subnet {subnet} has addresses that no container can have; write one like 10.8.0.0/16"
    if subnet.prefixlen > PREFIX_MAX:
        return f"subnet {subnet} is too small: each node needs its own addresses; /{PREFIX_MAX} is the smallest"
    return None


def _has_special(subnet: IPv4Network) -> bool:
    return subnet.prefixlen < PREFIX_MIN or any(map(subnet.overlaps, SPECIAL))


def is_public(subnet: IPv4Network) -> bool:
    """Whether a subnet has addresses of others."""
    return not any(subnet.subnet_of(private) for private in PRIVATE)


def highest_number(network: Network) -> int:
    """The highest number of a node that can be on the network. Nodes beyond `mesh.NUMBER_MAX` have no tunnels."""
    room = number_max(network)
    return min(room, NUMBER_MAX) if network.is_encrypted else room


def number_max(network: Network) -> int:
    """The highest node number with a part of the subnet.

    Since numbers begin at 1, also the number of nodes it serves.
    """
    return (1 << _part_prefix(network) - IPv4Network(network.subnet).prefixlen) - 1


def free_subnet(taken: Iterable[str], prefix: int = ROOMY_PREFIX, pools: Sequence[str] = POOLS) -> str | None:
    """The first subnet of this size that overlaps none of these, nor the mesh; None when all are taken."""
    size = 1 << 32 - prefix
    others = sorted(_span(it)[1:] for it in (str(NODES), *taken))
    for pool in pools:
        _, at, end = _span(pool)
        for first, last in others:
            if first >= at + size:
                break
            if last >= at:
                at = (last // size + 1) * size
        if at + size - 1 <= end:
            return str(IPv4Network((at, prefix)))
    return None


def pool_problem(text: str, prefix: int) -> str | None:
    """Why subnets with this prefix length cannot be taken from this pool; None if they can."""
    try:
        pool = IPv4Network(text)
    except ValueError as error:
        return f"address pool {text!r} is none: {error}"
    if _has_special(pool):
        return f"address pool {pool} has addresses that no container can have; write one like 10.20.0.0/16"
    if pool.prefixlen > (prefix or CHOSEN_PREFIX):
        return f"address pool {pool} is smaller than one subnet of /{prefix or CHOSEN_PREFIX}"
    return None


def small_size(nodes: int) -> tuple[int, int]:
    """The prefix lengths of a small network and of each node's part, for a cluster whose highest node number this is.

    It has room for twice the nodes, or for a quarter more where twice would need a larger subnet.
    """
    doubled_bits = min((2 * nodes).bit_length(), SMALLEST_PART_PREFIX - SMALL_PREFIX)
    node_bits = max(NODE_BITS_MIN, doubled_bits, (nodes + nodes // 4).bit_length())
    part = min(SMALL_PREFIX + node_bits, SMALLEST_PART_PREFIX)
    return part - node_bits, part


def overlap(one: str, other: str) -> bool:
    """Whether two subnets have an address in common."""
    (version, first, last), (other_version, other_first, other_last) = _span(one), _span(other)
    return version == other_version and first <= other_last and other_first <= last


@lru_cache(maxsize=16_384)
def _span(subnet: str) -> tuple[int, int, int]:
    """The IP version, and the first and last address. Each new network is compared with all others."""
    parsed = ip_network(subnet)
    return parsed.version, int(parsed[0]), int(parsed[-1])
