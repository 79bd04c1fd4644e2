"""Tests that the host changes made for published ports are restored after external removal, and cleaned up at the end."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.plan.published_ports.addresses import build_vip_rules
from tests.lab.network import Space, new_space
from tests.ports.scenarios import run_scenario

pytestmark = pytest.mark.needs("netns", "iptables", "sysctl")


@pytest.fixture
def space() -> Iterator[Space]:
    with new_space() as made:
        made.run("ip", "addr", "add", "198.18.0.1/24", "dev", "lo")
        yield made


def test_every_external_removal_is_detected(space: Space) -> None:
    """Removes each piece of kernel state that the data plane has created, one at a time."""
    space.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    run_scenario(
        space,
        """
key = "tcp . 8000"
leads = {
    (NftMap.PORTS, key): "goto pick-1",
    (NftMap.HERE, key): "goto pick-1",
    (NftMap.TASKS, f"{key} . 0x420000"): "127.0.0.1 . 9000",
    (NftMap.GATEWAYS, "10.127.1.2"): "0x430002",
    (NftMap.CIRCLES, "198.18.0.2 . 10.127.2.1"): "",
}
REMOVALS = [
    "ip rule del pref 4200",
    "ip rule del pref 4202",
    "ip rule del pref 4500",
    "ip route flush table 4390914",
    "ip route del 10.127.2.0/24",
    "ip route del local 10.127.1.0/24 dev swarm-mesh",
    "ip addr del 10.127.1.1/32 dev swarm-mesh",
    "ip neigh del 10.127.2.254 dev swarm-mesh",
    "ip link set swarm-mesh down",
    "ip link delete swarm-mesh",
    "bridge fdb del 02:73:77:6d:00:02 dev swarm-mesh dst 198.18.0.2 self",
    "sysctl -qw net.ipv4.ip_forward=0",
    "sysctl -qw net.ipv4.conf.all.route_localnet=0",
    "nft delete table ip swarm-machine",
    "nft flush table ip swarm-machine",
    "nft delete table ip swarm-mesh",
    "nft flush set ip swarm-mesh circles",
    "nft flush set ip swarm-mesh nodes",
    "nft flush chain ip swarm-mesh overlay",
    *(f"nft flush map ip swarm-mesh {name}" for name in ("ports", "targets", "gateways")),
    *(f"nft flush chain ip swarm-mesh {name}" for name in ("arrived", "lead", "pick-7")),
]

async def is_all_there():
    plane._checks = CHECKS_PER_FULL_CHECK - 1  # the next check is a thorough one
    return await plane.is_intact()

await plane.update_elements({}, leads)
assert await is_all_there()
for command in REMOVALS:
    run(command)
    assert not await is_all_there(), command
    await plane.set_up(PLACE, leads)
assert await is_all_there()
await plane.update_elements(leads, {})
assert await is_all_there()
""",
    )


def test_peer_with_other_address_family_does_not_block_other_peers(space: Space) -> None:
    run_scenario(
        space,
        """
await plane.set_up(MeshTopology(1, {1: "198.18.0.1", 2: "198.18.0.2", 3: "fd00::3"}), {})
assert await is_intact(plane)
assert "198.18.0.2" in run("bridge fdb show dev swarm-mesh")
await plane.set_up(MeshTopology(1, {1: "fd00::1", 2: "198.18.0.2", 3: "fd00::3"}), {})
assert await is_intact(plane)
assert "fd00::3" in run("bridge fdb show dev swarm-mesh")
""",
    )


@pytest.mark.parametrize(
    "use",
    ["ip addr add 10.127.3.4/8 dev lan", "ip route add 10.127.9.0/24 dev lan", "ip addr add 10.127.0.9/16 dev lan"],
)
@pytest.mark.needs("wg")
def test_mesh_is_disabled_if_host_network_overlaps_its_addresses(space: Space, use: str) -> None:
    tunnels = "from swarm.ports.wireguard import WireGuard\nsaid = await WireGuard().describe_unavailability()\n"
    run_scenario(space, f"await plane.check_support()\nassert not plane.why_not\n{tunnels}assert '10.127' not in said")
    space.run("ip", "link", "add", "lan", "type", "bridge")
    space.run("ip", "link", "set", "lan", "up")
    space.run("ip", "route", "add", "10.0.0.0/8", "dev", "lan")
    space.run("ip", "route", "add", "unreachable", "10.127.0.0/24", "metric", "4294967295")
    harmless = "a wider route, and one that the tunnels have left"
    run_scenario(
        space,
        f"await plane.check_support()\nassert not plane.why_not, '{harmless}'\n"
        f"{tunnels}assert '10.127' not in said, '{harmless}'",
    )
    space.run(*use.split())
    run_scenario(
        space, f"await plane.check_support()\nassert '10.127' in plane.why_not\n{tunnels}assert '10.127' in said"
    )


def test_teardown_restores_original_host_state(space: Space) -> None:
    space.run("iptables", "-P", "INPUT", "DROP")
    space.run("ip", "rule", "add", "pref", "4300", "fwmark", "7", "lookup", "9")
    before = space.run("sh", "-c", "ip rule; ip route; sysctl net.ipv4.ip_forward; iptables -S")
    run_scenario(space, "")  # This daemon exits without tearing down.
    assert "4202" in space.run("ip", "rule")
    run_scenario(space, "plane = SystemDataPlane()\nawait plane.tear_down()")
    assert space.run("sh", "-c", "ip rule; ip route; sysctl net.ipv4.ip_forward; iptables -S") == before
    assert "swarm" not in space.run("nft", "list", "tables")


def test_forwarding_stays_enabled_if_engine_was_started_later(space: Space) -> None:
    space.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    run_scenario(space, "run('ip link add docker0 type bridge')\nawait plane.tear_down()")
    assert space.run("sysctl", "-n", "net.ipv4.ip_forward", "net.ipv4.conf.all.route_localnet").split() == ["1", "0"]
    rules = space.run("nft", "list", "ruleset")
    assert "chain forwarding" in rules, "it is still no router for others"
    assert "chain localnet" not in rules
    space.run("ip", "link", "delete", "docker0")
    run_scenario(space, "await plane.tear_down()")
    assert space.run("sysctl", "-n", "net.ipv4.ip_forward").strip() == "0"


@pytest.mark.parametrize("is_down", [True, False])
def test_host_does_not_become_router_after_firewall_flush(space: Space, is_down: bool) -> None:
    space.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    flushed = "run('nft flush ruleset')"
    if is_down:
        run_scenario(space, "")
        run_scenario(space, "", before=flushed)
    else:
        run_scenario(space, f"{flushed}\nassert not await is_intact(plane)\nawait plane.set_up(PLACE, {{}})")
    assert "ct state new ct status" in space.run("nft", "list", "table", "ip", "swarm-machine")
    run_scenario(space, "await plane.tear_down()")
    assert space.run("sysctl", "-n", "net.ipv4.ip_forward", "net.ipv4.conf.all.route_localnet").split() == ["0", "0"]
    assert "swarm" not in space.run("nft", "list", "tables")


def test_udp_flow_is_rerouted_if_task_was_replaced_while_daemon_was_down(space: Space) -> None:
    """The sender keeps its source port, so the kernel would keep sending its datagrams to the old task."""
    for target in (9001, 9002):
        run_scenario(
            space,
            f"""
import socket
key = "udp . 8000"
leads = {{(NftMap.PORTS, key): "goto pick-1", (NftMap.TASKS, f"{{key}} . 0x420000"): "127.0.0.1 . {target}"}}
await plane.set_up(PLACE, leads)
task, sender = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(2)]
task.bind(("127.0.0.1", {target}))
task.settimeout(5)
sender.bind(("127.0.0.1", 40000))
sender.sendto(b"x", ("127.0.0.1", 8000))
assert task.recv(9) == b"x"
""",
        )


def test_udp_flows_that_predate_published_port_are_rerouted(space: Space) -> None:
    """The flows start before the port has a backend, and before the host has the destination address."""
    space.run("ip", "link", "add", "lan", "type", "bridge")
    space.run("ip", "link", "set", "lan", "up")
    space.run("ip", "addr", "add", "198.19.0.1/24", "dev", "lan")
    run_scenario(
        space,
        """
import socket
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.stale_flows import find_stale_flow_targets
key, places = "udp . 8000", ("198.18.0.1", "127.0.0.1", "198.19.0.1", "198.19.0.5")
leads = {(NftMap.PORTS, key): "goto pick-1", (NftMap.TASKS, f"{key} . 0x420000"): "198.18.0.1 . 9000"}
task, *senders = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in (0, *places)]
task.bind(("198.18.0.1", 9000))
task.settimeout(1)
senders[3].bind(("198.19.0.1", 0))

def arrived():
    found = set()
    for sender, place in zip(senders, places):
        sender.sendto(place.encode(), (place, 8000))
        try:
            found.add(task.recv(99).decode())
        except TimeoutError:
            pass
    return found

assert arrived() == set()
plane.reserve({(PortProtocol.UDP, 8000)})
await plane.update_elements({}, leads)
assert await is_intact(plane)
assert arrived() == set(), "the kernel remembers where the first datagram went"
await plane.delete_flows(find_stale_flow_targets(1, {}, leads, frozenset()))
assert arrived() == {*places[:3]}
run("ip addr add 198.19.0.5/32 dev lan")
assert arrived() == {*places[:3]}
assert await is_intact(plane)
assert arrived() == {*places}
""",
    )


def test_ports_are_served_when_iptables_is_broken(space: Space, tmp_path: Path) -> None:
    broken = tmp_path / "iptables-save"
    broken.write_text("#!/bin/sh\necho 'you must be root' >&2\nexit 3\n")
    broken.chmod(0o755)
    run_scenario(
        space, "assert await is_intact(plane)\nawait plane.tear_down()", f"PATH={tmp_path}:{os.environ['PATH']}"
    )


def test_virtual_ip_never_routes_to_another_services_published_port(space: Space) -> None:
    space.run("ip", "link", "add", "swarm-7", "type", "bridge")
    space.run("ip", "link", "set", "swarm-7", "up")
    space.run("ip", "addr", "add", "10.64.1.1/16", "dev", "swarm-7")
    space.run("ip", "route", "add", "local", "10.64.0.0/24", "dev", "swarm-7")
    space.run("ip", "addr", "add", "10.70.0.5/32", "dev", "lo")
    space.run("nft", "-f", "-", stdin=build_vip_rules("swarm-7", "10.64.0.0/24", ("swarm4-7",)))
    run_scenario(
        space,
        """
import socket
server = socket.create_server(("127.0.0.1", 8000))
key = "tcp . 80"
leads = {(NftMap.PORTS, key): "goto pick-1", (NftMap.TASKS, f"{key} . 0x420000"): "127.0.0.1 . 8000"}
await plane.update_elements({}, leads)
for address in ("198.18.0.1", "10.70.0.5", "127.0.0.1"):
    socket.create_connection((address, 80), timeout=5).close()
try:
    socket.create_connection(("10.64.0.5", 80), timeout=5)
except ConnectionRefusedError:
    return
raise AssertionError("it leads to the published port")
""",
    )


def test_broken_json_from_ip_command_does_not_crash_node(space: Space, tmp_path: Path) -> None:
    """Ubuntu's `ip` prints broken JSON in its detailed output as soon as a tunnel exists."""
    own = tmp_path / "ip"
    broken = """s/"id":\\([0-9]*\\)/"id":\\1fan-map /"""
    own.write_text(f"#!/bin/sh\nPATH=/usr/sbin:/sbin:/usr/bin:/bin\nip \"$@\" | sed '{broken}'\n")
    own.chmod(0o755)
    story = "assert await is_intact(plane)\nawait plane.set_up(PLACE, {})\nassert await is_intact(plane)"
    run_scenario(space, story, f"PATH={tmp_path}:{os.environ['PATH']}")


REFUSING = {
    "nft": "echo 'stdin:4:9-12: Error: syntax error, unexpected left' >&2; echo '  chain left {' >&2; exit 1",
    "ip": "echo 'Error: Unknown device type.' >&2; exit 2",
}


@pytest.mark.parametrize(("tool", "why"), [("nft", "unexpected left in `chain left {`"), ("ip", "modprobe vxlan")])
def test_falls_back_to_relay_until_host_accepts_rules_and_device(
    space: Space, tmp_path: Path, tool: str, why: str
) -> None:
    """An operator who fixes the host should not have to restart the daemon."""
    own = tmp_path / tool
    run_scenario(
        space,
        f"""
from pathlib import Path
from swarm.ports.published_ports import mesh_links
from swarm.ports.published_ports.machine_plane import HostDataPlane
await plane.tear_down()
own = Path({str(own)!r})
own.write_text({f"#!/bin/sh{chr(10)}{REFUSING[tool]}{chr(10)}"!r})
own.chmod(0o755)
plane = HostDataPlane()
await plane.check_support()
assert {why!r} in plane.why_not, plane.why_not
await plane.set_up(PLACE, {{}})
assert not mesh_links.has_mesh_device() and await plane.is_intact()
own.unlink()
await plane.check_support()
assert not plane.why_not and not await plane.is_intact()
await plane.set_up(PLACE, {{}})
assert mesh_links.has_mesh_device() and await plane.is_intact()
await plane.tear_down()
assert not mesh_links.has_mesh_device() and not run("ip link show type vxlan")
""",
        f"PATH={tmp_path}:{os.environ['PATH']}",
    )
