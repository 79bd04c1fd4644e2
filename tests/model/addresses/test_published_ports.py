"""Addresses on the mesh follow from the nodes' numbers, and none is given twice."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import (
    BACK,
    KIND_MASK,
    NODES,
    NUMBER_MAX,
    PICKED,
    back_mark,
    has_mesh_address,
    mesh_address,
    mesh_gateway,
    mesh_mac,
    mesh_part,
    tunnel_address,
)
from swarm.model.ids import NodeNumber

NUMBERS = st.integers(1, NUMBER_MAX).map(NodeNumber)


def test_node_2_as_node_1_sees_it() -> None:
    assert mesh_address(NodeNumber(2), NodeNumber(1)) == "10.127.2.1"
    assert mesh_part(NodeNumber(2)) == "10.127.2.0/24"
    assert mesh_gateway(NodeNumber(2)) == "10.127.2.254"
    assert mesh_mac(NodeNumber(2)) == "02:73:77:6d:00:02"
    assert hex(back_mark(NodeNumber(2))) == "0x430002"
    assert [tunnel_address(NodeNumber(2), generation) for generation in range(3)] == [
        "10.127.0.2",
        "10.127.255.2",
        "10.127.0.2",
    ]


@given(NUMBERS, NUMBERS)
def test_no_address_stands_for_two_things(node: NodeNumber, by: NodeNumber) -> None:
    found = [mesh_address(node, by), mesh_gateway(node), tunnel_address(by, 0), tunnel_address(by, 1)]
    assert len(set(found)) == len(found)
    assert all(IPv4Address(address) in NODES for address in found)
    part = IPv4Network(mesh_part(node))
    assert [IPv4Address(address) in part for address in found] == [True, True, False, False]


@given(NUMBERS)
def test_marks_of_different_kinds_never_meet(node: NodeNumber) -> None:
    assert back_mark(node) & KIND_MASK == BACK != PICKED


def test_nodes_without_a_number_or_beyond_the_last_have_no_address() -> None:
    assert [has_mesh_address(NodeNumber(number)) for number in (0, 1, NUMBER_MAX, NUMBER_MAX + 1)] == [
        False,
        True,
        True,
        False,
    ]
