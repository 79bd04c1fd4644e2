"""Tests the filter for VXLAN packets with real devices: two nodes and a stranger, each in a network namespace."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack

import pytest
import trio
from attrs import evolve, frozen

from swarm.executors.docker.cluster_networks.config import build_guard_rules
from swarm.model.addresses.published_ports import MESH_DEVICE_NAME, MESH_VXLAN_ID, get_mesh_mac
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import NodeNumber
from swarm.plan.networks.overlay_filter import PROVEN_SET, Overlay, ProbeTarget, build_probe
from swarm.ports.network import overlay_filters
from swarm.ports.network.links import NetworkDevices, build_inet_table
from swarm.ports.network.overlay_filters import OverlayFilters, inspect_overlay_filters
from tests.lab.network import Space, new_space
from tests.ports.mesh_hosts import run_ip

pytestmark = pytest.mark.needs("netns", "bridge")

NETWORK = NodeNetwork("backend", 7, "10.64.0.0/16", "10.64.1.0/24", "10.64.1.1")
STRANGER = 3
PORT = 4789


@frozen
class Host:
    """A machine with the VXLAN device of node `number`. It is reached at `address`, and also has `other_address`."""

    space: Space
    number: int
    overlay: Overlay
    filters: OverlayFilters

    @property
    def address(self) -> str:
        return f"fd00::{self.number}" if self.overlay.is_ipv6 else f"198.18.0.{self.number}"

    @property
    def other_address(self) -> str:
        return f"{self.address}0"

    @property
    def device(self) -> str:
        return MESH_DEVICE_NAME if self.overlay.is_mesh else "swarm4-7"

    def as_target(self) -> ProbeTarget:
        return ProbeTarget(self.address, self.overlay.address, get_mesh_mac(NodeNumber(self.number)))

    def create_device(self, peers: list[Host], source: str) -> None:
        """Create the device, which sends from `source`. The mesh's device does not learn; a network's device does."""
        kind = f"type vxlan id {self.overlay.vni} dstport {PORT} local {source}"
        if self.overlay.is_mesh:
            lines = [f"link add {self.device} up address {self.as_target().mac} {kind} nolearning"]
            lines += [f"addr add {self.overlay.address}/16 dev {self.device}"]
            lines += [f"neigh add {it.overlay.address} lladdr {it.as_target().mac} dev {self.device}" for it in peers]
        else:
            lines = ["link add swarm-7 up type bridge", f"link add {self.device} up master swarm-7 {kind}"]
            lines += [f"addr add {self.overlay.address}/16 dev swarm-7"]
        run_ip(self.space, *lines)
        for peer in peers:
            mac = peer.as_target().mac if self.overlay.is_mesh else "00:00:00:00:00:00"
            self.space.run("bridge", "fdb", "append", mac, "dev", self.device, "dst", peer.address, "self")

    async def admit(self, *peers: Host) -> None:
        table = " ".join(self.overlay.table)
        commands = f"add table {table}\ndelete table {table}\n"
        if not self.overlay.is_mesh:
            commands = build_inet_table("swarm-7", build_guard_rules(NETWORK, (), is_ipv6=self.overlay.is_ipv6))
        await self.filters.apply(self.overlay, commands, [it.address for it in peers], [it.as_target() for it in peers])

    async def reaches(self, other: Host, size: int = 1, timeout_s: float = 0.3) -> bool:
        """Return True if a datagram inside the overlay arrives at the other host. No answer is needed."""
        if not self.overlay.is_mesh:
            neighbor = (other.overlay.address, "lladdr", "ff:ff:ff:ff:ff:ff", "dev", "swarm-7")
            self.space.run("ip", "neigh", "replace", *neighbor)
        return await is_delivered(self.space, other.space, other.overlay.address, size, timeout_s)

    async def list_proven(self) -> frozenset[str] | None:
        links = NetworkDevices(self.space.inside, self.space.open_socket)
        return await links.list_set_addresses(*self.overlay.table, PROVEN_SET)


async def is_delivered(source: Space, target: Space, address: str, size: int, timeout_s: float) -> bool:
    with (
        source.open_socket(socket.AF_INET) as sender,
        trio.socket.from_stdlib_socket(target.open_socket(socket.AF_INET)) as receiver,
    ):
        await receiver.bind((address, 0))
        sender.sendto(bytes(size), receiver.getsockname())
        with trio.move_on_after(timeout_s):
            return bool(await receiver.recv(size))
    return False


async def wait_until(holds: Callable[[], Awaitable[bool]]) -> None:
    with trio.fail_after(30):
        while not await holds():
            await trio.sleep(0.02)


@pytest.fixture(params=["mesh", "mesh-ipv6", "network", "network-ipv6"])
def hosts(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Host]]:
    """Yield three hosts on one link, without VXLAN devices."""
    monkeypatch.setattr(overlay_filters, "EAGER_CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(overlay_filters, "CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(overlay_filters, "ANSWER_TIMEOUT_S", 0.3)
    is_mesh, is_ipv6 = request.param.startswith("mesh"), request.param.endswith("ipv6")
    with ExitStack() as stack:
        hub, made = stack.enter_context(new_space()), []
        run_ip(hub, "link add wire up type bridge mcast_snooping 0")
        for number in (1, 2, STRANGER):
            space = stack.enter_context(new_space())
            address = f"10.127.{number}.{number}" if is_mesh else NETWORK.get_gateway(NodeNumber(number))
            overlay = Overlay(MESH_VXLAN_ID if is_mesh else NETWORK.number, PORT, is_ipv6, address)
            host = Host(space, number, overlay, OverlayFilters(NetworkDevices(space.inside, space.open_socket)))
            run_ip(hub, f"link add to{number} up master wire type veth peer name eth0 netns {space.name}")
            suffix = "/64 dev eth0 nodad" if is_ipv6 else "/24 dev eth0"
            run_ip(space, "link set eth0 up", *(f"addr add {it}{suffix}" for it in (host.address, host.other_address)))
            made.append(host)
        yield made


async def test_only_nodes_reach_the_overlay(hosts: list[Host]) -> None:
    node, member, stranger = hosts
    node.create_device([member], node.address)
    for host in (member, stranger):
        host.create_device([node], host.address)
    await wait_until(lambda: stranger.reaches(node))
    with node.space.entered():
        assert inspect_overlay_filters() == ((PORT,), ())

    await node.admit(member)
    await wait_until(lambda: member.reaches(node))
    assert not await stranger.reaches(node)
    run_ip(stranger.space, "link set eth0 mtu 1280")
    assert not await stranger.reaches(node, size=1300), "nor in fragments"
    with node.space.entered():
        assert inspect_overlay_filters() == ((), (stranger.address,))

    handles = node.space.run("nft", "-a", "list", "chain", *node.overlay.table, "overlay")
    await node.admit(stranger)  # one node joins, and the other is removed
    await wait_until(lambda: stranger.reaches(node))
    assert not await member.reaches(node)
    assert node.space.run("nft", "-a", "list", "chain", *node.overlay.table, "overlay") == handles, (
        "no rule has changed"
    )


async def test_other_vxlan_on_the_same_port_is_left_alone(hosts: list[Host]) -> None:
    node, member, stranger = hosts
    node.create_device([member], node.address)
    await node.admit(member)
    for host, peer in ((node, stranger), (stranger, node)):
        device = f"link add other up type vxlan id 4097 dstport {PORT} remote {peer.address}"
        run_ip(host.space, device, f"addr add 10.0.9.{host.number}/24 dev other")
    await wait_until(lambda: is_delivered(stranger.space, node.space, "10.0.9.1", 1, 0.3))


async def test_nodes_that_send_from_unknown_addresses_prove_them(hosts: list[Host]) -> None:
    """Both nodes send from another address than they are reached at, as with NAT, and start their devices late."""
    first, second, stranger = hosts
    for host, peer in ((first, second), (second, first)):
        host.space.run("ip", "route", "add", peer.address, "dev", "eth0", "src", host.other_address)
        await host.admit(peer)
    async with trio.open_nursery() as nursery:
        for host, peer in ((first, second), (second, first), (stranger, first)):
            host.create_device([peer], host.other_address)
            nursery.start_soon(host.filters.run)
        await wait_until(lambda: first.reaches(second))
        await wait_until(lambda: second.reaches(first))
        assert not await stranger.reaches(first)
        assert await first.list_proven() == {second.other_address}
        nursery.cancel_scope.cancel()

    # A new daemon keeps the address even if the node cannot answer, until it knows that no node has it.
    run_ip(second.space, "link set eth0 arp off", f"link set {second.device} down")
    first = evolve(first, filters=OverlayFilters(NetworkDevices(first.space.inside, first.space.open_socket)))
    await first.admit(second)
    first.space.run("nft", "flush", "ruleset")
    assert not await first.filters.is_intact(first.overlay)
    await first.admit(second)
    assert await first.list_proven() == {second.other_address}

    run_ip(second.space, "link set eth0 arp on", f"link set {second.device} up")
    await first.admit()

    async def is_forgotten() -> bool:
        return await first.list_proven() == frozenset()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(first.filters.run)
        await wait_until(is_forgotten)
        nursery.cancel_scope.cancel()


async def test_strangers_probe_gains_it_nothing(hosts: list[Host]) -> None:
    node, member, stranger = hosts
    node.create_device([member], node.address)
    await node.admit(member)
    family = socket.AF_INET6 if node.overlay.is_ipv6 else socket.AF_INET
    with ExitStack() as stack:
        ports = [stack.enter_context(host.space.open_socket(family)) for host in (member, stranger)]
        for port in ports:
            port.bind(("", PORT))
        ports[1].sendto(build_probe(member.overlay, node.as_target(), b"stranger"), (node.address, PORT))
        ports[0].settimeout(30)
        while b"stran" not in ports[0].recv(2000):  # the answer goes to the member
            pass
        ports[1].setblocking(False)
        with pytest.raises(BlockingIOError):
            ports[1].recv(2000)
    assert await node.list_proven() == frozenset()


async def test_table_is_installed_even_if_the_host_rejects_the_filter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overlay_filters, "build_filter_rules", lambda *_: "unknown keyword\n")
    with new_space() as space:
        filters = OverlayFilters(NetworkDevices(space.inside, space.open_socket))
        host = Host(space, 1, Overlay(NETWORK.number, PORT, address=NETWORK.gateway), filters)
        host.create_device([], host.address)
        await host.admit()
        assert await filters.is_intact(host.overlay) and "chain judge" in space.run("nft", "list", "ruleset")
        with space.entered():
            assert inspect_overlay_filters() == ((PORT,), ())
