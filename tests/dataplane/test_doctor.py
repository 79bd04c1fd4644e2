"""`swarm doctor` finds what a firewall keeps from passing between machines."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from swarm.model.addresses.published_ports import DEVICE
from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.lab import NODES, QUICK, Lab

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

BETWEEN = {"packets", "packet-size", "manager-port"}
FAULTS = {
    "packets": ("-p udp -m multiport --dports 4242,4243,4789", "iptables -I INPUT -p udp"),
    "packet-size": ("-p udp -m length --length 1400:65535", f"ip link set dev {DEVICE} mtu"),
    "manager-port": ("-p tcp --dport 4242 -m conntrack --ctstate NEW", "iptables -I INPUT -p tcp --dport 4242"),
}
"""By check: the packets that b does not let in, and how the remedy begins. The size that helps depends on encryption."""


def found(nodes: Lab) -> set[tuple[str, str, str]]:
    """Check, node and remedy of what is wrong between the nodes."""
    done = nodes.cluster.attempt("doctor", "--format", "json", node=NODES[0])
    result = json.loads(done.stdout or "{}")
    if result.get("pairs_tried") != 3:  # on a busy machine, a node may answer too late
        return {("incomplete", "", done.stderr)}
    return {(one["check"], one["on"], one["remedy"]) for one in result["findings"] if one["check"] in BETWEEN}


@contextmanager
def dropped(nodes: Lab, packets: str) -> Iterator[None]:
    """Node b drops these packets in both directions."""
    machine = nodes.on["b"]
    for chain in ("INPUT", "OUTPUT"):
        machine.run("iptables", "-w", "-I", chain, *packets.split(), "-j", "DROP")
    try:
        yield
    finally:
        for chain in ("INPUT", "OUTPUT"):
            machine.run("iptables", "-w", "-D", chain, *packets.split(), "-j", "DROP")


@pytest.mark.parametrize("check", FAULTS)
def test_the_node_with_the_firewall_gets_the_finding(nodes: Lab, check: str) -> None:
    packets, remedy = FAULTS[check]
    wait_until(lambda: not found(nodes), "all ways are open")
    with dropped(nodes, packets):
        wait_until(
            lambda: any(one[:2] == (check, "b") and one[2].startswith(remedy) for one in found(nodes)), "it is found"
        )
    wait_until(lambda: not found(nodes), "all ways are open again")


@contextmanager
def lost(nodes: Lab, name: str, packets: str) -> Iterator[None]:
    """Whoever looks at the node's rules and devices sees nothing wrong."""
    rule = ("PREROUTING", *packets.split(), "-j", "DROP")
    nodes.on[name].run("iptables", "-w", "-t", "raw", "-I", *rule)
    try:
        yield
    finally:
        nodes.on[name].run("iptables", "-w", "-t", "raw", "-D", *rule)


def used(nodes: Lab) -> dict[str, set[str]]:
    """The nodes on which each check has a finding, and how many ports and names were tried."""
    result = json.loads(nodes.cluster.attempt("doctor", "--format", "json", node=NODES[0]).stdout or "{}")
    found: dict[str, set[str]] = {"tried": {f"{result.get('ports_tried')} {result.get('names_tried')}"}}
    for one in result.get("findings", ()):
        found.setdefault(one["check"], set()).add(one["on"])
    return found


def test_a_published_port_that_is_dead_at_one_node_is_found(nodes: Lab) -> None:
    wait_until(lambda: "published-port" not in used(nodes), "the port answers through all nodes")
    assert used(nodes)["tried"] == {"1 0"}
    with lost(nodes, "b", "-p tcp --dport 8080"):
        wait_until(lambda: used(nodes).get("published-port") == {"b"}, "it is found")


def test_containers_that_find_no_names_are_found(engines: Lab) -> None:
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
        wait_until(lambda: used(engines)["tried"] == {"0 3"} and "name" not in used(engines), "all find it")
        with lost(engines, "b", "-p udp --dport 53"):
            wait_until(lambda: used(engines).get("name") == {"b"}, "it is found")
    finally:
        engines.run("svc", "rm", "names")
