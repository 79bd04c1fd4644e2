"""Tests that each non-obvious routing mesh rule is necessary: removing it makes requests fail that otherwise succeed."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from itertools import count, islice

import pytest

from swarm.model.addresses.published_ports import MESH_DEVICE_NAME, MESH_TABLE_NAME
from swarm.plan.published_ports.rules import build_mesh_rules
from swarm.ports.network import netlink
from tests.dataplane.lab import NODES, Lab
from tests.lab.engines import Machine

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

MANY = 24
"""The number of requests needed to reach another node when half of them go there, in all but one of 10^7 runs."""
SOURCE_PORTS = count(20_000)
"""Source ports that no connection has had yet. They are below the kernel's ephemeral range."""
UPLOAD = """
import socket, sys
with socket.create_connection((sys.argv[1], 8080), 10) as stream:
    stream.settimeout(float(sys.argv[2]))
    stream.sendall(b"GET / HTTP/1.1\\r\\nX: " + b"x" * 60000 + b"\\r\\n\\r\\n")
    try:
        print(len(stream.recv(999)) > 0)
    except TimeoutError:
        print(False)
"""


@pytest.fixture(scope="module", autouse=True)
def without_daemons(nodes: Lab) -> Iterator[None]:
    """Kill the daemons, which would otherwise restore a rule before a test has missed it. Rules and tasks remain."""
    nodes.wait_for_tasks(8080, 2)
    for name in NODES:
        nodes.cluster.kill(name)
    try:
        yield
    finally:
        nodes.restart_all()
        nodes.wait_for_tasks(8080, 2)


@contextmanager
def temporarily_delete_rule(nodes: Lab, names: str, chain: str, part: str) -> Iterator[None]:
    """Temporarily replace a routing mesh rule on these nodes with one that does nothing."""
    with ExitStack() as stack:
        for name in names:
            # A connection that failed without the rule keeps its translation for two minutes. A later connection with
            # the same source port would inherit it, and fail although the rule is back.
            stack.callback(flush_conntrack_table, nodes.on[name])
            listed = nodes.on[name].run("nft", "-a", "list", "chain", "ip", MESH_TABLE_NAME, chain)
            (handle,) = re.findall(rf"{re.escape(part)}.*# handle (\d+)", listed)
            (rule,) = [line for line in build_mesh_rules().splitlines() if part in line]
            replace = f"nft replace rule ip {MESH_TABLE_NAME} {chain} handle {handle}"
            stack.enter_context(temporary_change(nodes.on[name], f"{replace} continue", f"{replace} {rule}"))
        yield


def flush_conntrack_table(machine: Machine) -> None:
    """Delete the host's IPv4 conntrack entries."""
    delete_all = netlink.NetlinkMessage(netlink.CONNTRACK << 8 | 2, b"")
    with machine.space.entered(), netlink.open_socket() as link:
        list(netlink.send_request(link, socket.AF_INET, delete_all, netlink.ACK))


@contextmanager
def temporary_change(machine: Machine, change: str, back: str) -> Iterator[None]:
    """Run the command `change` on the host, and undo it with the command `back` on exit."""
    machine.run(*change.split())
    try:
        yield
    finally:
        machine.run(*back.split())


MARK = "INPUT -m mark --mark 0x420000/0xff0000 -j ACCEPT"
STRICT = f"sysctl -qw net.ipv4.conf.{MESH_DEVICE_NAME}.rp_filter="
NEEDS: dict[str, tuple[str, str, Callable[[Lab], AbstractContextManager[None]]]] = {
    "the tunnel's own packets lose the mark of the reply": (
        "",
        "a",
        lambda nodes: temporarily_delete_rule(nodes, "".join(NODES), "fit", "in a circle"),
    ),
    "a node that reaches itself by another one is masqueraded there": (
        "b",
        "c",
        lambda nodes: temporarily_delete_rule(nodes, "c", "leaving", "reaches itself"),
    ),
    "clients' packets may come from other nodes than the routes say": (
        "",
        "a",
        lambda nodes: temporary_change(nodes.on["b"], f"{STRICT}1", f"{STRICT}2"),
    ),
    "a firewall that drops what it does not know lets published ports pass": (
        "",
        "a",
        lambda nodes: temporary_change(nodes.on["c"], f"iptables -w -D {MARK}", f"iptables -w -I {MARK}"),
    ),
}
"""For each required rule: the client node (empty for the external client), the target node, and a context manager that
removes the rule.
"""


@pytest.mark.parametrize("what", NEEDS)
def test_requests_fail_without_each_required_rule(nodes: Lab, what: str) -> None:
    at, host, taken = NEEDS[what]
    address = nodes.on[host].address
    assert not nodes.ask(address, 8080, MANY, at=at).failed
    with taken(nodes):
        assert nodes.ask(address, 8080, MANY, "--timeout", 0.5, at=at).failed
    assert not nodes.ask(address, 8080, MANY, at=at).failed


@pytest.mark.parametrize("what", NEEDS)
def test_source_port_that_failed_without_a_rule_works_once_the_rule_is_back(nodes: Lab, what: str) -> None:
    """The kernel reuses such a port only by chance, so a leftover conntrack entry would make other tests fail rarely."""
    at, host, taken = NEEDS[what]
    client, address = nodes.on[at] if at else nodes.client, (nodes.on[host].address, 8080)

    def can_connect(source_port: int, timeout_s: float) -> bool:
        with client.space.entered(), socket.socket() as connection:
            connection.settimeout(timeout_s)
            connection.bind(("", source_port))
            return not connection.connect_ex(address)

    with taken(nodes):
        failed_port = next(port for port in islice(SOURCE_PORTS, MANY) if not can_connect(port, 0.5))
    assert can_connect(failed_port, 10)


def test_large_packets_fit_the_tunnel_when_icmp_is_blocked(nodes: Lab) -> None:
    """Without the MSS clamping rule, a sender learns the path MTU from ICMP messages, which many firewalls drop."""
    drop = "OUTPUT -p icmp -j DROP"
    address = nodes.on["a"].address

    def upload(timeout_s: int) -> str:
        return nodes.client.run("python3", "-c", UPLOAD, address, str(timeout_s)).strip()

    with temporary_change(nodes.on["a"], f"iptables -w -A {drop}", f"iptables -w -D {drop}"):
        assert upload(30) == "True"
        with temporarily_delete_rule(nodes, "".join(NODES), "fit", "maxseg"):
            assert upload(2) == "False"
