"""Tests that the routing mesh survives what other programs do to the host's routing rules and kernel settings."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
import trio

from swarm.ports.wireguard import WireGuard
from tests.lab.network import Space, new_space
from tests.ports.scenarios import run_scenario

pytestmark = pytest.mark.needs("netns", "iptables", "sysctl")

RELEASED_RULES = (
    "pref 4500 nop",
    "pref 4200 fwmark 0/0xff0000 goto 4500",
    "pref 4202 fwmark 0x430002 lookup 4390914",
    "pref 4203 fwmark 0x430003 lookup 4390915",
)
"""The routing rules of the last release for the peers 2 and 3."""
WAIT_FOR_SETTINGS = """
from pathlib import Path

async def expect(**settings):
    paths = {Path("/proc/sys/net/ipv4", name.replace(".", "/")): value for name, value in settings.items()}
    with trio.fail_after(30):
        while any(path.read_text().strip() != value for path, value in paths.items()):
            await trio.sleep(0.02)
"""


@pytest.fixture
def space() -> Iterator[Space]:
    with new_space() as made:
        made.run("ip", "addr", "add", "198.18.0.1/24", "dev", "lo")
        yield made


def list_mesh_rules(space: Space) -> list[dict[str, Any]]:
    rules = json.loads(space.run("ip", "-json", "-details", "rule"))
    return [rule for rule in rules if 4200 <= rule["priority"] <= 4500]


@pytest.mark.parametrize("former", [(), RELEASED_RULES, (*RELEASED_RULES, f"{RELEASED_RULES[2]} protocol kernel")])
def test_routing_rules_claim_the_protocol_that_networkd_leaves_alone(space: Space, former: tuple[str, ...]) -> None:
    for rule in former:
        space.run("ip", "rule", "add", *rule.split())
    run_scenario(space, "await plane.update_topology(PLACE)\nassert await is_intact(plane)")
    rules = list_mesh_rules(space)
    assert [(rule["priority"], rule["protocol"]) for rule in rules] == [(at, "kernel") for at in (4200, 4202, 4500)]
    assert "unresolved" not in space.run("ip", "rule")


def test_released_rules_are_replaced_without_a_gap(space: Space) -> None:
    run_scenario(
        space,
        f"""
from swarm.ports.published_ports import mesh_links
for line in [*mesh_links._plan_rule_changes(await mesh_links._list_rules(), ()), *("rule add " + it for it in {RELEASED_RULES})]:
    run("ip " + line)
steps = mesh_links._plan_rule_changes(await mesh_links._list_rules(), [4500, 4200, 4202])
assert steps
for step in steps:
    run("ip " + step)
    assert "via 10.127.2.254" in run("ip route get 198.19.0.9 mark 0x430002"), step
    assert "unresolved" not in run("ip rule"), step
""",
    )


def test_other_programs_rules_with_the_same_priorities_are_kept(space: Space) -> None:
    for priority in ("4200", "4202", "4500"):
        space.run("ip", "rule", "add", "pref", priority, "fwmark", "7", "lookup", "9")
    before = list_mesh_rules(space)
    run_scenario(space, "assert await is_intact(plane)\nawait plane.tear_down()")
    assert list_mesh_rules(space) == before


def test_unreachable_routes_of_tunnels_claim_the_same_protocol(space: Space) -> None:
    def list_protocols() -> list[str]:
        routes = json.loads(space.run("ip", "-json", "route", "show", "table", "all", "type", "unreachable"))
        return [route["protocol"] for route in routes]

    space.run("ip", "route", "add", "unreachable", "10.127.0.0/24", "metric", "4294967295", "proto", "142")
    tunnels = WireGuard(space.inside, space.open_socket)
    trio.run(tunnels.set_routes, ())
    assert list_protocols() == ["kernel"] * 3
    trio.run(tunnels.tear_down)
    assert list_protocols() == []


def test_settings_are_restored_as_soon_as_they_change(space: Space) -> None:
    """No periodic check runs here, so only the kernel's announcements can cause the repairs."""
    run_scenario(
        space,
        WAIT_FOR_SETTINGS
        + """
run("sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.all.src_valid_mark=1 net.ipv4.conf.default.rp_filter=1")
async with trio.open_nursery() as nursery:
    nursery.start_soon(plane.wait_for_removal)
    run("ip link add lan type bridge")
    for device in ("swarm-mesh", "swarm-wg1", "swarm-7", "swarm-s0a1b2c3d", "docker0"):
        if device != "swarm-mesh":
            run(f"ip link add {device} type bridge")
        await expect(**{f"conf.{device}.rp_filter": "2"})
        run(f"sysctl -qw net.ipv4.conf.{device}.rp_filter=1")  # as udev does
        await expect(**{f"conf.{device}.rp_filter": "2"})
    for name in ("ip_forward", "conf.swarm-7.forwarding"):
        run(f"sysctl -qw net.ipv4.{name}=0")
        await expect(**{name: "1", "conf.lan.rp_filter": "1", "conf.all.rp_filter": "1"})
    nursery.cancel_scope.cancel()
""",
    )


def test_forwarding_for_networks_is_restored_without_making_the_host_a_router(space: Space) -> None:
    run_scenario(
        space,
        """
from swarm.ports.published_ports.settings_keeper import restore_settings
await plane.tear_down()
run("sysctl -qw net.ipv4.ip_forward=0 net.ipv4.conf.all.rp_filter=1")
await restore_settings()
assert run("sysctl -n net.ipv4.ip_forward") == "0\\n"
run("ip link add swarm-7 type bridge")
run("sysctl -qw net.ipv4.conf.swarm-7.rp_filter=1")
await restore_settings()
""",
    )
    names = ("ip_forward", "conf.all.route_localnet", "conf.swarm-7.rp_filter")
    assert space.run("sysctl", "-n", *(f"net.ipv4.{name}" for name in names)).split() == ["1", "0", "1"]
    assert "drop" in space.run("nft", "list", "table", "ip", "swarm-machine")


def test_ipv6_filter_and_ipv6_marks_share_a_table(space: Space) -> None:
    run_scenario(
        space,
        """
from swarm.ports.published_ports import mesh_firewalls
mesh_firewalls.has_ipv6 = lambda: True
six, port = MeshTopology(1, {1: "fd00::1", 2: "fd00::2"}), {(NftMap.PORTS, "tcp . 80"): "goto pick-1"}

def list_chains():
    return {name for name in ("arrived", "overlay") if f"chain {name} " in run("nft list ruleset ip6")}

for _ in range(2):
    await plane.set_up(six, port)
    assert list_chains() == {"arrived", "overlay"} and await is_intact(plane)
    await plane.update_elements(port, {})
    assert list_chains() == {"overlay"} and await is_intact(plane)
    run("nft delete table ip6 swarm-mesh")
    assert not await is_intact(plane)
await plane.set_up(six, {})
await plane.tear_down()
assert "swarm" not in run("nft list tables")
""",
    )
