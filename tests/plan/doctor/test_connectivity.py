"""What is wrong between nodes, and which of them gets the finding."""

from __future__ import annotations

from itertools import combinations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, NodeId, RaftId
from swarm.model.objects import ManagerStatus, Node, NodeStatus
from swarm.model.specs import NodeSpec
from swarm.model.states import NodeState, Role
from swarm.plan.doctor.connectivity import faults, manager_findings, way_findings
from swarm.plan.doctor.facts import Answer, Check, MachineFacts, NodeFacts, Reach, Short, WayFacts
from swarm.plan.doctor.node_findings import Examined

NOW = Instant(1_800_000_000.0)
FACTS = NodeFacts(NOW, NOW, "1.0", "ready")
IDS = [NodeId(f"n{number}") for number in range(8)]


def node(name: str, *problems: tuple[str, str]) -> Examined:
    """m1, m2, ... are managers at 10.0.0.1:4242, 10.0.0.2:4242, ...; workers are at 10.0.1.N."""
    part = 0 if name.startswith("m") else 1
    address = f"10.0.{part}.{name[1:]}"
    facts = evolve(FACTS, managers=tuple(Reach(f"{at}:4242", why) for at, why in problems))
    made = Node(NodeId(name), status=NodeStatus(NodeState.READY, address=address))
    if part == 0:
        made = evolve(
            made,
            spec=NodeSpec(desired_role=Role.MANAGER),
            role=Role.MANAGER,
            manager=ManagerStatus(RaftId(1), f"{address}:4242"),
        )
    return Examined(made, name, Answer(facts, NOW, NOW))


@given(st.sets(st.sampled_from([*combinations(IDS, 2)])))
def test_every_pair_is_in_the_fault_of_one_of_its_ends(failed: set[tuple[NodeId, NodeId]]) -> None:
    found = [*faults(failed)]
    named = [frozenset((fault.node, other)) for fault in found for other in fault.others]
    assert set(named) == {frozenset(pair) for pair in failed}
    assert len({fault.node for fault in found}) == len(found)


def test_a_node_that_fails_with_all_others_gets_the_only_fault() -> None:
    (fault,) = faults([(IDS[1], IDS[0]), (IDS[0], IDS[2]), (IDS[3], IDS[0])])
    assert (fault.node, fault.others) == (IDS[0], (IDS[1], IDS[2], IDS[3]))


def test_two_nodes_that_fail_only_with_each_other_get_one_each() -> None:
    assert [fault.node for fault in faults([(IDS[1], IDS[0])])] == [IDS[0], IDS[1]]


def test_each_kind_of_broken_way_has_its_remedy() -> None:
    nodes = [node("w1"), node("w2"), node("w3")]
    two, three = NodeId("w2"), NodeId("w3")

    def remedies(facts: WayFacts, on: str = "w1") -> list[tuple[str, str]]:
        return [(one.check, one.remedy) for one in way_findings(nodes, {NodeId("w1"): facts}, 4790) if one.on == on]

    opened = "iptables -I INPUT -p udp -m multiport --dports 4242,4243,4790 -s 10.0.1.2,10.0.1.3 -j ACCEPT"
    assert remedies(WayFacts(unencrypted=(two, three))) == [(Check.TUNNEL, opened)]
    assert remedies(WayFacts(stuck=(two, three))) == [(Check.TUNNEL, "iptables -I INPUT -i swarm-wg+ -j ACCEPT")]
    assert remedies(WayFacts(silent=(two, three), unencrypted=(two,))) == [(Check.PACKETS, opened)]
    short = WayFacts(short=(Short(two, 1280), Short(three, 1200)))
    assert remedies(short, on="") == [(Check.PACKET_SIZE, "swarm network create --mtu 1200 mtu-1200")], "on a manager"
    nodes[0] = evolve(nodes[0], answer=Answer(evolve(FACTS, machine=MachineFacts(has_mesh=True)), NOW, NOW))
    assert remedies(short) == [(Check.PACKET_SIZE, "ip link set dev swarm-mesh mtu 1200")]


def test_a_machine_that_is_too_busy_to_answer_is_named_beside_the_firewall() -> None:
    ids = [NodeId(f"w{number}") for number in range(1, 5)]
    nodes = [node(id) for id in ids]
    nodes[1] = evolve(nodes[1], answer=Answer(evolve(FACTS, machine=MachineFacts(load=17.4)), NOW, NOW))
    busy = "; or too busy to answer in time: w2 (load 17 a processor)"
    for silent, is_said in (
        ({ids[0]: [ids[1]]}, True),
        ({ids[0]: [ids[2]]}, False),
        ({id: [other for other in ids if other != id] for id in ids}, True),
    ):
        found = [*way_findings(nodes, {id: WayFacts(silent=tuple(others)) for id, others in silent.items()})]
        assert found and all(one.text.endswith(busy) is is_said for one in found)


def test_firewalld_has_commands_of_its_own() -> None:
    """Rules of iptables have no effect on what it refuses."""
    closed = ("10.0.0.1", "no answer")
    facts = evolve(FACTS, machine=MachineFacts(has_firewalld=True))
    nodes = [node("m1"), node("w1", closed), node("w2", closed)]
    nodes[0] = evolve(nodes[0], answer=Answer(facts, NOW, NOW))
    ids = (NodeId("w1"), NodeId("w2"))
    opened = "firewall-cmd --zone=trusted --add-source=10.0.1.1 --add-source=10.0.1.2"
    for tried in (WayFacts(silent=ids), WayFacts(unencrypted=ids)):
        (finding,) = way_findings(nodes, {NodeId("m1"): tried})
        assert finding.remedy == opened
    (finding,) = way_findings(nodes, {NodeId("m1"): WayFacts(stuck=ids)})
    assert finding.remedy == "firewall-cmd --zone=trusted --add-interface=swarm-wg0 --add-interface=swarm-wg1"
    (finding,) = manager_findings(nodes)
    assert finding.remedy == opened
    both = [*way_findings(nodes, {NodeId("m1"): WayFacts(silent=ids), ids[0]: WayFacts(silent=ids[1:])})]
    assert [finding.remedy.split()[0] for finding in both] == ["firewall-cmd", "iptables", "iptables"]


def test_a_port_that_is_closed_everywhere_makes_one_finding_that_all_nodes_share() -> None:
    """One round of pasting has to open all of them."""
    nodes = [node(f"w{number}") for number in range(1, 6)]
    ids = [one.node.id for one in nodes]
    tried = {id: WayFacts(silent=tuple(ids[at + 1 :])) for at, id in enumerate(ids)}
    found = [*way_findings(nodes, tried)]
    assert [finding.on for finding in found] == ids
    ((text, remedy),) = {(finding.text, finding.remedy) for finding in found}
    assert "between 5 nodes" in text
    assert "-s 10.0.1.1,10.0.1.2,10.0.1.3,10.0.1.4,10.0.1.5 -j" in remedy


def test_a_manager_behind_a_firewall_gets_the_finding_of_all_who_miss_it() -> None:
    closed = ("10.0.0.1", "no answer")
    nodes = [node("m1"), node("m2", closed), node("w1", closed, ("10.0.0.2", "")), node("w2", closed)]
    (finding,) = manager_findings(nodes)
    assert (finding.check, finding.on, finding.peers) == (Check.MANAGER_PORT, "m1", ("m2", "w1", "w2"))
    assert finding.remedy == "iptables -I INPUT -p tcp --dport 4242 -s 10.0.0.2,10.0.1.1,10.0.1.2 -j ACCEPT"


def test_a_node_that_reaches_no_manager_but_its_own_gets_the_finding() -> None:
    lost = [("10.0.0.1", "no answer"), ("10.0.0.2", "no answer"), ("10.0.0.3", "")]
    (finding,) = manager_findings([node("m1"), node("m2"), node("m3"), node("w1", *lost), node("w2")])
    assert (finding.on, finding.peers) == ("w1", ("m1", "m2"))


def test_a_manager_that_is_being_demoted_may_stop_listening() -> None:
    manager, worker = node("m1"), node("w1", ("10.0.0.1", "connection refused"))
    assert [*manager_findings([manager, worker])]
    assert [*manager_findings([evolve(manager, node=evolve(manager.node, spec=NodeSpec())), worker])] == []


def test_one_worker_and_one_manager_make_one_finding() -> None:
    (finding,) = manager_findings([node("m1"), node("w1", ("10.0.0.1", "connection refused"))])
    assert (finding.on, finding.remedy) == ("m1", "swarm status; ss -ltnp sport = :4242")


def test_addresses_that_are_no_managers_any_more_are_passed_over() -> None:
    assert [*manager_findings([node("m1"), node("w1", ("10.0.0.9", "no answer"))])] == []
