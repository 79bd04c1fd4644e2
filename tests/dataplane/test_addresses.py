"""Tests that each non-obvious part of the virtual IP setup is necessary: removing it makes container requests fail.

The daemon on the clients' node is stopped during the tests, because it would restore the removed parts. Virtual IPs
keep working without it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from ipaddress import ip_address

import pytest
from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.lab import ON_HOST, QUICK, READY_S, SERVE, Lab
from tests.lab.engines import Machine

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

BRIDGE, TUNNEL = "swarm-1", "swarm4-1"
MANY = 24
"""The number of requests needed to reach both of two tasks, in all but one of 10^7 runs."""
QUESTIONS = 3
ANSWERS = ("arp operation reply arp saddr ip {}", "icmpv6 type nd-neighbor-advert @th,64,128 {:#x}")
"""The nftables matches for a node claiming an address, through ARP and through IPv6 neighbor discovery."""


@frozen
class VirtualIpSetup:
    """The service `db`, with one task on node a and one on b, and its client containers on a."""

    nodes: Lab
    machine: Machine
    """The host of node a."""
    addresses: tuple[str, str]
    client: tuple[str, ...]
    """The command prefix that enters the network namespace of a container that is not a task of the service."""
    task: tuple[str, ...]
    """The command prefix that enters the network namespace of the service's own task."""

    def fails(self, at: tuple[str, ...], address: str, timeout_s: float) -> bool:
        """Return True if any of `MANY` requests gets no response."""
        self.forget_neighbours(at)
        return bool(self.nodes.ask(address, 80, MANY, "--timeout", timeout_s, "--until-one-fails", at=at).failed)

    def forget_neighbours(self, at: tuple[str, ...]) -> None:
        """Flush the container's neighbor cache, so that it resolves addresses again."""
        self.machine.run(*at, "ip", "neigh", "flush", "all")

    def describe_path(self) -> str:
        """Return the state of the kernels that carry the client's requests, and the log of the remote task's node."""
        script = f"ip neigh; ss -tan; bridge fdb show br {BRIDGE}; grep -v TIME_WAIT /proc/net/nf_conntrack; true"
        places = {"client": self.client, "a": (), "b": self.nodes.on["b"].inside}
        states = [f"--- {name}\n{self.machine.run(*inside, 'sh', '-c', script)}" for name, inside in places.items()]
        return "\n".join([*states, self.nodes.cluster.log("b")])

    def foreign_answers(self, address: str) -> int:
        """Count the ARP or neighbor discovery replies that arrive from other nodes when the client resolves the address."""
        ipv4, ipv6 = ANSWERS
        answer = ipv6.format(int(ip_address(address))) if ":" in address else ipv4.format(address)
        hook = "type filter hook prerouting priority -400;"
        self.machine.run(
            "nft", f'table bridge counted {{ chain arrived {{ {hook} iifname "{TUNNEL}" {answer} counter; }}; }}'
        )
        try:
            for _ in range(QUESTIONS):
                self.forget_neighbours(self.client)
                assert not self.nodes.ask(address, 80, 1, at=self.client).failed, self.describe_path()
            listed = self.machine.run("nft", "list", "table", "bridge", "counted")
        finally:
            self.machine.run("nft", "delete", "table", "bridge", "counted")
        return int(listed.partition("counter packets ")[2].split()[0])


@pytest.fixture(scope="module")
def db(engines: Lab) -> Iterator[VirtualIpSetup]:
    nodes = engines
    options = ("--network", "backend", "--mode", "global", "--image", TEST_IMAGE, "--no-resolve-image", *QUICK)
    serve = f"exec chroot /host {' '.join(SERVE)} {{{{.Node.Hostname}}}} 80"
    where = "--constraint", "node.hostname!=c"
    nodes.run("svc", "create", "--name", "db", *where, *ON_HOST, *options, "--", "sh", "-c", serve)
    nodes.run("svc", "create", "--name", "user", "--constraint", "node.hostname==a", *options, "--", "sleep", "9999")
    (shown,) = nodes.json("svc", "inspect", "db")
    addresses = shown["addresses"][0]["address"], shown["addresses"][0]["address_ipv6"]
    found = VirtualIpSetup(nodes, nodes.on["a"], addresses, nodes.container("a", "user"), nodes.container("a", "db"))
    for address in addresses:
        wait_until(
            lambda to=address: nodes.ask(to, 80, MANY, "--timeout", 1, at=found.client).by.keys() == {"a", "b"},
            f"{address} leads to both tasks",
            READY_S,
        )
    nodes.run("stop", node="a")
    found.machine.run("sysctl", "-qw", *(f"net.bridge.bridge-nf-call-{each}=0" for each in ("iptables", "ip6tables")))
    try:
        yield found
    finally:
        nodes.start("a")
        nodes.run("svc", "rm", "db", "user")


@contextmanager
def temporary_change(machine: Machine, change: str, back: str) -> Iterator[None]:
    """Run the command `change` on the host, and undo it with the command `back` on exit."""
    machine.run(*change.split())
    try:
        yield
    finally:
        machine.run(*back.split())


@contextmanager
def temporarily_delete_rule(machine: Machine, family: str, chain: str, part: str) -> Iterator[None]:
    """Temporarily delete the rule that contains `part` from the network's table."""
    table = family, BRIDGE, chain
    ((rule, handle),) = re.findall(
        rf"^\s*(.*{re.escape(part)}.*) # handle (\d+)$", machine.run("nft", "-a", "list", "chain", *table), re.MULTILINE
    )
    with temporary_change(
        machine, f"nft delete rule {' '.join(table)} handle {handle}", f"nft add rule {' '.join(table)} {rule}"
    ):
        yield


@contextmanager
def temporarily_disable_hairpin(machine: Machine) -> Iterator[None]:
    """Temporarily disable hairpin mode on all container ports of the bridge."""
    found = json.loads(machine.run("ip", "-json", "-details", "link", "show", "master", BRIDGE))
    ports = [each["ifname"] for each in found if each["linkinfo"]["info_slave_data"]["hairpin"]]
    assert ports
    for port in ports:
        machine.run("bridge", "link", "set", "dev", port, "hairpin", "off")
    try:
        yield
    finally:
        for port in ports:
            machine.run("bridge", "link", "set", "dev", port, "hairpin", "on")


FILTERED = f"ip link set {BRIDGE} type bridge"
ROUTE = f"local 10.64.0.0/24 dev {BRIDGE}"
NEEDS: dict[str, tuple[str, int, Callable[[Machine], AbstractContextManager[None]]]] = {
    "the node answers for the addresses": (
        "client",
        0,
        lambda a: temporary_change(a, f"ip route del {ROUTE}", f"ip route add {ROUTE}"),
    ),
    "the bridge translates tasks' replies": (
        "client",
        0,
        lambda a: temporary_change(a, f"{FILTERED} nf_call_iptables 0", f"{FILTERED} nf_call_iptables 1"),
    ),
    "the bridge translates tasks' IPv6 replies": (
        "client",
        1,
        lambda a: temporary_change(a, f"{FILTERED} nf_call_ip6tables 0", f"{FILTERED} nf_call_ip6tables 1"),
    ),
    "a port of the bridge sends back to where a packet came from": ("task", 0, temporarily_disable_hairpin),
    "a task that is led to itself is masqueraded": (
        "task",
        0,
        lambda a: temporarily_delete_rule(a, "ip", "leaving", "masquerade"),
    ),
    "a task that is led to itself is masqueraded by IPv6": (
        "task",
        1,
        lambda a: temporarily_delete_rule(a, "ip6", "leaving", "masquerade"),
    ),
}
"""For each required part: the client, the address family (0 for IPv4, 1 for IPv6), and a context manager that removes
the part.
"""


@pytest.mark.parametrize("what", NEEDS)
def test_requests_fail_without_each_required_part(db: VirtualIpSetup, what: str) -> None:
    who, family, taken = NEEDS[what]
    at = db.client if who == "client" else db.task
    assert not db.fails(at, db.addresses[family], READY_S)
    with taken(db.machine):
        assert db.fails(at, db.addresses[family], 1)
    assert not db.fails(at, db.addresses[family], READY_S)


@pytest.mark.parametrize(("family", "question"), [(0, "arp daddr ip"), (1, "nd-neighbor-solicit")])
def test_neighbor_queries_for_a_virtual_ip_stay_on_their_node(db: VirtualIpSetup, family: int, question: str) -> None:
    """Otherwise all nodes reply, and containers send their traffic to any of them."""
    address = db.addresses[family]
    assert db.foreign_answers(address) == 0
    with temporarily_delete_rule(db.machine, "bridge", "passing", question):
        wait_until(lambda: db.foreign_answers(address), "other nodes answer", READY_S)
