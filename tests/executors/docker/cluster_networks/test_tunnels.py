"""Tunnels and rules between machines as they are found: with several addresses, masquerading, VPNs.

A machine is a network namespace; the bridge of a network is made here, as an engine would, with one container behind it.
"""

from __future__ import annotations

import secrets
import subprocess
from collections.abc import Iterator

import pytest

from swarm.executors.base import ExecutorError
from swarm.executors.docker.cluster_networks.config import check_routes, guard_rules, tunnel_names
from swarm.model.addresses.subnets import VXLAN_PORT, NetworkPlace, bridge_name
from swarm.ports.network.links import Devices
from tests.executors.docker.machines import run
from tests.ports.spaces import Space

pytestmark = pytest.mark.needs("netns", "bridge", "busybox")

NUMBER = 1
PLACE = NetworkPlace("backend", NUMBER, "10.64.0.0/16", "10.64.1.0/24", "10.64.1.1")


class Box:
    """A machine with one container."""

    def __init__(self, space: str, node: int) -> None:
        self.space, self.inner, self.node = space, f"{space}-c", node
        self.links = Devices(("ip", "netns", "exec", space), Space(space).open_socket)
        run("ip", "netns", "add", space)
        run("ip", "netns", "add", self.inner)
        self.ip("link", "set", "lo", "up")

    def ip(self, *arguments: str) -> str:
        return run("ip", "-n", self.space, *arguments)

    def nft(self, rules: str) -> None:
        run("ip", "netns", "exec", self.space, "nft", rules)

    async def join(self, hosts: set[str], source: str = "") -> None:
        """The engine's bridge and container, then what the product adds."""
        bridge, tunnel = bridge_name(NUMBER), tunnel_names(NUMBER)[0]
        self.ip("link", "add", bridge, "type", "bridge")
        self.ip("addr", "add", f"10.64.{self.node}.1/16", "dev", bridge)
        self.ip("link", "set", bridge, "up")
        self.ip("link", "add", "port", "type", "veth", "peer", "name", "eth0", "netns", self.inner)
        self.ip("link", "set", "port", "master", bridge, "up")
        run("ip", "-n", self.inner, "addr", "add", f"10.64.{self.node}.2/16", "dev", "eth0")
        run("ip", "-n", self.inner, "link", "set", "eth0", "up")
        await self.links.set_rules(bridge, guard_rules(PLACE, hosts))
        await self.links.add_tunnel(tunnel, NUMBER, VXLAN_PORT, 1400, min(hosts), source)
        await self.links.plug(tunnel, bridge)
        await self.links.flood(tunnel, hosts)

    def reaches(self, address: str) -> bool:
        """Whether its container reaches another one."""
        ping = ("ip", "netns", "exec", self.inner, "busybox", "ping", "-c", "3", "-W", "2", address)
        return subprocess.run(ping, capture_output=True).returncode == 0


@pytest.fixture
def pair() -> Iterator[tuple[Box, Box]]:
    """Two machines with a wire between them; the first has the addresses 198.18.0.5 and 198.18.0.50 there."""
    mark = f"swarm-test-{secrets.token_hex(4)}"
    made: list[Box] = []
    try:
        for node in (1, 2):
            made.append(Box(f"{mark}-{node}", node))
        here, there = made
        here.ip("link", "add", "net", "type", "veth", "peer", "name", "net", "netns", there.space)
        for address in ("198.18.0.5/24", "198.18.0.50/24"):
            here.ip("addr", "add", address, "dev", "net")
        for box in made:
            box.ip("link", "set", "net", "up")
        yield here, there
    finally:
        for box in made:
            for space in (box.space, box.inner):
                subprocess.run(["ip", "netns", "delete", space], capture_output=True)


async def test_a_node_that_advertises_its_second_address_is_heard_behind_a_bridge(pair: tuple[Box, Box]) -> None:
    """A host of virtual machines has its network card in a bridge, and tells nodes from containers by their address."""
    here, there = pair
    there.ip("link", "add", "uplink", "type", "bridge")
    there.ip("link", "set", "net", "master", "uplink")
    there.ip("link", "set", "uplink", "up")
    there.ip("addr", "add", "198.18.0.2/24", "dev", "uplink")
    await here.join({"198.18.0.2"}, "198.18.0.50")
    await there.join({"198.18.0.50"}, "198.18.0.2")
    devices = await here.links.devices()
    assert devices[tunnel_names(NUMBER)[0]].source == "198.18.0.50"
    assert here.reaches("10.64.2.2")


async def test_the_source_of_a_tunnel_changes_without_a_new_device(pair: tuple[Box, Box]) -> None:
    """As when a node begins to encrypt: its network must not lose a packet."""
    here, _ = pair
    await here.join({"198.18.0.2"}, "198.18.0.50")
    name = tunnel_names(NUMBER)[0]
    number = here.ip("-o", "link", "show", name).partition(":")[0]
    for source in ("", "198.18.0.5"):
        tunnel = (await here.links.devices())[name]
        assert await here.links.set_source(tunnel, NUMBER, source, is_six=False)
        assert (await here.links.devices())[name].source == source
    assert here.ip("-o", "link", "show", name).partition(":")[0] == number


@pytest.mark.parametrize("how", ["masquerade", "masquerade random", "masquerade fully-random"])
async def test_a_machine_that_masquerades_reaches_the_others(pair: tuple[Box, Box], how: str) -> None:
    here, there = pair
    there.ip("addr", "add", "198.18.0.2/24", "dev", "net")
    here.nft(f"table ip n {{ chain p {{ type nat hook postrouting priority 100; oifname net {how}; }}; }}")
    await here.join({"198.18.0.2"})
    await there.join({"198.18.0.5"})
    assert here.reaches("10.64.2.2")


@pytest.mark.parametrize("table", ["main", "52"])
async def test_a_vpns_way_to_a_networks_addresses_is_seen_in_any_table(pair: tuple[Box, Box], table: str) -> None:
    here, _ = pair
    here.ip("route", "add", "10.64.5.0/24", "via", "198.18.0.2", "table", table)
    here.ip("route", "add", "10.64.6.0/24", "via", "198.18.0.2", "table", "77")  # nobody looks there
    if table != "main":
        check_routes(PLACE, await here.links.routes())
        here.ip("rule", "add", "pref", "5270", "lookup", table)
    with pytest.raises(ExecutorError, match=r"already has a route to: 10.64.5.0/24 on net; create it"):
        check_routes(PLACE, await here.links.routes())
