"""Tests that traffic survives NAT, a flush of the host's firewall, and a VPN client, while strangers stay out."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator

import pytest

from swarm.executors.docker.engine_firewall import CHECK_INTERVAL_S
from swarm.plan.networks.engine_rules import STAND_IN_TABLE
from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import CLIENT, QUICK, Lab, lab
from tests.lab.network import PREFIX

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

PORTS = {"web": 8080, "plain": 8081}
"""The published ports of a service on a cluster network, and of one on the engine's default bridge."""
NAT_ADDRESS = f"{PREFIX}22"
RESTORE_MARK = "PREROUTING -m conntrack --ctstate ESTABLISHED,RELATED {} -j CONNMARK --restore-mark --mask 0xff0000"
TAILSCALE_SETUPS = {
    "marks of all connections": (RESTORE_MARK.format(""), 2, 0),
    "strict filtering with marks": ("", 1, 1),
    "marks of marked connections": (RESTORE_MARK.format("-m connmark ! --mark 0/0xff0000"), 2, 1),
}
"""The rule in the `mangle` table, `rp_filter` and `src_valid_mark` on hosts with different versions of Tailscale."""


@pytest.fixture(scope="module")
def pair() -> Iterator[Lab]:
    """Start the nodes a and b. All tasks but one run on b, which sends its unencrypted overlay packets through NAT."""
    with lab(build_busybox, "docker", names=("a", "b")) as made:
        host = made.on["b"]
        host.run(
            "iptables", "-w", "-t", "raw", *["-A", "PREROUTING", "-p", "udp", "--dport", "4242:4243", "-j", "DROP"]
        )
        host.run("ip", "addr", "add", f"{NAT_ADDRESS}/24", "dev", "net")
        host.run(
            "iptables", "-w", "-t", "nat", *f"-A POSTROUTING -p udp --dport 4789 -j SNAT --to {NAT_ADDRESS}".split()
        )
        made.run("network", "create", "front")
        made.run("network", "create", "--internal", "back")
        for name, options in (
            ("web", ("--network", "front", "--publish", f"{PORTS['web']}:80")),
            ("plain", ("--publish", f"{PORTS['plain']}:80")),
            ("db", ("--network", "back")),
            ("peer", ("--network", "front")),
        ):
            place = f"node.hostname=={'a' if name == 'peer' else 'b'}"
            common = ("--image", TEST_IMAGE, "--no-resolve-image", "--constraint", place, *QUICK)
            made.run("svc", "create", "--name", name, *options, *common, "--", "httpd", "-f", "-h", "/bin")
        yield made


def succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True).returncode == 0


def are_ports_served(nodes: Lab) -> bool:
    """Return True if the external client reaches the tasks on b through a."""
    fetch = (*nodes.client.inside, "timeout", "2", "busybox", "wget", "-qO", "/dev/null")
    return all(succeeds(*fetch, f"http://{nodes.on['a'].address}:{port}/busybox") for port in PORTS.values())


def can_ping(nodes: Lab, service: str, address: str) -> bool:
    return succeeds(*nodes.container("b", service), "busybox", "ping", "-c1", "-W1", address)


def list_findings(nodes: Lab, check: str) -> list[tuple[str, str]]:
    result = json.loads(nodes.cluster.attempt("doctor", "--format", "json", node="a").stdout)
    return [(one["on"], one["remedy"]) for one in result["findings"] if one["check"] == check]


def is_network_open_to_client(nodes: Lab) -> bool:
    """Return True if the external client can join the network `front` with a VXLAN device of its own."""
    client = nodes.client
    client.run(*f"ip link add guest up type vxlan id 1 dstport 4789 remote {nodes.on['b'].address}".split())
    try:
        client.run("ip", "addr", "add", "10.64.200.2/16", "dev", "guest")
        return succeeds(*client.inside, "busybox", "ping", "-c1", "-W1", "10.64.2.1")
    finally:
        client.run("ip", "link", "delete", "guest")


def test_node_behind_nat_is_admitted_and_a_stranger_is_not(pair: Lab) -> None:
    wait_until(lambda: are_ports_served(pair), "the ports answer")
    wait_until(lambda: can_ping(pair, "web", "10.64.1.2"), "containers reach each other")
    for table in (("ip", "swarm-mesh"), ("inet", "swarm-1")):
        assert NAT_ADDRESS in pair.on["a"].run("nft", "list", "set", *table, "proven")
    assert not is_network_open_to_client(pair)
    assert list_findings(pair, "overlay-filter") == [], "dropping a stranger's packets is no problem"
    pair.on["b"].run("nft", "insert", "rule", "inet", "swarm-1", "overlay", "ip", "saddr", CLIENT, "accept")
    assert is_network_open_to_client(pair), "only the filter has kept it out"


@pytest.mark.parametrize("setup", TAILSCALE_SETUPS)
def test_published_ports_work_with_tailscales_rules(pair: Lab, setup: str) -> None:
    rule, rp_filter, src_valid_mark = TAILSCALE_SETUPS[setup]
    host = pair.on["b"]
    wait_until(lambda: are_ports_served(pair), "the ports answer")
    host.run("iptables", "-w", "-t", "mangle", "-F")
    if rule:
        host.run("iptables", "-w", "-t", "mangle", "-A", *rule.split())
    filters = [f"net.ipv4.conf.{device}.rp_filter={rp_filter}" for device in ("all", "swarm-1", "docker0")]
    host.run("sysctl", "-qw", f"net.ipv4.conf.all.src_valid_mark={src_valid_mark}", *filters)
    host.run("nft", "delete", "table", "ip", "swarm-mesh")  # so that the node's chains are loaded last
    wait_until(lambda: "swarm-mesh" in host.run("nft", "list", "tables", "ip"), "the table is back")
    wait_until(lambda: are_ports_served(pair), "the ports answer again", 30)


def test_containers_connect_outward_after_a_flush(pair: Lab) -> None:
    host = pair.on["b"]
    assert STAND_IN_TABLE not in host.run("nft", "list", "tables")
    host.run("nft", "flush", "ruleset")
    wait_until(lambda: all(can_ping(pair, name, CLIENT) for name in PORTS), "containers connect outward", 30)
    wait_until(lambda: are_ports_served(pair), "the ports answer")
    wait_until(lambda: can_ping(pair, "web", "10.64.1.2") and not is_network_open_to_client(pair), "the filter is back")
    assert not can_ping(pair, "db", CLIENT), "its network is internal"
    assert not can_ping(pair, "web", "172.17.0.2"), "networks are isolated from each other"
    wait_until(lambda: list_findings(pair, "runtime") == [("b", "systemctl restart docker")], "the doctor reports it")

    # With nftables, the engine now creates its table again, but with only the chain that the new container needs.
    host.docker("run", "--rm", TEST_IMAGE, "busybox", "true")
    time.sleep(CHECK_INTERVAL_S + 2)
    assert all(can_ping(pair, name, CLIENT) for name in PORTS)
    assert not can_ping(pair, "web", "172.17.0.2"), "networks are still isolated from each other"

    host.stop()
    host.start()
    wait_until(lambda: STAND_IN_TABLE not in host.run("nft", "list", "tables"), "the engine's rules are back")
    assert all(can_ping(pair, name, CLIENT) for name in PORTS)


def test_leaving_node_removes_the_stand_in_rules(pair: Lab) -> None:
    host = pair.on["b"]
    host.run("nft", "flush", "ruleset")
    wait_until(lambda: STAND_IN_TABLE in host.run("nft", "list", "tables"), "the node stands in for the engine", 30)
    pair.cluster.run("leave", "--force", node="b")
    assert STAND_IN_TABLE not in host.run("nft", "list", "tables")
