"""Tests tunnels and firewall rules on realistic hosts: with several addresses, masquerading, or a VPN.

Each host is a network namespace. The tests create the network's bridge as the engine would, with one container
attached.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import pytest

from swarm.executors.base import ExecutorError
from swarm.executors.docker.cluster_networks.config import build_guard_rules, check_routes, get_tunnel_names
from swarm.model.addresses.subnets import VXLAN_PORT, NodeNetwork, format_bridge_name
from swarm.ports.network.links import ANY_MAC, NetworkDevices
from tests.lab.network import Space, new_space

pytestmark = pytest.mark.needs("netns", "bridge", "busybox")

NUMBER = 1
PLACE = NodeNetwork("backend", NUMBER, "10.64.0.0/16", "10.64.1.0/24", "10.64.1.1")


class Box:
    """A host with one container."""

    def __init__(self, space: Space, inner: Space, node: int) -> None:
        self.space, self.inner, self.node = space, inner, node
        self.links = NetworkDevices(space.inside, space.open_socket)

    def ip(self, *arguments: str) -> str:
        return self.space.run("ip", *arguments)

    def nft(self, rules: str) -> None:
        self.space.run("nft", rules)

    async def join(self, hosts: set[str], source: str = "") -> None:
        """Create the bridge and container as the engine would, then add the rules and tunnel as `swarm` would."""
        bridge, tunnel = format_bridge_name(NUMBER), get_tunnel_names(NUMBER)[0]
        self.ip("link", "add", bridge, "type", "bridge")
        self.ip("addr", "add", f"10.64.{self.node}.1/16", "dev", bridge)
        self.ip("link", "set", bridge, "up")
        self.ip("link", "add", "port", "type", "veth", "peer", "name", "eth0", "netns", self.inner.name)
        self.ip("link", "set", "port", "master", bridge, "up")
        self.inner.configure(f"addr add 10.64.{self.node}.2/16 dev eth0", "link set eth0 up")
        await self.links.set_rules(bridge, build_guard_rules(PLACE, hosts))
        await self.links.add_tunnel(tunnel, NUMBER, VXLAN_PORT, 1400, min(hosts), source)
        await self.links.attach_to_bridge(tunnel, bridge)
        await self.links.add_flood_hosts(tunnel, hosts)

    def reaches(self, address: str) -> bool:
        """Return True if this host's container can ping the address."""
        ping = (*self.inner.inside, "busybox", "ping", "-c", "3", "-W", "2", address)
        return subprocess.run(ping, capture_output=True).returncode == 0


@pytest.fixture
def pair() -> Iterator[tuple[Box, Box]]:
    """Two hosts connected by a veth pair. The first has the addresses 198.18.0.5 and 198.18.0.50 on that link."""
    with new_space() as here, new_space() as there, new_space() as inside_here, new_space() as inside_there:
        here.configure(
            f"link add net up type veth peer name net netns {there.name}",
            "addr add 198.18.0.5/24 dev net",
            "addr add 198.18.0.50/24 dev net",
        )
        there.configure("link set net up")
        yield Box(here, inside_here, 1), Box(there, inside_there, 2)


async def test_node_advertising_secondary_address_reaches_peer_with_bridged_uplink(pair: tuple[Box, Box]) -> None:
    """A hypervisor host has its network card in a bridge, so it distinguishes nodes from containers by their address."""
    here, there = pair
    there.ip("link", "add", "uplink", "type", "bridge")
    there.ip("link", "set", "net", "master", "uplink")
    there.ip("link", "set", "uplink", "up")
    there.ip("addr", "add", "198.18.0.2/24", "dev", "uplink")
    await here.join({"198.18.0.2"}, "198.18.0.50")
    await there.join({"198.18.0.50"}, "198.18.0.2")
    devices = await here.links.list_devices()
    assert devices[get_tunnel_names(NUMBER)[0]].source == "198.18.0.50"
    assert here.reaches("10.64.2.2")


async def test_tunnel_source_changes_without_recreating_device(pair: tuple[Box, Box]) -> None:
    """The source changes when a node enables encryption, and the network must not drop packets then."""
    here, _ = pair
    await here.join({"198.18.0.2"}, "198.18.0.50")
    name = get_tunnel_names(NUMBER)[0]
    number = here.ip("-o", "link", "show", name).partition(":")[0]
    for source in ("", "198.18.0.5"):
        tunnel = (await here.links.list_devices())[name]
        assert await here.links.set_source(tunnel, NUMBER, source, is_ipv6=False)
        assert (await here.links.list_devices())[name].source == source
    assert here.ip("-o", "link", "show", name).partition(":")[0] == number


@pytest.mark.parametrize("is_upgraded", [False, True], ids=["new device", "device of an earlier release"])
async def test_replies_follow_a_peer_that_switches_to_another_path(pair: tuple[Box, Box], is_upgraded: bool) -> None:
    """A node switches between its own address and its WireGuard address, at another moment than its peers."""
    (here, there), name = pair, get_tunnel_names(NUMBER)[0]
    there.ip("addr", "add", "198.18.0.2/24", "dev", "net")
    here.space.configure(
        f"link add wg up type veth peer name wg netns {there.space.name}", "addr add 198.19.0.5/24 dev wg"
    )
    there.space.configure("link set wg up", "addr add 198.19.0.2/24 dev wg")
    misrouted = "iif net ip daddr 198.19.0.2 drop; iif wg ip daddr 198.18.0.2 drop"
    there.nft(f"table ip t {{ chain p {{ type filter hook prerouting priority 0; {misrouted}; }}; }}")
    await here.join({"198.18.0.2", "198.19.0.2"})
    await there.join({"198.18.0.5", "198.19.0.5"})
    there.ip("link", "set", name, "type", "vxlan", "id", str(NUMBER), "nolearning")  # Only the test chooses its path.
    if is_upgraded:
        here.ip("link", "set", name, "type", "vxlan", "id", str(NUMBER), "tos", "0")
        await here.links.disable_route_cache((await here.links.list_devices())[name])
    cpu = ("taskset", "--cpu-list", str(min(os.sched_getaffinity(0))))  # The kernel caches a route for each CPU.
    for own, peer in [("198.18.0.2", "198.18.0.5"), ("198.19.0.2", "198.19.0.5")] * 2:
        await there.links.set_hosts(name, {peer})
        there.inner.run(*cpu, "busybox", "ping", "-c", "1", "-w", "5", "10.64.1.2")
        assert own in {entry.host for entry in await here.links.list_fdb_entries(name) if entry.mac != ANY_MAC}


@pytest.mark.parametrize("how", ["masquerade", "masquerade random", "masquerade fully-random"])
async def test_masquerading_host_reaches_its_peers(pair: tuple[Box, Box], how: str) -> None:
    here, there = pair
    there.ip("addr", "add", "198.18.0.2/24", "dev", "net")
    here.nft(f"table ip n {{ chain p {{ type nat hook postrouting priority 100; oifname net {how}; }}; }}")
    await here.join({"198.18.0.2"})
    await there.join({"198.18.0.5"})
    assert here.reaches("10.64.2.2")


@pytest.mark.parametrize("table", ["main", "52"])
async def test_conflicting_vpn_route_is_detected_in_any_consulted_table(pair: tuple[Box, Box], table: str) -> None:
    here, _ = pair
    here.ip("route", "add", "10.64.5.0/24", "via", "198.18.0.2", "table", table)
    here.ip("route", "add", "10.64.6.0/24", "via", "198.18.0.2", "table", "77")  # No rule consults this table.
    if table != "main":
        check_routes(PLACE, await here.links.list_routes())
        here.ip("rule", "add", "pref", "5270", "lookup", table)
    with pytest.raises(ExecutorError, match=r"route on this host: 10.64.5.0/24 on net; .* a different `--subnet`"):
        check_routes(PLACE, await here.links.list_routes())
