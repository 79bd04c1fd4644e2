"""Each less obvious part of the rules is needed: without it, requests fail that are answered with it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest

from swarm.model.addresses.published_ports import DEVICE, TABLE
from tests.dataplane.lab import NODES, Lab
from tests.executors.docker.machines import Machine

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

MANY = 24
"""Requests of which half go to another node, but for one run in 10^7."""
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


@contextmanager
def without_rule(nodes: Lab, names: str, chain: str, part: str) -> Iterator[None]:
    """These nodes lack a rule of the mesh. In the end their daemons make the table again."""
    for name in names:
        listed = nodes.on[name].run("nft", "-a", "list", "chain", "ip", TABLE, chain)
        (handle,) = re.findall(rf"{re.escape(part)}.*# handle (\d+)", listed)
        nodes.on[name].run("nft", "delete", "rule", "ip", TABLE, chain, "handle", handle)
    try:
        yield
    finally:
        for name in names:
            nodes.on[name].run("nft", "delete", "table", "ip", TABLE)
        for name in names:
            nodes.wait_for(name, 8080)


@contextmanager
def changed(machine: Machine, change: str, back: str) -> Iterator[None]:
    """A machine's setting is different."""
    machine.run(*change.split())
    try:
        yield
    finally:
        machine.run(*back.split())


MARK = "INPUT -m mark --mark 0x420000/0xff0000 -j ACCEPT"
STRICT = f"sysctl -qw net.ipv4.conf.{DEVICE}.rp_filter="
NEEDS: dict[str, tuple[str, str, Callable[[Lab], AbstractContextManager[None]]]] = {
    "the tunnel's own packets lose the mark of the reply": (
        "",
        "a",
        lambda nodes: without_rule(nodes, "".join(NODES), "fit", "in a circle"),
    ),
    "a node that reaches itself by another one is masqueraded there": (
        "b",
        "c",
        lambda nodes: without_rule(nodes, "c", "leaving", "reaches itself"),
    ),
    "clients' packets may come from other nodes than the routes say": (
        "",
        "a",
        lambda nodes: changed(nodes.on["b"], f"{STRICT}1", f"{STRICT}2"),
    ),
    "a firewall that drops what it does not know lets published ports pass": (
        "",
        "a",
        lambda nodes: changed(nodes.on["c"], f"iptables -w -D {MARK}", f"iptables -w -I {MARK}"),
    ),
}
"""By what is needed: who asks (empty: the client outside), which node, and how it is taken away."""


@pytest.mark.parametrize("what", NEEDS)
def test_requests_fail_without(nodes: Lab, what: str) -> None:
    at, host, taken = NEEDS[what]
    address = nodes.on[host].address
    assert not nodes.ask(address, 8080, MANY, at=at).failed
    with taken(nodes):
        assert nodes.ask(address, 8080, MANY, "--timeout", 0.5, at=at).failed
    assert not nodes.ask(address, 8080, MANY, at=at).failed


def test_large_packets_fit_into_the_tunnel_where_no_router_may_say_so(nodes: Lab) -> None:
    """Without the rule, a sender learns the size from ICMP messages, which many firewalls drop."""
    drop = "OUTPUT -p icmp -j DROP"
    address = nodes.on["a"].address

    def upload(timeout_s: int) -> str:
        return nodes.client.run("python3", "-c", UPLOAD, address, str(timeout_s)).strip()

    with changed(nodes.on["a"], f"iptables -w -A {drop}", f"iptables -w -D {drop}"):
        assert upload(30) == "True"
        with without_rule(nodes, "".join(NODES), "fit", "maxseg"):
            assert upload(2) == "False"
