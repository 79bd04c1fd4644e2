"""The IPv6 addresses of the cluster's networks, and which node each belongs to.

A network may have an IPv6 subnet beside its IPv4 one. The last 32 bits of an address number the node and its container,
so the addresses are short: of fd12:3456:789a:1::/64, node 7 has fd12:3456:789a:1::7:0/112, and fd12:3456:789a:1::7:1 is
its own address. As with IPv4, number 0 belongs to no node. Its part has the virtual addresses of services, with the same
number as in the IPv4 subnet.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv6Network

from attrs import frozen

from swarm.model.ids import ClusterId, NodeNumber
from swarm.model.text.quote import quoted

UNIQUE_LOCAL = IPv6Network("fc00::/7")
"""Private addresses (RFC 4193, section 3.1)."""
GLOBAL = IPv6Network("2000::/3")
"""Public addresses (RFC 4291, section 2.4)."""
GLOBAL_ID_BYTES = 5
SUBNET_PREFIX = 64
PREFIX_MIN = 48
"""The largest subnet: all that one site has (RFC 4193, section 3.1)."""
PREFIX_MAX = 96
"""The smallest subnet: 16 bits number the nodes, and 16 their containers."""
PART_PREFIX = 112
PART_BITS = 128 - PART_PREFIX
MTU_MIN = 1280
"""The size that every IPv6 link must carry (RFC 8200, section 5)."""


@frozen
class Part:
    """One node's part of an IPv6 subnet."""

    range: str
    """The addresses of its containers, such as `fd12:3456:789a:1::7:0/112`."""
    gateway: str
    """Its own address."""


def part_of(subnet: str, node: NodeNumber) -> Part:
    """The part of the node with this number. 0 stands for the virtual addresses of services."""
    first = int(IPv6Network(subnet).network_address) + (node << PART_BITS)
    part = IPv6Network((first, PART_PREFIX))
    return Part(str(part), str(part[1]))


def virtual_range(subnet: str) -> str:
    """The part with the virtual addresses of services, such as `fd12:3456:789a:1::/112`."""
    return part_of(subnet, NodeNumber(0)).range


def virtual_address(subnet: str, number: int) -> str:
    """The IPv6 address of the service with this number."""
    return str(IPv6Network(subnet)[number])


def subnet_problem(text: str) -> str | None:
    """Why a text is not an IPv6 subnet that a network can have; None if it is."""
    try:
        subnet = IPv6Network(text)
    except ValueError as error:
        return f"{quoted(text)} is not an IPv6 subnet: {error}"
    if not subnet.subnet_of(UNIQUE_LOCAL) and not subnet.subnet_of(GLOBAL):
        return f"subnet {subnet} has addresses that no container can have; write one within {UNIQUE_LOCAL}"
    if not PREFIX_MIN <= subnet.prefixlen <= PREFIX_MAX:
        return f"subnet {subnet} is not between /{PREFIX_MIN} and /{PREFIX_MAX}; /{SUBNET_PREFIX} is usual"
    return None


def by_family(subnets: Iterable[str]) -> tuple[str, str]:
    """The IPv4 and the IPv6 subnet among those that a user names; empty when there is none.

    Raises `ValueError` for two of one family.
    """
    found: dict[bool, str] = {}
    for subnet in subnets:
        if found.setdefault(is_ipv6(subnet), subnet) != subnet:
            family = "IPv6" if is_ipv6(subnet) else "IPv4"
            raise ValueError(f"a network has one {family} subnet, not {found[is_ipv6(subnet)]} and {subnet}")
    return found.get(False, ""), found.get(True, "")


def free_subnet(cluster_id: ClusterId, number: int, taken: Iterable[str]) -> str | None:
    """The subnet for the network with this number, unless these overlap it; then the next free one, if any.

    All networks of a cluster share a prefix with a random global ID (RFC 4193, section 3.2). It follows from the
    cluster's ID, so that two clusters hardly ever have the same addresses.
    """
    from hashlib import sha256  # loads OpenSSL, which most commands do not need

    global_id = sha256(cluster_id.encode()).digest()[:GLOBAL_ID_BYTES]
    site = int.from_bytes(b"\xfd" + global_id + bytes(10))
    others = [IPv6Network(text) for text in taken]
    count = 1 << SUBNET_PREFIX - PREFIX_MIN
    for step in range(count):
        subnet = IPv6Network((site + ((number + step) % count << 128 - SUBNET_PREFIX), SUBNET_PREFIX))
        if not any(map(subnet.overlaps, others)):
            return str(subnet)
    return None


def is_ipv6(address: str) -> bool:
    """Whether an IP address is one of IPv6."""
    return ":" in address
