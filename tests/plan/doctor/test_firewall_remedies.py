"""Tests the firewall command that allows traffic from cluster nodes."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus
from swarm.plan.doctor.firewall_remedies import LIST_IPTABLES_RULES_COMMAND, build_allow_commands


def build_allow_command(*addresses: str) -> str:
    nodes = [Node(NodeId(f"n{at}"), status=NodeStatus(address=address)) for at, address in enumerate(addresses)]
    return build_allow_commands("-p udp", nodes)


def test_each_address_family_gets_its_own_command() -> None:
    assert build_allow_command("10.0.0.2", "fd00::1", "::ffff:10.0.0.1") == (
        "iptables -I INPUT -p udp -s 10.0.0.1,10.0.0.2 -j ACCEPT\nip6tables -I INPUT -p udp -s fd00::1 -j ACCEPT"
    )


def test_nodes_without_an_address_add_no_firewall_rule() -> None:
    assert build_allow_command("") == build_allow_command() == LIST_IPTABLES_RULES_COMMAND


@given(st.sets(st.integers(0, 600), min_size=1, max_size=200))
def test_rule_allows_exactly_the_node_addresses(hosts: set[int]) -> None:
    addresses = {ip_address(0x0A000000 + host) for host in hosts}
    sources = build_allow_command(*map(str, addresses)).split()[6].split(",")
    assert {address for source in sources for address in ip_network(source)} == addresses
