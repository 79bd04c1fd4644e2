"""IPv6 addresses of networks: whose are whose, and which subnets there can be."""

from __future__ import annotations

from ipaddress import IPv6Address, IPv6Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.networks_ipv6 import (
    PREFIX_MAX,
    PREFIX_MIN,
    UNIQUE_LOCAL,
    by_family,
    free_subnet,
    part_of,
    subnet_problem,
    virtual_address,
    virtual_range,
)
from swarm.model.addresses.subnets import place_of
from swarm.model.changes import Create, RefusalCode
from swarm.model.ids import ClusterId, NodeNumber
from swarm.model.objects import Network
from swarm.model.store.store import Store
from swarm.model.versions import FIRST_VERSION, IPV6_NETWORKS, group_version, message_version, network_version
from swarm.wire.messages.networks import CreateNetwork

SUBNETS = st.builds(
    lambda bits, prefix: str(IPv6Network((0xFD << 120 | bits, prefix), strict=False)),
    st.integers(0, 2**120 - 1),
    st.integers(PREFIX_MIN, PREFIX_MAX),
)
NODES = st.integers(1, 65_535).map(NodeNumber)


@given(SUBNETS, st.lists(NODES, min_size=2, max_size=2, unique=True), st.integers(1, 65_534))
def test_parts_lie_in_the_subnet_and_share_no_address(subnet: str, nodes: list[NodeNumber], number: int) -> None:
    assert subnet_problem(subnet) is None
    one, other = (part_of(subnet, node) for node in nodes)
    ranges = [IPv6Network(text) for text in (one.range, other.range, virtual_range(subnet))]
    assert all(it.subnet_of(IPv6Network(subnet)) for it in ranges)
    assert not any(ranges[first].overlaps(ranges[second]) for first, second in ((0, 1), (0, 2), (1, 2)))
    assert IPv6Address(one.gateway) in ranges[0]
    assert IPv6Address(virtual_address(subnet, number)) in ranges[2]


def test_a_node_has_a_part_of_each_family() -> None:
    network = Network("back", 3, "10.64.0.0/16", subnet_ipv6="fd12:3456:789a:1::/64")
    place = place_of(network, NodeNumber(7))
    assert place is not None and (place.range, place.subnet_ipv6) == ("10.64.7.0/24", network.subnet_ipv6)
    assert (place.range_ipv6, place.gateway_ipv6) == ("fd12:3456:789a:1::7:0/112", "fd12:3456:789a:1::7:1")


@given(st.text(max_size=9).map(ClusterId), st.integers(1, 70_000), st.lists(SUBNETS, max_size=4))
def test_a_free_subnet_is_unique_and_local(cluster: ClusterId, number: int, taken: list[str]) -> None:
    subnet = free_subnet(cluster, number, taken)
    assert subnet is not None and subnet_problem(subnet) is None
    assert IPv6Network(subnet).subnet_of(UNIQUE_LOCAL) and IPv6Network(subnet).prefixlen == 64
    assert not any(IPv6Network(subnet).overlaps(IPv6Network(other)) for other in taken)
    following = free_subnet(cluster, number, [*taken, subnet])
    assert following != subnet and following == free_subnet(cluster, number, [subnet, *taken])


def test_there_is_none_once_all_are_taken() -> None:
    subnet = free_subnet(ClusterId("c"), 1, ())
    assert subnet is not None
    site = str(IPv6Network(subnet).supernet(new_prefix=PREFIX_MIN))
    assert free_subnet(ClusterId("c"), 1, [site]) is None and free_subnet(ClusterId("d"), 1, [site]) is not None


def test_subnets_are_told_apart_by_family() -> None:
    assert by_family(["fd00::/64", "10.8.0.0/16"]) == ("10.8.0.0/16", "fd00::/64") and by_family([]) == ("", "")
    with pytest.raises(ValueError, match=r"one IPv4 subnet, not 10.8.0.0/16 and 10.9.0.0/16"):
        by_family(["10.8.0.0/16", "10.9.0.0/16"])


def test_the_store_refuses_a_subnet_that_is_taken() -> None:
    store = Store()
    first = Create(Network("a", 1, "10.64.0.0/16", subnet_ipv6="fd00:0:0:1::/64"))
    second = Create(Network("b", 2, "10.65.0.0/16", subnet_ipv6="fd00::/48"))
    (none, refusal), _ = store.apply([(first,), (second,)], store.version + 1)
    assert none is None and refusal is not None and refusal.code is RefusalCode.EXISTS
    assert refusal.text == "subnet fd00::/48 overlaps fd00:0:0:1::/64, which is network a's"


def test_older_versions_get_no_ipv6() -> None:
    network = Network("a", 1, "10.64.5.0/24", subnet_ipv6="fd00::/64")
    assert network_version(network) == group_version((Create(network),)) == IPV6_NETWORKS
    assert message_version(CreateNetwork("a", has_ipv6=True)) == IPV6_NETWORKS
    assert message_version(CreateNetwork("a")) == FIRST_VERSION
