"""Tests connectivity findings and which node each one is attributed to."""

from __future__ import annotations

from itertools import combinations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, NodeId, RaftId
from swarm.model.objects import ManagerStatus, Node, NodeStatus
from swarm.model.specs import NodeSpec
from swarm.model.states import NodeState, Role
from swarm.plan.doctor.connectivity import attribute_connectivity_faults, check_connectivity, check_manager_ports
from swarm.plan.doctor.facts import (
    Check,
    ConnectivityFacts,
    MachineFacts,
    ManagerReachability,
    NodeFacts,
    PathSizeLimit,
    TimedNodeFacts,
)
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.firewalls.facts import UNNAMED_PORTS, Denial, Firewall

NOW = Instant(1_800_000_000.0)
FACTS = NodeFacts(NOW, NOW, "1.0", "ready")
IDS = [NodeId(f"n{number}") for number in range(8)]


def node(name: str, *problems: tuple[str, str]) -> ExaminedNode:
    """Return a node. Managers m1, m2, ... are at 10.0.0.1:4242, 10.0.0.2:4242, ...; workers are at 10.0.1.N."""
    part = 0 if name.startswith("m") else 1
    address = f"10.0.{part}.{name[1:]}"
    facts = evolve(FACTS, managers=tuple(ManagerReachability(f"{at}:4242", why) for at, why in problems))
    made = Node(NodeId(name), status=NodeStatus(NodeState.READY, address=address))
    if part == 0:
        made = evolve(
            made,
            spec=NodeSpec(desired_role=Role.MANAGER),
            role=Role.MANAGER,
            manager=ManagerStatus(RaftId(1), f"{address}:4242"),
        )
    return ExaminedNode(made, name, TimedNodeFacts(facts, NOW, NOW))


@given(st.sets(st.sampled_from([*combinations(IDS, 2)])))
def test_every_failed_pair_is_attributed_to_one_of_its_nodes(failed: set[tuple[NodeId, NodeId]]) -> None:
    found = [*attribute_connectivity_faults(failed)]
    named = [frozenset((fault.node, other)) for fault in found for other in fault.others]
    assert set(named) == {frozenset(pair) for pair in failed}
    assert len({fault.node for fault in found}) == len(found)


def test_node_that_fails_with_all_peers_gets_the_only_fault() -> None:
    (fault,) = attribute_connectivity_faults([(IDS[1], IDS[0]), (IDS[0], IDS[2]), (IDS[3], IDS[0])])
    assert (fault.node, fault.others) == (IDS[0], (IDS[1], IDS[2], IDS[3]))


def test_two_nodes_that_fail_only_with_each_other_get_one_fault_each() -> None:
    assert [fault.node for fault in attribute_connectivity_faults([(IDS[1], IDS[0])])] == [IDS[0], IDS[1]]


def test_each_kind_of_connectivity_failure_has_a_remedy() -> None:
    nodes = [node("w1"), node("w2"), node("w3")]
    two, three = NodeId("w2"), NodeId("w3")

    def remedies(facts: ConnectivityFacts, on: str = "w1") -> list[tuple[str, str]]:
        return [
            (one.check, one.remedy) for one in check_connectivity(nodes, {NodeId("w1"): facts}, 4790) if one.on == on
        ]

    opened = "iptables -I INPUT -p udp -m multiport --dports 4242,4243,4790 -s 10.0.1.2,10.0.1.3 -j ACCEPT"
    assert remedies(ConnectivityFacts(unencrypted=(two, three))) == [(Check.TUNNEL, opened)]
    assert remedies(ConnectivityFacts(stuck=(two, three))) == [
        (Check.TUNNEL, "iptables -I INPUT -i swarm-wg0 -j ACCEPT\niptables -I INPUT -i swarm-wg1 -j ACCEPT")
    ]
    assert remedies(ConnectivityFacts(silent=(two, three), unencrypted=(two,))) == [(Check.PACKETS, opened)]
    short = ConnectivityFacts(short=(PathSizeLimit(two, 1280), PathSizeLimit(three, 1200)))
    assert remedies(short, on="") == [(Check.PACKET_SIZE, "swarm network create --mtu 1200 mtu-1200")], "on a manager"
    nodes[0] = evolve(nodes[0], answer=TimedNodeFacts(evolve(FACTS, machine=MachineFacts(has_mesh=True)), NOW, NOW))
    assert remedies(short) == [(Check.PACKET_SIZE, "ip link set dev swarm-mesh mtu 1200")]


def test_overloaded_host_is_mentioned_as_alternative_to_firewall() -> None:
    ids = [NodeId(f"w{number}") for number in range(1, 5)]
    nodes = [node(id) for id in ids]
    nodes[1] = evolve(nodes[1], answer=TimedNodeFacts(evolve(FACTS, machine=MachineFacts(load=17.4)), NOW, NOW))
    busy = "; or these nodes are too busy to respond in time: w2 (load 17 per CPU)"
    for silent, is_said in (
        ({ids[0]: [ids[1]]}, True),
        ({ids[0]: [ids[2]]}, False),
        ({id: [other for other in ids if other != id] for id in ids}, True),
    ):
        found = [
            *check_connectivity(nodes, {id: ConnectivityFacts(silent=tuple(others)) for id, others in silent.items()})
        ]
        assert found and all(one.text.endswith(busy) is is_said for one in found)


def test_remedies_use_firewall_cmd_on_firewalld_hosts() -> None:
    """iptables rules have no effect on traffic that firewalld rejects."""
    closed = ("10.0.0.1", "no answer")
    facts = evolve(FACTS, machine=MachineFacts(has_firewalld=True))
    nodes = [node("m1"), node("w1", closed), node("w2", closed)]
    nodes[0] = evolve(nodes[0], answer=TimedNodeFacts(facts, NOW, NOW))
    ids = (NodeId("w1"), NodeId("w2"))
    sources, tunnels = (
        "--add-source=10.0.1.1 --add-source=10.0.1.2",
        "--add-interface=swarm-wg0 --add-interface=swarm-wg1",
    )
    trust = "firewall-cmd --zone=trusted {0}\nfirewall-cmd --permanent --zone=trusted {0}".format
    opened = f"{trust(sources)}\n{trust(tunnels)}"
    for tried in (ConnectivityFacts(silent=ids), ConnectivityFacts(unencrypted=ids)):
        (finding,) = check_connectivity(nodes, {NodeId("m1"): tried})
        assert finding.remedy == opened
    (finding,) = check_connectivity(nodes, {NodeId("m1"): ConnectivityFacts(stuck=ids)})
    assert finding.remedy == trust(tunnels)
    (finding,) = check_manager_ports(nodes)
    assert finding.remedy == opened
    both = [
        *check_connectivity(
            nodes, {NodeId("m1"): ConnectivityFacts(silent=ids), ids[0]: ConnectivityFacts(silent=ids[1:])}
        )
    ]
    assert [finding.remedy.split()[0] for finding in both] == ["firewall-cmd", "iptables", "iptables"]


@pytest.mark.parametrize(
    ("firewall", "for_nodes", "for_tunnel"),
    [
        (Firewall("ufw"), "ufw prepend allow from 10.0.1.1", "ufw prepend allow in on swarm-wg0"),
        (
            Firewall("nftables", "inet filter input"),
            'nft "add rule inet filter input ip saddr { 10.0.1.1,10.0.1.2 } accept" # add the rule to /etc/nftables.conf',
            'nft "add rule inet filter input iifname swarm-wg0 accept" # add the rule to /etc/nftables.conf',
        ),
        (Firewall("nftables", "inet; reboot"), "iptables -I INPUT -p ", "iptables -I INPUT -i swarm-wg0"),
    ],
    ids=["ufw", "nftables", "forged"],
)
def test_remedies_are_for_the_firewall_of_the_node(firewall: Firewall, for_nodes: str, for_tunnel: str) -> None:
    closed, ids = ("10.0.0.1", "no answer"), (NodeId("w1"), NodeId("w2"))
    facts = evolve(FACTS, firewalls=tuple([Denial(port, firewall) for port in UNNAMED_PORTS]))
    nodes = [evolve(node("m1"), answer=TimedNodeFacts(facts, NOW, NOW)), node("w1", closed), node("w2", closed)]
    (packets,) = check_connectivity(nodes, {NodeId("m1"): ConnectivityFacts(silent=ids)})
    (tunnel,) = check_connectivity(nodes, {NodeId("m1"): ConnectivityFacts(stuck=ids)})
    (manager,) = check_manager_ports(nodes)
    assert packets.remedy.startswith(for_nodes) and manager.remedy.startswith(for_nodes)
    assert tunnel.remedy.startswith(for_tunnel) and tunnel.remedy.count("swarm-wg1") == 1


def test_port_blocked_everywhere_gives_all_nodes_the_same_finding() -> None:
    """Pasting the command once on each node must open the port everywhere."""
    nodes = [node(f"w{number}") for number in range(1, 6)]
    ids = [one.node.id for one in nodes]
    tried = {id: ConnectivityFacts(silent=tuple(ids[at + 1 :])) for at, id in enumerate(ids)}
    found = [*check_connectivity(nodes, tried)]
    assert [finding.on for finding in found] == ids
    ((text, remedy),) = {(finding.text, finding.remedy) for finding in found}
    assert "between 5 nodes" in text
    assert "-s 10.0.1.1,10.0.1.2,10.0.1.3,10.0.1.4,10.0.1.5 -j" in remedy


def test_firewalled_manager_gets_one_finding_listing_all_peers() -> None:
    closed = ("10.0.0.1", "no answer")
    nodes = [node("m1"), node("m2", closed), node("w1", closed, ("10.0.0.2", "")), node("w2", closed)]
    (finding,) = check_manager_ports(nodes)
    assert (finding.check, finding.on, finding.peers) == (Check.MANAGER_PORT, "m1", ("m2", "w1", "w2"))
    assert finding.remedy == "iptables -I INPUT -p tcp --dport 4242 -s 10.0.0.2,10.0.1.1,10.0.1.2 -j ACCEPT"


def test_node_that_reaches_only_one_manager_gets_the_finding() -> None:
    lost = [("10.0.0.1", "no answer"), ("10.0.0.2", "no answer"), ("10.0.0.3", "")]
    (finding,) = check_manager_ports([node("m1"), node("m2"), node("m3"), node("w1", *lost), node("w2")])
    assert (finding.on, finding.peers) == ("w1", ("m1", "m2"))


def test_closed_port_of_manager_being_demoted_is_ignored() -> None:
    manager, worker = node("m1"), node("w1", ("10.0.0.1", "connection refused"))
    assert [*check_manager_ports([manager, worker])]
    assert [*check_manager_ports([evolve(manager, node=evolve(manager.node, spec=NodeSpec())), worker])] == []


def test_single_worker_and_manager_produce_one_finding() -> None:
    (finding,) = check_manager_ports([node("m1"), node("w1", ("10.0.0.1", "connection refused"))])
    assert (finding.on, finding.remedy) == ("m1", "swarm status; ss -ltnp sport = :4242")


def test_addresses_of_former_managers_are_ignored() -> None:
    assert [*check_manager_ports([node("m1"), node("w1", ("10.0.0.9", "no answer"))])] == []


def test_dropped_overlay_packets_are_reported_only_while_a_node_is_silent() -> None:
    facts = evolve(FACTS, machine=MachineFacts(dropped_sources=("203.0.113.9",)))
    nodes = [evolve(node("w1"), answer=TimedNodeFacts(facts, NOW, NOW)), node("w2")]
    first, second = NodeId("w1"), NodeId("w2")
    assert not [*check_connectivity(nodes, {first: ConnectivityFacts()})]
    results = {first: ConnectivityFacts(silent=(second,)), second: ConnectivityFacts(silent=(first,))}
    (finding,) = [one for one in check_connectivity(nodes, results) if one.check == Check.OVERLAY_FILTER]
    assert (finding.node, finding.peers) == ("w1", ("w2",)) and "203.0.113.9" in finding.text
