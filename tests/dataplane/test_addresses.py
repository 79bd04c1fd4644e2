"""Each less obvious part of what serves a service's virtual address is needed: without it, requests of containers fail.

The daemon of the clients' node is stopped meanwhile, as it would restore the parts. Addresses work without it.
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
from tests.executors.docker.machines import Machine

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

BRIDGE, TUNNEL = "swarm-1", "swarm4-1"
MANY = 24
"""Requests of which some go to each of two tasks, but for one run in 10^7."""
QUESTIONS = 3
ANSWERS = ("arp operation reply arp saddr ip {}", "icmpv6 type nd-neighbor-advert @th,64,128 {:#x}")
"""How a node says that it has an address, by ARP and by IPv6's neighbour discovery."""


@frozen
class Addressed:
    """The service `db`, with a task on a and one on b, and containers on a that use it."""

    nodes: Lab
    machine: Machine
    """That of a."""
    addresses: tuple[str, str]
    client: tuple[str, ...]
    """The command that enters the network of a container that is no task of the service."""
    task: tuple[str, ...]
    """Likewise, of the service's own task."""

    def fails(self, at: tuple[str, ...], address: str, timeout_s: float) -> bool:
        """Whether one of `MANY` requests gets no answer."""
        self.forget_neighbours(at)
        return bool(self.nodes.ask(address, 80, MANY, "--timeout", timeout_s, "--until-one-fails", at=at).failed)

    def forget_neighbours(self, at: tuple[str, ...]) -> None:
        """The container asks again who has an address."""
        self.machine.run(*at, "ip", "neigh", "flush", "all")

    def foreign_answers(self, address: str) -> int:
        """How many answers of other nodes arrive at this one when the client asks who has the address."""
        ipv4, ipv6 = ANSWERS
        answer = ipv6.format(int(ip_address(address))) if ":" in address else ipv4.format(address)
        hook = "type filter hook prerouting priority -400;"
        self.machine.run(
            "nft", f'table bridge counted {{ chain arrived {{ {hook} iifname "{TUNNEL}" {answer} counter; }}; }}'
        )
        try:
            for _ in range(QUESTIONS):
                self.forget_neighbours(self.client)
                assert not self.nodes.ask(address, 80, 1, at=self.client).failed
            listed = self.machine.run("nft", "list", "table", "bridge", "counted")
        finally:
            self.machine.run("nft", "delete", "table", "bridge", "counted")
        return int(listed.partition("counter packets ")[2].split()[0])


@pytest.fixture(scope="module")
def db(engines: Lab) -> Iterator[Addressed]:
    nodes = engines
    options = ("--network", "backend", "--mode", "global", "--image", TEST_IMAGE, "--no-resolve-image", *QUICK)
    serve = f"exec chroot /host {' '.join(SERVE)} {{{{.Node.Hostname}}}} 80"
    where = "--constraint", "node.hostname!=c"
    nodes.run("svc", "create", "--name", "db", *where, *ON_HOST, *options, "--", "sh", "-c", serve)
    nodes.run("svc", "create", "--name", "user", "--constraint", "node.hostname==a", *options, "--", "sleep", "9999")
    (shown,) = nodes.json("svc", "inspect", "db")
    addresses = shown["addresses"][0]["address"], shown["addresses"][0]["address_ipv6"]
    found = Addressed(nodes, nodes.on["a"], addresses, nodes.container("a", "user"), nodes.container("a", "db"))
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
def changed(machine: Machine, change: str, back: str) -> Iterator[None]:
    """A machine's setting is different."""
    machine.run(*change.split())
    try:
        yield
    finally:
        machine.run(*back.split())


@contextmanager
def without_rule(machine: Machine, family: str, chain: str, part: str) -> Iterator[None]:
    """The network's table lacks a rule."""
    table = family, BRIDGE, chain
    ((rule, handle),) = re.findall(
        rf"^\s*(.*{re.escape(part)}.*) # handle (\d+)$", machine.run("nft", "-a", "list", "chain", *table), re.MULTILINE
    )
    with changed(
        machine, f"nft delete rule {' '.join(table)} handle {handle}", f"nft add rule {' '.join(table)} {rule}"
    ):
        yield


@contextmanager
def without_hairpin(machine: Machine) -> Iterator[None]:
    """No container's port of the bridge sends packets back to where they came from."""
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
        lambda a: changed(a, f"ip route del {ROUTE}", f"ip route add {ROUTE}"),
    ),
    "the bridge translates tasks' replies": (
        "client",
        0,
        lambda a: changed(a, f"{FILTERED} nf_call_iptables 0", f"{FILTERED} nf_call_iptables 1"),
    ),
    "the bridge translates tasks' IPv6 replies": (
        "client",
        1,
        lambda a: changed(a, f"{FILTERED} nf_call_ip6tables 0", f"{FILTERED} nf_call_ip6tables 1"),
    ),
    "a port of the bridge sends back to where a packet came from": ("task", 0, without_hairpin),
    "a task that is led to itself is masqueraded": (
        "task",
        0,
        lambda a: without_rule(a, "ip", "leaving", "masquerade"),
    ),
    "a task that is led to itself is masqueraded by IPv6": (
        "task",
        1,
        lambda a: without_rule(a, "ip6", "leaving", "masquerade"),
    ),
}
"""By what is needed: who asks, by IPv4 or by IPv6, and how it is taken away."""


@pytest.mark.parametrize("what", NEEDS)
def test_requests_fail_without(db: Addressed, what: str) -> None:
    who, family, taken = NEEDS[what]
    at = db.client if who == "client" else db.task
    assert not db.fails(at, db.addresses[family], READY_S)
    with taken(db.machine):
        assert db.fails(at, db.addresses[family], 1)
    assert not db.fails(at, db.addresses[family], READY_S)


@pytest.mark.parametrize(("family", "question"), [(0, "arp daddr ip"), (1, "nd-neighbor-solicit")])
def test_questions_for_an_address_stay_on_their_node(db: Addressed, family: int, question: str) -> None:
    """Else all nodes answer, and containers send to any of them."""
    address = db.addresses[family]
    assert db.foreign_answers(address) == 0
    with without_rule(db.machine, "bridge", "passing", question):
        wait_until(lambda: db.foreign_answers(address), "other nodes answer", READY_S)
