"""Tests the findings for a manager's missing address, and for a network whose MTUs differ."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.addresses.advertised import MissingAddress, find_ipv6_listen_address
from swarm.plan.doctor.address_findings import explain_missing_addresses
from swarm.plan.doctor.facts import Check, Finding, MachineFacts, TimedNodeFacts
from swarm.plan.doctor.mtu_findings import check_network_mtus
from swarm.plan.doctor.node_findings import ExaminedNode
from tests.plan.doctor.test_connectivity import FACTS, NOW, node
from tests.plan.requests.test_networks import NetworksWorld

LOST = MissingAddress("10.0.0.1:4242", "10.0.0.7:4242", is_lost=True)
FIREWALL = Finding(Check.PACKETS, "a firewall blocks UDP", "iptables", "w1", "w1", ("m1",))


def examine(name: str, **facts: Any) -> ExaminedNode:
    return evolve(node(name), answer=TimedNodeFacts(evolve(FACTS, **facts), NOW, NOW))


def test_lost_address_replaces_the_findings_that_it_causes() -> None:
    unrelated = evolve(FIREWALL, peers=("w2",))
    note = Finding(Check.NOTE, LOST.describe_with_remedy(), "swarm status", "m1")
    kept, added = explain_missing_addresses([FIREWALL, unrelated, note], [examine("m1", missing_address=LOST)])
    assert (kept, added.check, added.on, added.is_suggestion) == (unrelated, Check.ADDRESS, "m1", False)
    assert added.remedy.endswith("--advertise 10.0.0.7:4242")


def test_address_of_a_nat_router_is_mentioned_only_if_a_probe_fails() -> None:
    nodes = [examine("m1", missing_address=evolve(LOST, is_lost=False))]
    assert explain_missing_addresses([], nodes) == []
    kept, added = explain_missing_addresses([FIREWALL], nodes)
    assert (kept, added.check, added.is_suggestion) == (FIREWALL, Check.ADDRESS, True)


def test_remedy_changes_the_setting_that_holds_the_old_address() -> None:
    assert evolve(LOST, is_detected=True).format_remedy("new").endswith("--detach")
    assert evolve(LOST, is_detected=True, is_bound=True).format_remedy("new").endswith("--listen new")


@pytest.mark.parametrize(
    ("listen", "host", "second"),
    [("0.0.0.0:4242", "fd00::1", "[::]:4242"), ("0.0.0.0:4242", "10.0.0.1", ""), ("10.0.0.1:4242", "fd00::1", "")],
)
def test_manager_listens_on_ipv6_only_if_it_advertises_ipv6(listen: str, host: str, second: str) -> None:
    assert find_ipv6_listen_address(listen, host) == second


def test_network_with_different_mtus_is_reported_unless_the_node_has_left_it() -> None:
    world = NetworksWorld()
    world.create()
    small, large = (MachineFacts(networks=(1,), port_mtus=((1, mtu),)) for mtu in (1300, 1350))

    def check(other: MachineFacts) -> list[Finding]:
        return list(check_network_mtus(world.store, [examine("m1", machine=small), examine("w1", machine=other)]))

    assert check(small) == check(evolve(large, networks=())) == []
    (finding,) = check(large)
    assert (finding.check, finding.peers, finding.is_suggestion) == (Check.PACKET_SIZE, ("m1", "w1"), False)
    assert "1300 on m1; 1350 on w1" in finding.text
