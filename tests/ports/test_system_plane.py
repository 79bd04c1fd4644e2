"""What published ports change on a machine is completed when others remove it, and gone in the end."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.plan.published_ports.addresses import address_rules
from tests.ports.scenarios import tell
from tests.ports.spaces import Space, new_space

pytestmark = pytest.mark.needs("netns", "iptables", "sysctl")


@pytest.fixture
def space() -> Iterator[Space]:
    with new_space() as made:
        made.run("ip", "addr", "add", "198.18.0.1/24", "dev", "lo")
        yield made


def test_whatever_others_remove_is_missed(space: Space) -> None:
    """Each thing that the plane has put into the kernel, one at a time."""
    space.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    tell(
        space,
        """
key = "tcp . 8000"
leads = {
    (Map.PORTS, key): "goto pick-1",
    (Map.HERE, key): "goto pick-1",
    (Map.TASKS, f"{key} . 0x420000"): "127.0.0.1 . 9000",
    (Map.GATEWAYS, "10.127.1.2"): "0x430002",
    (Map.CIRCLES, "198.18.0.2 . 10.127.2.1"): "",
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
    *(f"nft flush map ip swarm-mesh {name}" for name in ("ports", "targets", "gateways")),
    *(f"nft flush chain ip swarm-mesh {name}" for name in ("arrived", "lead", "pick-7")),
]

async def is_all_there():
    plane._checks = THOROUGH_EVERY - 1  # the next check is a thorough one
    return await plane.is_whole()

await plane.change({}, leads)
assert await is_all_there()
for command in REMOVALS:
    run(command)
    assert not await is_all_there(), command
    await plane.begin(PLACE, leads)
assert await is_all_there()
await plane.change(leads, {})
assert await is_all_there()
""",
    )


def test_a_node_with_another_kind_of_address_keeps_none_of_the_others_out(space: Space) -> None:
    tell(
        space,
        """
await plane.begin(MeshPlace(1, {1: "198.18.0.1", 2: "198.18.0.2", 3: "fd00::3"}), {})
assert await is_whole(plane)
assert "198.18.0.2" in run("bridge fdb show dev swarm-mesh")
await plane.begin(MeshPlace(1, {1: "fd00::1", 2: "198.18.0.2", 3: "fd00::3"}), {})
assert await is_whole(plane)
assert "fd00::3" in run("bridge fdb show dev swarm-mesh")
""",
    )


@pytest.mark.parametrize(
    "use",
    ["ip addr add 10.127.3.4/8 dev lan", "ip route add 10.127.9.0/24 dev lan", "ip addr add 10.127.0.9/16 dev lan"],
)
@pytest.mark.needs("wg")
def test_a_machine_whose_own_network_has_the_mesh_addresses_is_left_alone(space: Space, use: str) -> None:
    tunnels = "from swarm.ports.wireguard import WireGuard\nsaid = await WireGuard().why_not()\n"
    tell(space, f"await plane.try_out()\nassert not plane.why_not\n{tunnels}assert '10.127' not in said")
    space.run("ip", "link", "add", "lan", "type", "bridge")
    space.run("ip", "link", "set", "lan", "up")
    space.run("ip", "route", "add", "10.0.0.0/8", "dev", "lan")
    space.run("ip", "route", "add", "unreachable", "10.127.0.0/24", "metric", "4294967295")
    harmless = "a wider route, and one that the tunnels have left"
    tell(
        space,
        f"await plane.try_out()\nassert not plane.why_not, '{harmless}'\n{tunnels}assert '10.127' not in said, '{harmless}'",
    )
    space.run(*use.split())
    tell(space, f"await plane.try_out()\nassert '10.127' in plane.why_not\n{tunnels}assert '10.127' in said")


def test_nothing_is_left_in_the_end(space: Space) -> None:
    space.run("iptables", "-P", "INPUT", "DROP")
    space.run("ip", "rule", "add", "pref", "4300", "fwmark", "7", "lookup", "9")
    before = space.run("sh", "-c", "ip rule; ip route; sysctl net.ipv4.ip_forward; iptables -S")
    tell(space, "")  # this daemon ends
    assert "4202" in space.run("ip", "rule")
    tell(space, "plane = SystemDataPlane()\nawait plane.end()")
    assert space.run("sh", "-c", "ip rule; ip route; sysctl net.ipv4.ip_forward; iptables -S") == before
    assert "swarm" not in space.run("nft", "list", "tables")


def test_forwarding_stays_on_for_the_containers_of_an_engine_that_came_later(space: Space) -> None:
    space.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    tell(space, "run('ip link add docker0 type bridge')\nawait plane.end()")
    assert space.run("sysctl", "-n", "net.ipv4.ip_forward", "net.ipv4.conf.all.route_localnet").split() == ["1", "0"]
    rules = space.run("nft", "list", "ruleset")
    assert "chain forwarding" in rules, "it is still no router for others"
    assert "chain localnet" not in rules
    space.run("ip", "link", "delete", "docker0")
    tell(space, "await plane.end()")
    assert space.run("sysctl", "-n", "net.ipv4.ip_forward").strip() == "0"


@pytest.mark.parametrize("is_down", [True, False])
def test_a_machine_becomes_no_router_when_its_firewall_is_flushed(space: Space, is_down: bool) -> None:
    space.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    flushed = "run('nft flush ruleset')"
    if is_down:
        tell(space, "")
        tell(space, "", before=flushed)
    else:
        tell(space, f"{flushed}\nassert not await is_whole(plane)\nawait plane.begin(PLACE, {{}})")
    assert "ct state new ct status" in space.run("nft", "list", "table", "ip", "swarm-machine")
    tell(space, "await plane.end()")
    assert space.run("sysctl", "-n", "net.ipv4.ip_forward", "net.ipv4.conf.all.route_localnet").split() == ["0", "0"]
    assert "swarm" not in space.run("nft", "list", "tables")


def test_datagrams_find_the_next_task_if_theirs_went_while_the_daemon_was_down(space: Space) -> None:
    """The sender keeps its port, so the kernel would send them to the old place."""
    for target in (9001, 9002):
        tell(
            space,
            f"""
import socket
key = "udp . 8000"
leads = {{(Map.PORTS, key): "goto pick-1", (Map.TASKS, f"{{key}} . 0x420000"): "127.0.0.1 . {target}"}}
await plane.begin(PLACE, leads)
task, sender = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(2)]
task.bind(("127.0.0.1", {target}))
task.settimeout(5)
sender.bind(("127.0.0.1", 40000))
sender.sendto(b"x", ("127.0.0.1", 8000))
assert task.recv(9) == b"x"
""",
        )


def test_datagrams_of_a_sender_who_was_there_first_arrive(space: Space) -> None:
    """Before the port led anywhere, and before the machine had the address."""
    space.run("ip", "link", "add", "lan", "type", "bridge")
    space.run("ip", "link", "set", "lan", "up")
    space.run("ip", "addr", "add", "198.19.0.1/24", "dev", "lan")
    tell(
        space,
        """
import socket
from swarm.model.states import Protocol
from swarm.plan.published_ports.stale_flows import forgotten_targets
key, places = "udp . 8000", ("198.18.0.1", "127.0.0.1", "198.19.0.1", "198.19.0.5")
leads = {(Map.PORTS, key): "goto pick-1", (Map.TASKS, f"{key} . 0x420000"): "198.18.0.1 . 9000"}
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
plane.reserve({(Protocol.UDP, 8000)})
await plane.change({}, leads)
assert await is_whole(plane)
assert arrived() == set(), "the kernel remembers where the first datagram went"
await plane.forget(forgotten_targets(1, {}, leads, frozenset()))
assert arrived() == {*places[:3]}
run("ip addr add 198.19.0.5/32 dev lan")
assert arrived() == {*places[:3]}
assert await is_whole(plane)
assert arrived() == {*places}
""",
    )


def test_ports_are_served_where_iptables_does_not_work(space: Space, tmp_path: Path) -> None:
    broken = tmp_path / "iptables-save"
    broken.write_text("#!/bin/sh\necho 'you must be root' >&2\nexit 3\n")
    broken.chmod(0o755)
    tell(space, "assert await is_whole(plane)\nawait plane.end()", f"PATH={tmp_path}:{os.environ['PATH']}")


def test_a_virtual_address_never_leads_to_another_services_port(space: Space) -> None:
    space.run("ip", "link", "add", "swarm-7", "type", "bridge")
    space.run("ip", "link", "set", "swarm-7", "up")
    space.run("ip", "addr", "add", "10.64.1.1/16", "dev", "swarm-7")
    space.run("ip", "route", "add", "local", "10.64.0.0/24", "dev", "swarm-7")
    space.run("ip", "addr", "add", "10.70.0.5/32", "dev", "lo")
    space.run("nft", "-f", "-", stdin=address_rules("swarm-7", "10.64.0.0/24", ("swarm4-7",)))
    tell(
        space,
        """
import socket
server = socket.create_server(("127.0.0.1", 8000))
key = "tcp . 80"
leads = {(Map.PORTS, key): "goto pick-1", (Map.TASKS, f"{key} . 0x420000"): "127.0.0.1 . 8000"}
await plane.change({}, leads)
for address in ("198.18.0.1", "10.70.0.5", "127.0.0.1"):
    socket.create_connection((address, 80), timeout=5).close()
try:
    socket.create_connection(("10.64.0.5", 80), timeout=5)
except ConnectionRefusedError:
    return
raise AssertionError("it leads to the published port")
""",
    )


def test_a_distributions_own_ip_that_prints_broken_json_ends_no_node(space: Space, tmp_path: Path) -> None:
    """As Ubuntu's does as soon as there is a tunnel, in the details alone."""
    own = tmp_path / "ip"
    broken = """s/"id":\\([0-9]*\\)/"id":\\1fan-map /"""
    own.write_text(f"#!/bin/sh\nPATH=/usr/sbin:/sbin:/usr/bin:/bin\nip \"$@\" | sed '{broken}'\n")
    own.chmod(0o755)
    story = "assert await is_whole(plane)\nawait plane.begin(PLACE, {})\nassert await is_whole(plane)"
    tell(space, story, f"PATH={tmp_path}:{os.environ['PATH']}")


REFUSING = {
    "nft": "echo 'stdin:4:9-12: Error: syntax error, unexpected left' >&2; echo '  chain left {' >&2; exit 1",
    "ip": "echo 'Error: Unknown device type.' >&2; exit 2",
}


@pytest.mark.parametrize(("tool", "why"), [("nft", "unexpected left in `chain left {`"), ("ip", "modprobe vxlan")])
def test_a_machine_that_refuses_the_rules_or_the_device_answers_by_a_relay_until_it_takes_them(
    space: Space, tmp_path: Path, tool: str, why: str
) -> None:
    """So that somebody who mends it need not start the daemon again."""
    own = tmp_path / tool
    tell(
        space,
        f"""
from pathlib import Path
from swarm.ports.published_ports import mesh_links
from swarm.ports.published_ports.machine_plane import MachinePlane
await plane.end()
own = Path({str(own)!r})
own.write_text({f"#!/bin/sh{chr(10)}{REFUSING[tool]}{chr(10)}"!r})
own.chmod(0o755)
plane = MachinePlane()
await plane.try_out()
assert {why!r} in plane.why_not, plane.why_not
await plane.begin(PLACE, {{}})
assert not mesh_links.has_device() and await plane.is_whole()
own.unlink()
await plane.try_out()
assert not plane.why_not and not await plane.is_whole()
await plane.begin(PLACE, {{}})
assert mesh_links.has_device() and await plane.is_whole()
await plane.end()
assert not mesh_links.has_device() and not run("ip link show type vxlan")
""",
        f"PATH={tmp_path}:{os.environ['PATH']}",
    )
