"""Divides the IPv6 subnets of cluster networks among the nodes.

A network may have an IPv6 subnet in addition to its IPv4 subnet. The last 32 bits of an address identify the node and
the container, which keeps addresses short: in fd12:3456:789a:1::/64, node 7 has the range fd12:3456:789a:1::7:0/112,
and its own address is fd12:3456:789a:1::7:1. As with IPv4, no node has number 0. That range holds the services' virtual
IPs, which use the same host number as in the IPv4 subnet.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv6Network

from swarm.classes import frozen
from swarm.model.ids import ClusterId, NodeNumber
from swarm.model.text.quote import quote_input

UNIQUE_LOCAL_RANGE = IPv6Network("fc00::/7")
"""The range of unique local (private) addresses (RFC 4193, section 3.1)."""
GLOBAL_UNICAST_RANGE = IPv6Network("2000::/3")
"""The range of global unicast (public) addresses (RFC 4291, section 2.4)."""
GLOBAL_ID_BYTES = 5
DEFAULT_SUBNET_PREFIX_LENGTH = 64
SUBNET_PREFIX_LENGTH_MIN = 48
"""The prefix length of the largest subnet, which is an entire site's allocation (RFC 4193, section 3.1)."""
SUBNET_PREFIX_LENGTH_MAX = 96
"""The prefix length of the smallest subnet, which has 16 bits for nodes and 16 for their containers."""
NODE_RANGE_PREFIX = 112
NODE_RANGE_BITS = 128 - NODE_RANGE_PREFIX
MTU_MIN = 1280
"""The minimum MTU that every IPv6 link must support (RFC 8200, section 5)."""


@frozen
class Ipv6NodeRange:
    """The range of an IPv6 subnet that belongs to one node."""

    range: str
    """The address range of the node's containers, such as `fd12:3456:789a:1::7:0/112`."""
    gateway: str
    """The node's own address in the range."""


def compute_ipv6_node_range(subnet: str, node: NodeNumber) -> Ipv6NodeRange:
    """Return the range of the node with this number. Number 0 gives the range of the services' virtual IPs."""
    first = int(IPv6Network(subnet).network_address) + (node << NODE_RANGE_BITS)
    part = IPv6Network((first, NODE_RANGE_PREFIX))
    return Ipv6NodeRange(str(part), str(part[1]))


def get_virtual_range(subnet: str) -> str:
    """Return the range that holds the services' virtual IPs, such as `fd12:3456:789a:1::/112`."""
    return compute_ipv6_node_range(subnet, NodeNumber(0)).range


def get_virtual_address(subnet: str, service_number: int) -> str:
    """Return the virtual IPv6 address of the service with this host number on the subnet."""
    return str(IPv6Network(subnet)[service_number])


def find_subnet_problem(text: str) -> str | None:
    """Return the reason why `text` is not a valid IPv6 subnet for a network, or None if it is valid."""
    try:
        subnet = IPv6Network(text)
    except ValueError as error:
        return f"{quote_input(text)} is not an IPv6 subnet: {error}"
    if not subnet.subnet_of(UNIQUE_LOCAL_RANGE) and not subnet.subnet_of(GLOBAL_UNICAST_RANGE):
        return f"subnet {subnet} contains addresses that containers cannot use; choose one within {UNIQUE_LOCAL_RANGE}"
    if not SUBNET_PREFIX_LENGTH_MIN <= subnet.prefixlen <= SUBNET_PREFIX_LENGTH_MAX:
        return (
            f"the prefix length of subnet {subnet} must be between /{SUBNET_PREFIX_LENGTH_MIN} and /{SUBNET_PREFIX_LENGTH_MAX}; "
            f"the default is /{DEFAULT_SUBNET_PREFIX_LENGTH}"
        )
    return None


def split_by_family(subnets: Iterable[str]) -> tuple[str, str]:
    """Return the IPv4 and the IPv6 subnet among `subnets`, with an empty string for a missing one.

    Raises `ValueError` if there are two different subnets of the same family.
    """
    subnet_by_family: dict[bool, str] = {}
    for subnet in subnets:
        if subnet_by_family.setdefault(is_ipv6(subnet), subnet) != subnet:
            family = "IPv6" if is_ipv6(subnet) else "IPv4"
            raise ValueError(
                f"a network can have only one {family} subnet, but got {subnet_by_family[is_ipv6(subnet)]} and {subnet}"
            )
    return subnet_by_family.get(False, ""), subnet_by_family.get(True, "")


def find_free_subnet(cluster_id: ClusterId, network_number: int, used_subnets: Iterable[str]) -> str | None:
    """Return the IPv6 subnet for the network with this number. If that subnet overlaps `used_subnets`, return the next
    free subnet, or None if there is none.

    All networks of a cluster share a prefix with a random global ID (RFC 4193, section 3.2). The ID is derived from the
    cluster's ID, so two clusters are very unlikely to have the same addresses.
    """
    from hashlib import sha256  # loads OpenSSL, which most commands do not need

    global_id = sha256(cluster_id.encode()).digest()[:GLOBAL_ID_BYTES]
    site = int.from_bytes(b"\xfd" + global_id + bytes(10))
    others = [IPv6Network(text) for text in used_subnets]
    count = 1 << DEFAULT_SUBNET_PREFIX_LENGTH - SUBNET_PREFIX_LENGTH_MIN
    for step in range(count):
        subnet = IPv6Network(
            (
                site + ((network_number + step) % count << 128 - DEFAULT_SUBNET_PREFIX_LENGTH),
                DEFAULT_SUBNET_PREFIX_LENGTH,
            )
        )
        if not any(map(subnet.overlaps, others)):
            return str(subnet)
    return None


def is_ipv6(address: str) -> bool:
    """Return True if the IP address is an IPv6 address."""
    return ":" in address
