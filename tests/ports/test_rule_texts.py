"""Tests that every ruleset that `swarm` can generate is accepted by the `nft` in the PATH.

`tests/lab/distributions/test_programs.py` repeats this with the `nft` of each Debian release.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from attrs import evolve

import swarm
from swarm.executors.docker.cluster_networks.config import build_guard_rules, get_tunnel_names
from swarm.model.addresses.published_ports import MESH_VXLAN_ID
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.states import PortProtocol
from swarm.plan.networks.engine_rules import STAND_IN_TABLE, TaskBridge, build_stand_in_rules
from swarm.plan.networks.overlay_filter import (
    NODES_SET,
    NONCE_BYTES,
    PROVEN_SET,
    Overlay,
    build_answer_rule,
    build_filter_rules,
    build_node_set,
    build_set_changes,
)
from swarm.plan.networks.standby_rules import STANDBY_TABLE, build_standby_rules
from swarm.plan.published_ports.addresses import build_vip_elements, build_vip_rules, build_vip_teardown
from swarm.plan.published_ports.elements import (
    PREBUILT_CHAIN_TASKS_MAX,
    NftFamily,
    NftMapContent,
    build_nft_transaction,
    build_port_elements,
)
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.marks import DOCKER_TABLE, build_ipv6_mark_rules, plan_docker_table_changes
from swarm.plan.published_ports.rules import (
    build_hidden_port_elements,
    build_mesh_rules,
    build_mesh_teardown,
    build_peer_elements,
)
from swarm.ports import wireguard
from swarm.ports.network.links import build_inet_table
from swarm.ports.network.rehearsal_firewall import build_rehearsal_rules
from swarm.ports.published_ports import machine_settings
from tests.lab.network import Space, new_space

COVERED = {
    "executors/docker/cluster_networks/config.py",
    "plan/networks/engine_rules.py",
    "plan/networks/overlay_filter.py",
    "plan/networks/standby_rules.py",
    "plan/published_ports/addresses.py",
    "plan/published_ports/marks.py",
    "plan/published_ports/rules.py",
    "ports/network/rehearsal_firewall.py",
    "ports/published_ports/machine_settings.py",
    "ports/wireguard.py",
}
PLACE = NodeNetwork("backend", 7, "10.64.0.0/16", "10.64.3.0/24", "10.64.3.1")
SIX = evolve(PLACE, subnet_ipv6="fd00:64::/64", range_ipv6="fd00:64::3:0/112", gateway_ipv6="fd00:64::3:1")
BRIDGE = "swarm-7"


def make_port_content(*nodes: int) -> NftMapContent:
    """Build the map content for a published port of each protocol, with one task on each of the given nodes."""
    found = dict(build_peer_elements(NodeNumber(1), {NodeNumber(at): f"198.18.0.{at}" for at in {1, *nodes}}))
    for protocol in PortProtocol:
        way = PortMapping(65535, 1, protocol)
        tasks = [
            Backend(str(at), ServiceId("s"), NodeNumber(node), f"10.64.{node}.2", (way,))
            for at, node in enumerate(nodes)
        ]
        found.update(build_port_elements(NodeNumber(1), way.key, tasks))
    found.update(build_port_elements(NodeNumber(1), (PortProtocol.TCP, 61000), (), is_hidden=True))
    found.update(build_hidden_port_elements(NodeNumber(1), [f"198.18.1.{at}" for at in nodes]))
    return found


def generate_filter_rulesets(overlay: Overlay, table: str) -> Iterator[str]:
    first, second = ("fd00::1", "fd00::2") if overlay.is_ipv6 else ("198.18.0.1", "198.18.0.2")
    rules = build_node_set(overlay, [first]) + build_filter_rules(overlay, [second])
    yield table + rules + build_answer_rule(overlay, bytes(NONCE_BYTES))
    yield build_set_changes(overlay, NODES_SET, [second], [first])
    yield build_answer_rule(overlay, b"\xff" * NONCE_BYTES)
    yield build_set_changes(overlay, PROVEN_SET, (), [first, second]) + build_answer_rule(overlay, b"")


def generate_rulesets() -> Iterator[str]:
    """Yield every kind of ruleset, in an order in which they can be loaded."""
    yield build_mesh_rules()
    yield build_mesh_rules(shortens_time_wait=False)
    many = [*range(1, 254), *range(1, 10)]
    for before, after in pairwise(
        [{}, make_port_content(), make_port_content(1, 2, 1), make_port_content(*many), make_port_content(2), {}]
    ):
        yield build_nft_transaction(before, after)
    yield build_mesh_rules() + build_nft_transaction({}, make_port_content(*range(1, PREBUILT_CHAIN_TASKS_MAX + 9)))
    for is_ipv6 in (False, True):
        yield from generate_filter_rulesets(Overlay(MESH_VXLAN_ID, 4789, is_ipv6, "10.127.1.1"), build_mesh_rules())
        guard = build_inet_table(BRIDGE, build_guard_rules(PLACE, (), is_ipv6=is_ipv6))
        yield from generate_filter_rulesets(Overlay(7, 4789, is_ipv6, PLACE.gateway), guard)
    for ports in ({"tcp . 80"}, {"udp . 53"}, ()):
        yield build_ipv6_mark_rules(ports, keeps_table=True)
    yield build_mesh_teardown()
    yield build_ipv6_mark_rules({"tcp . 80", "tcp . 65535", "udp . 53"})
    yield build_ipv6_mark_rules(())
    listed = "\tchain f { # handle 1\n\t\ttype filter hook forward priority filter; policy accept;\n"
    yield f"add table ip {DOCKER_TABLE}; add chain ip {DOCKER_TABLE} f\n" + plan_docker_table_changes(
        listed, is_wanted=True
    )
    yield f"delete table ip {DOCKER_TABLE}\n"
    for addresses_ipv6 in ("", "fd00:64::/112"):
        empty = build_vip_rules(BRIDGE, "10.64.0.0/24", get_tunnel_names(7), addresses_ipv6)
        yield empty
        tasks = [f"10.64.1.{last}" for last in range(2, PREBUILT_CHAIN_TASKS_MAX + 9)]
        steps = [{}, {"10.64.0.9": tasks[:1], "10.64.0.8": []}, {"10.64.0.9": tasks}, {}]
        for before, after in pairwise(map(build_vip_elements, steps)):
            yield build_nft_transaction(before, after, BRIDGE)
        yield empty + build_nft_transaction({}, build_vip_elements({"10.64.0.9": tasks}), BRIDGE)
        if addresses_ipv6:
            six = build_vip_elements(
                {"fd00:64::9": [f"fd00:64::1:{last}" for last in range(PREBUILT_CHAIN_TASKS_MAX + 9)]}, NftFamily.IPV6
            )
            yield build_nft_transaction({}, six, BRIDGE, NftFamily.IPV6)
            yield empty + build_nft_transaction({}, six, BRIDGE, NftFamily.IPV6)
        yield build_vip_teardown(BRIDGE, has_ipv6=bool(addresses_ipv6))
    for place in (PLACE, SIX, evolve(SIX, is_internal=True), evolve(PLACE, is_encrypted=True, port=65535)):
        for hosts in (
            (),
            ("198.18.0.1",),
            [f"198.18.{at // 256}.{at % 256}" for at in range(1000)],
            ("fd00::1", "fd00::2"),
        ):
            yield build_inet_table(BRIDGE, build_guard_rules(place, hosts))
    for ports in ((4789,), range(4000, 4100)):
        yield build_inet_table(wireguard.TUNNEL_NFT_TABLE, wireguard.build_tunnel_filter_rules(ports))
    for ports in ((), (4789,), range(4000, 4100)):
        yield build_inet_table("swarm-rehearsal", build_rehearsal_rules(ports))
    yield "delete table inet swarm-rehearsal\n"
    for bridges in ((), (TaskBridge(BRIDGE, "10.64.0.0/16"), TaskBridge("swarm-8", "10.65.0.0/16", is_internal=True))):
        yield build_inet_table(STAND_IN_TABLE, build_stand_in_rules(bridges))
    yield f"delete table inet {STAND_IN_TABLE}\n"
    yield build_inet_table(STANDBY_TABLE, build_standby_rules(["10.64.3.1", "10.65.3.1"], 600))
    yield f"delete table inet {STANDBY_TABLE}\n"
    for off in ((), ("forwarding",), ("localnet",), ("forwarding", "localnet")):
        yield machine_settings.build_settings_table(off)


def test_every_module_that_generates_rules_is_covered() -> None:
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
def test_nft_accepts_all_generated_rulesets(space: Space) -> None:
    for text in generate_rulesets():
        space.run("nft", "-f", "-", stdin=text)
    assert re.findall(r"table (\S+ \S+) ", space.run("nft", "list", "ruleset")) == [
        "inet swarm-7",
        "inet swarm-tunnel",
        "ip swarm-machine",
    ]
