"""Tests that nftables elements changed directly, without `nft`, match the ones that `nft` would create."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import pytest

from tests.lab.network import Space, new_space

pytestmark = pytest.mark.needs("netns", "iptables", "sysctl")

STORY = """
import json, subprocess, trio
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.addresses import build_vip_rules, build_vip_elements
from swarm.plan.published_ports.elements import NftFamily, build_port_elements, build_nft_transaction
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.rules import build_peer_elements, build_mesh_rules
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.elements import change_elements

def port(*nodes, protocol=PortProtocol.TCP):
    way = PortMapping(8080, 80, protocol)
    tasks = [Backend(f"t{at}", "s", node, f"10.64.{node}.{at + 2}", (way,)) for at, node in enumerate(nodes)]
    return build_port_elements(1, way.key, tasks)

def run(text):
    subprocess.run(["nft", "-f", "-"], input=text.encode(), check=True)

def maps(table, family=NftFamily.IPV4):
    listed = json.loads(subprocess.run(["nft", "-j", "list", "table", family, table], capture_output=True).stdout)
    found = [part.get("map") or part.get("set") for part in listed["nftables"] if {"map", "set"} & part.keys()]
    return {each["name"]: sorted(json.dumps(element) for element in each.get("elem", ())) for each in found}

async def judge(table, empty, steps, family=NftFamily.IPV4):
    run(empty)
    before, seen = {}, []
    for after in steps:
        await change_elements(before, after, table, family)
        seen.append(maps(table, family))
        before = after
    for after, found in zip(steps, seen):
        run(empty + build_nft_transaction({}, after, table, family))
        assert found == maps(table, family), (found, maps(table, family))
        assert any(found.values()) == bool(after)
"""


@pytest.fixture
def space() -> Iterator[Space]:
    with new_space() as made:
        yield made


def run_scenario(space: Space, story: str) -> None:
    """Run a scenario in the namespace."""
    space.run(sys.executable, "-", stdin=f"{STORY}\nasync def story():{story}\ntrio.run(story)\n")


def test_published_port_elements_match_nft(space: Space) -> None:
    run_scenario(
        space,
        """
    nodes = build_peer_elements(1, {1: "198.18.0.1", 2: "198.18.0.2", 3: "198.18.0.3"})
    both = {**port(2, 1), **port(3, protocol=PortProtocol.UDP)}
    many = port(*[2] * 40)  # needs a chain of its own
    await judge("swarm-mesh", build_mesh_rules(), [port(1), port(1, 2, 3), {**nodes, **both}, port(), many, port(1), {}])
""",
    )


def test_virtual_ip_elements_match_nft(space: Space) -> None:
    run_scenario(
        space,
        """
    steps = [{"10.64.0.9": ["10.64.1.2"]}, {"10.64.0.9": ["10.64.1.3", "10.64.2.2"], "10.64.0.7": []}, {}]
    empty = build_vip_rules("swarm-7", "10.64.0.0/24", ("swarm4-7",))
    await judge("swarm-7", empty, [build_vip_elements(step) for step in steps])
""",
    )


def test_virtual_ipv6_elements_match_nft(space: Space) -> None:
    run_scenario(
        space,
        """
    steps = [{"fd00::9": ["fd00::1:2"]}, {"fd00::9": ["fd00::1:3", "fd00::2:2"], "fd00::7": [], "10.64.0.9": []}, {}]
    empty = build_vip_rules("swarm-7", "10.64.0.0/24", ("swarm4-7",), "fd00::/112")
    await judge("swarm-7", empty, [build_vip_elements(step, NftFamily.IPV6) for step in steps], NftFamily.IPV6)
""",
    )


def test_falls_back_to_nft_if_kernel_rejects_netlink_changes(space: Space) -> None:
    run_scenario(
        space,
        """
    from swarm.ports.network import netlink
    def refuse(*arguments):
        raise OSError(22, "Invalid argument")
    netlink.change_rules = refuse
    await judge("swarm-mesh", build_mesh_rules(), [port(1), port(1, 2, 3), {}])
""",
    )


def test_inapplicable_change_fails_atomically(space: Space) -> None:
    run_scenario(
        space,
        """
    run(build_mesh_rules() + build_nft_transaction({}, port(1)))
    before = maps("swarm-mesh")
    try:
        await change_elements(port(2, 2), port(3))
    except LinkError as error:
        assert "swarm-mesh" in str(error)
        assert maps("swarm-mesh") == before
        return
    raise AssertionError("it was accepted")
""",
    )
