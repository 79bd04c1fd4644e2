"""Tests that mesh addresses are derived from node numbers and never collide."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import (
    BACKEND_MARK_BASE,
    MARK_KIND_MASK,
    MESH_NODE_NUMBER_MAX,
    MESH_SUBNET,
    REPLY_MARK_BASE,
    get_mesh_address,
    get_mesh_gateway,
    get_mesh_mac,
    get_mesh_range,
    get_reply_mark,
    get_tunnel_address,
    has_mesh_address,
)
from swarm.model.ids import NodeNumber

NUMBERS = st.integers(1, MESH_NODE_NUMBER_MAX).map(NodeNumber)


def test_mesh_addresses_of_node_2_as_seen_from_node_1() -> None:
    assert get_mesh_address(NodeNumber(2), NodeNumber(1)) == "10.127.2.1"
    assert get_mesh_range(NodeNumber(2)) == "10.127.2.0/24"
    assert get_mesh_gateway(NodeNumber(2)) == "10.127.2.254"
    assert get_mesh_mac(NodeNumber(2)) == "02:73:77:6d:00:02"
    assert hex(get_reply_mark(NodeNumber(2))) == "0x430002"
    assert [get_tunnel_address(NodeNumber(2), generation) for generation in range(3)] == [
        "10.127.0.2",
        "10.127.255.2",
        "10.127.0.2",
    ]


@given(NUMBERS, NUMBERS)
def test_mesh_gateway_and_tunnel_addresses_never_collide(node: NodeNumber, by: NodeNumber) -> None:
    found = [get_mesh_address(node, by), get_mesh_gateway(node), get_tunnel_address(by, 0), get_tunnel_address(by, 1)]
    assert len(set(found)) == len(found)
    assert all(IPv4Address(address) in MESH_SUBNET for address in found)
    part = IPv4Network(get_mesh_range(node))
    assert [IPv4Address(address) in part for address in found] == [True, True, False, False]


@given(NUMBERS)
def test_packet_marks_of_different_kinds_never_collide(node: NodeNumber) -> None:
    assert get_reply_mark(node) & MARK_KIND_MASK == REPLY_MARK_BASE != BACKEND_MARK_BASE


def test_node_numbers_out_of_range_have_no_mesh_address() -> None:
    assert [
        has_mesh_address(NodeNumber(number)) for number in (0, 1, MESH_NODE_NUMBER_MAX, MESH_NODE_NUMBER_MAX + 1)
    ] == [
        False,
        True,
        True,
        False,
    ]
