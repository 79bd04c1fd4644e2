"""Every text for `nft` that the product can make is understood by the machine's own version, and by those of other
distributions whose trees are in `$SWARM_LAB/trees`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from attrs import evolve

import swarm
from swarm.executors.docker.cluster_networks.config import guard_rules, tunnel_names
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.states import Protocol
from swarm.plan.published_ports.addresses import address_rules, content_of_services, without_address_rules
from swarm.plan.published_ports.elements import USUAL, Content, Family, content_of_port, transaction
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.marks import DOCKER_TABLE, docker_rules, ipv6_rules
from swarm.plan.published_ports.rules import content_of_nodes, rules, without_rules
from swarm.ports import wireguard
from swarm.ports.network.links import inet_rules
from swarm.ports.published_ports import machine_settings
from tests.ports.spaces import Space, new_space

LAB = Path(os.environ.get("SWARM_LAB", ".lab")).absolute()
TREES = sorted(tree.parents[2] for tree in LAB.glob("trees/*/usr/sbin/nft"))
COVERED = {
    "executors/docker/cluster_networks/config.py",
    "plan/published_ports/addresses.py",
    "plan/published_ports/marks.py",
    "plan/published_ports/rules.py",
    "ports/published_ports/machine_settings.py",
    "ports/wireguard.py",
}
ENTER = 'mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec chroot "$0" /usr/sbin/nft "$@"'
"""With `/dev/stdin`, which some versions open."""
PLACE = NetworkPlace("backend", 7, "10.64.0.0/16", "10.64.3.0/24", "10.64.3.1")
SIX = evolve(PLACE, subnet_ipv6="fd00:64::/64", range_ipv6="fd00:64::3:0/112", gateway_ipv6="fd00:64::3:1")
BRIDGE = "swarm-7"


def published(*nodes: int) -> Content:
    """Ports of all protocols, with a task on each of these nodes."""
    found = dict(content_of_nodes(NodeNumber(1), {NodeNumber(at): f"198.18.0.{at}" for at in {1, *nodes}}))
    for protocol in Protocol:
        way = PortMapping(65535, 1, protocol)
        tasks = [
            Backend(str(at), ServiceId("s"), NodeNumber(node), f"10.64.{node}.2", (way,))
            for at, node in enumerate(nodes)
        ]
        found.update(content_of_port(NodeNumber(1), way.key, tasks))
    return found


def texts() -> Iterator[str]:
    """All of them, in an order in which they can be loaded."""
    yield rules()
    many = [*range(1, 254), *range(1, 10)]
    for before, after in pairwise([{}, published(), published(1, 2, 1), published(*many), published(2), {}]):
        yield transaction(before, after)
    yield rules() + transaction({}, published(*range(1, USUAL + 9)))
    yield without_rules()
    yield ipv6_rules({"tcp . 80", "tcp . 65535", "udp . 53"})
    yield ipv6_rules(())
    listed = "\tchain f { # handle 1\n\t\ttype filter hook forward priority filter; policy accept;\n"
    yield f"add table ip {DOCKER_TABLE}; add chain ip {DOCKER_TABLE} f\n" + docker_rules(listed, is_wanted=True)
    yield f"delete table ip {DOCKER_TABLE}\n"
    for addresses_ipv6 in ("", "fd00:64::/112"):
        empty = address_rules(BRIDGE, "10.64.0.0/24", tunnel_names(7), addresses_ipv6)
        yield empty
        tasks = [f"10.64.1.{last}" for last in range(2, USUAL + 9)]
        steps = [{}, {"10.64.0.9": tasks[:1], "10.64.0.8": []}, {"10.64.0.9": tasks}, {}]
        for before, after in pairwise(map(content_of_services, steps)):
            yield transaction(before, after, BRIDGE)
        yield empty + transaction({}, content_of_services({"10.64.0.9": tasks}), BRIDGE)
        if addresses_ipv6:
            six = content_of_services({"fd00:64::9": [f"fd00:64::1:{last}" for last in range(USUAL + 9)]}, Family.IPV6)
            yield transaction({}, six, BRIDGE, Family.IPV6)
            yield empty + transaction({}, six, BRIDGE, Family.IPV6)
        yield without_address_rules(BRIDGE, has_ipv6=bool(addresses_ipv6))
    for place in (PLACE, SIX, evolve(SIX, is_internal=True), evolve(PLACE, is_encrypted=True, port=65535)):
        for hosts in (
            (),
            ("198.18.0.1",),
            [f"198.18.{at // 256}.{at % 256}" for at in range(1000)],
            ("fd00::1", "fd00::2"),
        ):
            yield inet_rules(BRIDGE, guard_rules(place, hosts))
    for ports in ((4789,), range(4000, 4100)):
        yield inet_rules(wireguard.TABLE, wireguard.guard_rules(ports))
    for off in ((), ("forwarding",), ("localnet",), ("forwarding", "localnet")):
        yield machine_settings.machine_rules(off)


def test_every_module_with_rules_is_here() -> None:
    root = Path(swarm.__file__).parent
    assert {
        str(path.relative_to(root))
        for path in root.rglob("*.py")
        if re.search("type (filter|nat|route) hook", path.read_text())
    } == COVERED


@pytest.fixture
def space() -> Iterator[Space]:
    with new_space() as made:
        made.run("ip", "link", "add", BRIDGE, "type", "bridge")
        yield made


@pytest.mark.needs("netns", "iptables", "sysctl")
@pytest.mark.parametrize("tree", [None, *TREES], ids=lambda tree: tree.name if tree else "own")
def test_nft_takes_all_texts(space: Space, tree: Path | None) -> None:
    command = ("unshare", "--mount", "sh", "-c", ENTER, str(tree)) if tree else ("nft",)
    for text in texts():
        space.run(*command, "-f", "-", stdin=text)
    assert re.findall(r"table (\S+ \S+) ", space.run(*command, "list", "ruleset")) == [
        "inet swarm-7",
        "inet swarm-tunnel",
        "ip swarm-machine",
    ]
