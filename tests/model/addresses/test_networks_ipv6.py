"""Tests for IPv6 address allocation on networks, and for which subnets are allowed."""

from __future__ import annotations

from ipaddress import IPv6Address, IPv6Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.networks_ipv6 import (
    SUBNET_PREFIX_LENGTH_MAX,
    SUBNET_PREFIX_LENGTH_MIN,
    UNIQUE_LOCAL_RANGE,
    compute_ipv6_node_range,
    find_free_subnet,
    find_subnet_problem,
    get_virtual_address,
    get_virtual_range,
    split_by_family,
)
from swarm.model.addresses.subnets import compute_node_network
from swarm.model.changes import Create, RefusalCode
from swarm.model.features import Feature
from swarm.model.ids import ClusterId, NodeNumber
from swarm.model.objects import Network
from swarm.model.specs import FIRST_PROTOCOL_VERSION
from swarm.model.store.store import Store
from swarm.model.versions import compute_message_version, compute_network_version, compute_transaction_version
from swarm.wire.messages.networks import CreateNetwork

SUBNETS = st.builds(
    lambda bits, prefix: str(IPv6Network((0xFD << 120 | bits, prefix), strict=False)),
    st.integers(0, 2**120 - 1),
    st.integers(SUBNET_PREFIX_LENGTH_MIN, SUBNET_PREFIX_LENGTH_MAX),
)
NODES = st.integers(1, 65_535).map(NodeNumber)


@given(SUBNETS, st.lists(NODES, min_size=2, max_size=2, unique=True), st.integers(1, 65_534))
def test_node_ranges_lie_within_the_subnet_and_do_not_overlap(
    subnet: str, nodes: list[NodeNumber], number: int
) -> None:
    assert find_subnet_problem(subnet) is None
    one, other = (compute_ipv6_node_range(subnet, node) for node in nodes)
    ranges = [IPv6Network(text) for text in (one.range, other.range, get_virtual_range(subnet))]
    assert all(it.subnet_of(IPv6Network(subnet)) for it in ranges)
    assert not any(ranges[first].overlaps(ranges[second]) for first, second in ((0, 1), (0, 2), (1, 2)))
    assert IPv6Address(one.gateway) in ranges[0]
    assert IPv6Address(get_virtual_address(subnet, number)) in ranges[2]


def test_node_gets_a_range_in_each_address_family() -> None:
    network = Network("back", 3, "10.64.0.0/16", subnet_ipv6="fd12:3456:789a:1::/64")
    place = compute_node_network(network, NodeNumber(7))
    assert place is not None and (place.range, place.subnet_ipv6) == ("10.64.7.0/24", network.subnet_ipv6)
    assert (place.range_ipv6, place.gateway_ipv6) == ("fd12:3456:789a:1::7:0/112", "fd12:3456:789a:1::7:1")


@given(st.text(max_size=9).map(ClusterId), st.integers(1, 70_000), st.lists(SUBNETS, max_size=4))
def test_a_free_subnet_is_unique_and_local(cluster: ClusterId, number: int, taken: list[str]) -> None:
    subnet = find_free_subnet(cluster, number, taken)
    assert subnet is not None and find_subnet_problem(subnet) is None
    assert IPv6Network(subnet).subnet_of(UNIQUE_LOCAL_RANGE) and IPv6Network(subnet).prefixlen == 64
    assert not any(IPv6Network(subnet).overlaps(IPv6Network(other)) for other in taken)
    following = find_free_subnet(cluster, number, [*taken, subnet])
    assert following != subnet and following == find_free_subnet(cluster, number, [subnet, *taken])


def test_no_free_subnet_once_the_site_prefix_is_taken() -> None:
    subnet = find_free_subnet(ClusterId("c"), 1, ())
    assert subnet is not None
    site = str(IPv6Network(subnet).supernet(new_prefix=SUBNET_PREFIX_LENGTH_MIN))
    assert (
        find_free_subnet(ClusterId("c"), 1, [site]) is None and find_free_subnet(ClusterId("d"), 1, [site]) is not None
    )


def test_subnets_are_split_by_address_family() -> None:
    assert split_by_family(["fd00::/64", "10.8.0.0/16"]) == ("10.8.0.0/16", "fd00::/64") and split_by_family([]) == (
        "",
        "",
    )
    with pytest.raises(ValueError, match=r"one IPv4 subnet, but got 10.8.0.0/16 and 10.9.0.0/16"):
        split_by_family(["10.8.0.0/16", "10.9.0.0/16"])


def test_the_store_refuses_a_subnet_that_is_taken() -> None:
    store = Store()
    first = Create(Network("a", 1, "10.64.0.0/16", subnet_ipv6="fd00:0:0:1::/64"))
    second = Create(Network("b", 2, "10.65.0.0/16", subnet_ipv6="fd00::/48"))
    (none, refusal), _ = store.apply([(first,), (second,)], store.version + 1)
    assert none is None and refusal is not None and refusal.code is RefusalCode.EXISTS
    assert refusal.text == "subnet fd00::/48 overlaps subnet fd00:0:0:1::/64 of network a"


def test_ipv6_networks_require_a_newer_protocol_version() -> None:
    network = Network("a", 1, "10.64.5.0/24", subnet_ipv6="fd00::/64")
    assert compute_network_version(network) == compute_transaction_version((Create(network),)) == Feature.IPV6_NETWORKS
    assert compute_message_version(CreateNetwork("a", has_ipv6=True)) == Feature.IPV6_NETWORKS
    assert compute_message_version(CreateNetwork("a")) == FIRST_PROTOCOL_VERSION
