"""Tests that `swarm doctor` detects traffic between hosts that a firewall blocks."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from swarm.model.addresses.published_ports import MESH_DEVICE_NAME
from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.lab import NODES, QUICK, Lab

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

BETWEEN = {"packets", "packet-size", "manager-port"}
FAULTS = {
    "packets": ("-p udp -m multiport --dports 4242,4243,4789", "iptables -I INPUT -p udp"),
    "packet-size": ("-p udp -m length --length 1400:65535", f"ip link set dev {MESH_DEVICE_NAME} mtu"),
    "manager-port": ("-p tcp --dport 4242 -m conntrack --ctstate NEW", "iptables -I INPUT -p tcp --dport 4242"),
}
"""For each check: the packets that node b drops, and the start of the expected remedy. The suggested MTU depends on
encryption.
"""


def list_connectivity_findings(nodes: Lab) -> set[tuple[str, str, str]]:
    """Return the check, node and remedy of each finding about connectivity between nodes."""
    done = nodes.cluster.attempt("doctor", "--format", "json", node=NODES[0])
    result = json.loads(done.stdout or "{}")
    if result.get("pairs_tried") != 3:  # on a busy host, a node may respond too late
        return {("incomplete", "", done.stderr)}
    return {(one["check"], one["on"], one["remedy"]) for one in result["findings"] if one["check"] in BETWEEN}


@contextmanager
def drop_packets_on_b(nodes: Lab, packets: str) -> Iterator[None]:
    """Temporarily make node b drop the matching packets in both directions."""
    machine = nodes.on["b"]
    for chain in ("INPUT", "OUTPUT"):
        machine.run("iptables", "-w", "-I", chain, *packets.split(), "-j", "DROP")
    try:
        yield
    finally:
        for chain in ("INPUT", "OUTPUT"):
            machine.run("iptables", "-w", "-D", chain, *packets.split(), "-j", "DROP")


@pytest.mark.parametrize("check", FAULTS)
def test_finding_is_attributed_to_the_node_with_the_firewall(nodes: Lab, check: str) -> None:
    packets, remedy = FAULTS[check]
    wait_until(lambda: not list_connectivity_findings(nodes), "all ways are open")
    with drop_packets_on_b(nodes, packets):
        wait_until(
            lambda: any(
                one[:2] == (check, "b") and one[2].startswith(remedy) for one in list_connectivity_findings(nodes)
            ),
            "it is found",
        )
    wait_until(lambda: not list_connectivity_findings(nodes), "all ways are open again")


@contextmanager
def drop_packets_in_raw_table(nodes: Lab, name: str, packets: str) -> Iterator[None]:
    """Temporarily drop the matching packets in the raw table, where inspecting the node's rules and devices shows no
    problem.
    """
    rule = ("PREROUTING", *packets.split(), "-j", "DROP")
    nodes.on[name].run("iptables", "-w", "-t", "raw", "-I", *rule)
    try:
        yield
    finally:
        nodes.on[name].run("iptables", "-w", "-t", "raw", "-D", *rule)


def get_nodes_by_failed_check(nodes: Lab) -> dict[str, set[str]]:
    """Return the nodes with findings for each check. The key `tried` holds the number of ports and names that were probed."""
    result = json.loads(nodes.cluster.attempt("doctor", "--format", "json", node=NODES[0]).stdout or "{}")
    found: dict[str, set[str]] = {"tried": {f"{result.get('ports_tried')} {result.get('names_tried')}"}}
    for one in result.get("findings", ()):
        found.setdefault(one["check"], set()).add(one["on"])
    return found


def test_published_port_blocked_on_one_node_is_detected(nodes: Lab) -> None:
    wait_until(lambda: "published-port" not in get_nodes_by_failed_check(nodes), "the port answers through all nodes")
    assert get_nodes_by_failed_check(nodes)["tried"] == {"1 0"}
    with drop_packets_in_raw_table(nodes, "b", "-p tcp --dport 8080"):
        wait_until(lambda: get_nodes_by_failed_check(nodes).get("published-port") == {"b"}, "it is found")


def test_dns_failure_in_containers_is_detected(engines: Lab) -> None:
    image = ("--image", TEST_IMAGE, "--no-resolve-image")
    engines.run(
        "svc",
        "create",
        "--name",
        "names",
        "--mode",
        "global",
        "--network",
        "backend",
        *image,
        *QUICK,
        "--",
        "sleep",
        "3600",
    )
    try:
        wait_until(
            lambda: (
                get_nodes_by_failed_check(engines)["tried"] == {"0 3"}
                and "name" not in get_nodes_by_failed_check(engines)
            ),
            "all find it",
        )
        with drop_packets_in_raw_table(engines, "b", "-p udp --dport 53"):
            wait_until(lambda: get_nodes_by_failed_check(engines).get("name") == {"b"}, "it is found")
    finally:
        engines.run("svc", "rm", "names")
