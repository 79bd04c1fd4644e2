"""Tests networks that span several hosts, using real Docker Engines that each run in their own network namespace."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from typing import Any

import pytest
import trio

from swarm.executors.base import NETWORK_PLUGIN, ExecutorError, Running, TemporaryError, Workload
from swarm.executors.capabilities import DnsClient
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.cluster_networks import networks
from swarm.executors.docker.cluster_networks.config import get_tunnel_names
from swarm.model.addresses.subnets import NodeNetwork, compute_node_network
from swarm.model.ids import NodeId, NodeNumber, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Network, TaskAddress
from swarm.model.specs import ContainerSpec, NetworkAttachment, NodeDescription, Port, ServiceSpec, TaskSpec
from swarm.model.states import PublishMode
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.tools import LinkError
from tests.lab.engines import WHO, WORLD, Machine, machines
from tests.lab.host import run

pytestmark = pytest.mark.needs("own-engine")

BACKEND = Network("backend", 1, "10.64.0.0/16")
FRONT = Network("front", 2, "10.65.0.0/16")
SERVER = f"mkdir -p /www/cgi-bin; echo '{WHO}' >/www/cgi-bin/who; chmod 755 /www/cgi-bin/who; exec httpd -f -p 0.0.0.0:80 -h /www"
IDS = SystemEntropy()


@pytest.fixture(scope="module")
def two(image_builder: Callable[[Any], str]) -> Iterator[list[Machine]]:
    with machines(2, image_builder) as made:
        yield made


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(networks, "REPAIR_INTERVAL_S", 0.2)


def place(network: Network, number: int) -> NodeNetwork:
    found = compute_node_network(network, NodeNumber(number))
    assert found is not None
    return found


def workload(*places: NodeNetwork, ports: tuple[Port, ...] = (), hostname: str = "") -> Workload:
    """Build a task whose container serves a page that shows the client's source address."""
    spec = ContainerSpec("swarm-test-busybox:latest", command=("sh", "-c", SERVER), stop_grace_s=0, hostname=hostname)
    uses = tuple(NetworkAttachment(each.name) for each in places)
    service = ServiceSpec("web", TaskSpec(spec, networks=uses), ports=ports)
    node = NodeId(IDS.new())
    return Workload(
        TaskId(IDS.new()), ServiceId("s"), RevisionNumber(1), Slot(1), node, "here", service, networks=places
    )


@asynccontextmanager
async def run_container(executor: DockerExecutor, workload: Workload) -> AsyncIterator[Running]:
    controller = executor.controller(workload)
    try:
        await controller.prepare()
        yield await controller.start()
    finally:
        with trio.CancelScope(shield=True):
            await controller.remove()


async def fetch_source_address(machine: Machine, running: Running, address: str) -> str:
    """Return the container's source address as seen by the server at `address`."""
    page = f"http://{address}/cgi-bin/who"
    for _ in range(50):
        try:
            inside = ("exec", running.handle, "timeout", "5", "wget", "-O-", page)
            return (await trio.to_thread.run_sync(machine.docker, *inside)).strip()
        except RuntimeError as error:
            if "refused" not in str(error):  # The server is still starting.
                raise
            await trio.sleep(0.1)
    raise AssertionError(f"{address} refuses connections")


async def test_containers_on_two_hosts_reach_each_other(two: list[Machine]) -> None:
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    for executor in (one, other):
        assert NETWORK_PLUGIN in (await executor.describe(NodeDescription())).plugins
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    for _ in range(2):  # The second pass checks idempotence.
        await one.connect(mine, frozenset({here.address, there.address}))
        await other.connect(theirs, frozenset({here.address, there.address}))
    published = (Port(80, mode=PublishMode.HOST),)
    async with (
        run_container(one, workload(mine)) as client,
        run_container(other, workload(theirs, ports=published, hostname="web")) as server,
    ):
        assert client.addresses == (TaskAddress("backend", "10.64.1.2"),)
        assert server.addresses == (TaskAddress("backend", "10.64.2.2"),)
        assert await fetch_source_address(here, client, "10.64.2.2") == "10.64.1.2"
        assert await fetch_source_address(there, server, "10.64.1.2") == "10.64.2.2"
        assert await fetch_source_address(here, client, WORLD) == here.address
        assert await fetch_source_address(here, client, f"{there.address}:{server.ports[0].published}") == here.address
        big = here.docker("exec", client.handle, "ping", "-c", "1", "-W", "2", "-s", "20000", "10.64.2.2")
        assert "1 packets received" in big
        resolver = there.docker("exec", server.handle, "cat", "/etc/resolv.conf").splitlines()
        assert resolver[0] == "nameserver 10.64.2.1"
        assert resolver[-1] == "options ndots:0"
        await one.connect(mine, frozenset())  # The other node no longer has a task on the network.
        with pytest.raises(RuntimeError, match="100% packet loss"):
            here.docker("exec", client.handle, "ping", "-c", "1", "-W", "1", "10.64.2.2")
    for executor in (one, other):
        assert await executor.connected() == {1}
        for _ in range(2):
            await executor.disconnect(1)
        assert await executor.connected() == frozenset()
    for machine in two:
        assert "swarm" not in machine.run("ip", "-brief", "link") + machine.run("nft", "list", "tables")


async def test_tunnel_of_an_earlier_release_stops_caching_routes(two: list[Machine]) -> None:
    here, there = two
    one, mine, name = here.executor("n1"), place(BACKEND, 1), get_tunnel_names(1)[0]
    await one.connect(mine, frozenset({there.address}))
    wanted = here.run("ip", "-details", "link", "show", name)
    here.run("ip", "link", "set", name, "type", "vxlan", "id", "1", "tos", "0")
    assert " tos " in wanted and " tos " not in here.run("ip", "-details", "link", "show", name)
    await one.connect(mine, frozenset({there.address}))
    assert here.run("ip", "-details", "link", "show", name).partition("bridge_slave")[0] in wanted
    await one.disconnect(1)


async def test_new_peer_is_reachable_while_the_engine_stalls(
    two: list[Machine], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hang(*arguments: object, **options: object) -> None:
        await trio.sleep_forever()

    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    mine, theirs, both = place(BACKEND, 1), place(BACKEND, 2), frozenset({here.address, there.address})
    await one.connect(mine, frozenset())
    await other.connect(theirs, both)
    async with run_container(one, workload(mine)) as client, run_container(other, workload(theirs)):
        with monkeypatch.context() as stalled, trio.fail_after(60):
            stalled.setattr(one._engine, "call", hang)
            await one.connect(mine, both)
        assert await fetch_source_address(here, client, "10.64.2.2") == "10.64.1.2"
    for executor in (one, other):
        await executor.disconnect(1)


FORGED = "02:00:00:00:00:99"
"""A MAC address that no host knows."""


def send_into_tunnels(machine: Machine, container: str, hosts: Sequence[str]) -> None:
    """Send a VXLAN-encapsulated ARP request for network 1, with `FORGED` as its sender, from the container to the hosts.

    Any process in the container could do this; it needs no privileges.
    """
    sender = bytes.fromhex(FORGED.replace(":", ""))
    question = b"\0\1\x08\0\x06\x04\0\1" + sender + IPv4Address("10.64.1.250").packed + bytes(10)
    datagram = bytes([8, 0, 0, 0, 0, 0, 1, 0]) + b"\xff" * 6 + sender + b"\x08\x06" + question
    program = f"import socket; s = socket.socket(type=socket.SOCK_DGRAM); [s.sendto({datagram!r}, (h, 4789)) for h in {hosts!r}]"
    process = machine.docker("inspect", "--format", "{{.State.Pid}}", container).strip()
    run("nsenter", f"--net=/proc/{process}/ns/net", sys.executable, "-c", program)


async def test_container_cannot_inject_vxlan_packets_into_network(two: list[Machine]) -> None:
    """A container can reach its own node's tunnel at the gateway, and to other nodes its packets appear to come from
    its node.
    """
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    await one.connect(place(BACKEND, 1), frozenset({there.address}))
    await other.connect(place(BACKEND, 2), frozenset({here.address}))
    async with (
        run_container(one, workload(place(BACKEND, 1))) as client,
        run_container(other, workload(place(BACKEND, 2))),
    ):
        stranger = here.docker("run", "--detach", "swarm-test-busybox:latest", "sleep", "99").strip()
        for container in (stranger, client.handle):
            send_into_tunnels(here, container, (here.address, "172.17.0.1", "10.64.1.1", there.address))
        assert await fetch_source_address(here, client, "10.64.2.2") == "10.64.1.2"
        for machine in two:
            assert FORGED not in machine.run("bridge", "fdb", "show")
    await one.disconnect(1)
    await one.connect(place(FRONT, 1), frozenset())
    send_into_tunnels(here, stranger, (there.address,))
    assert FORGED not in there.run("bridge", "fdb", "show"), "nor from a node that is not on it either"
    here.docker("rm", "--force", stranger)
    await one.disconnect(2)
    await other.disconnect(1)


async def test_lan_neighbor_can_reach_only_published_ports(two: list[Machine]) -> None:
    """Otherwise a host that uses the node as a router could reach every container on a network, on any node."""
    here, neighbour = two
    executor = here.executor("n1")
    await executor.connect(place(BACKEND, 1), frozenset())
    neighbour.run("ip", "route", "add", BACKEND.subnet, "via", here.address)
    program = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 1)"
    connect = (sys.executable, "-c", program)
    async with run_container(executor, workload(place(BACKEND, 1), ports=(Port(80, mode=PublishMode.HOST),))) as server:
        assert await fetch_source_address(here, server, "10.64.1.2") == "10.64.1.2"
        neighbour.run(*connect, here.address, str(server.ports[0].published))
        with pytest.raises(RuntimeError, match="timed out"):
            neighbour.run(*connect, "10.64.1.2", "80")
    neighbour.run("ip", "route", "delete", BACKEND.subnet)
    await executor.disconnect(1)


async def test_isolation_rules_are_restored_after_firewall_reload(two: list[Machine]) -> None:
    """A typical firewall configuration file starts with `nft flush ruleset`."""
    here = two[0]
    executor = here.executor("n1")
    await executor.connect(place(BACKEND, 1), frozenset())
    here.run("nft", "delete", "table", "inet", "swarm-1")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.run)
        with trio.fail_after(60):
            while "swarm-1" not in here.run("nft", "list", "tables"):
                await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
    await executor.disconnect(1)


class DevicesWithoutNftables(NetworkDevices):
    """The network devices of a host that does not have nftables."""

    async def change_rules(self, commands: str) -> None:
        raise LinkError("the command `nft` is not installed")


async def test_network_without_nftables_connects_and_warns_once(
    two: list[Machine], caplog: pytest.LogCaptureFixture
) -> None:
    here = two[0]
    executor = DockerExecutor(
        here.engine, NodeId("n1"), f"{here.directory}/n1", DevicesWithoutNftables(here.inside, here.open_socket)
    )
    for _ in range(2):
        await executor.connect(place(BACKEND, 1), frozenset())
    (record,) = caplog.records
    assert "cannot isolate network backend" in record.getMessage()
    assert "nft" in record.getMessage()
    await executor.disconnect(1)


async def test_tunnels_work_between_nodes_with_ipv6_addresses(two: list[Machine]) -> None:
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    for number, machine in enumerate(two, 1):
        machine.run("ip", "addr", "add", f"fd00:79::{number}/64", "dev", "net", "nodad")
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    await one.connect(mine, frozenset({there.address}))
    for _ in range(2):
        await one.connect(mine, frozenset({"fd00:79::2"}))
        await other.connect(theirs, frozenset({"fd00:79::1"}))
    async with run_container(one, workload(mine)) as client, run_container(other, workload(theirs)):
        assert await fetch_source_address(here, client, "10.64.2.2") == "10.64.1.2"
    assert "swarm4-1" not in here.run("ip", "-brief", "link")
    await one.disconnect(1)
    await other.disconnect(1)


async def test_tunnel_deleted_during_engine_restart_is_recreated(two: list[Machine]) -> None:
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    await one.connect(mine, frozenset({there.address}))
    await other.connect(theirs, frozenset({here.address}))
    async with (
        trio.open_nursery() as nursery,
        run_container(one, workload(mine)) as client,
        run_container(other, workload(theirs)),
    ):
        nursery.start_soon(one.run)
        assert await fetch_source_address(here, client, "10.64.2.2") == "10.64.1.2"
        await trio.to_thread.run_sync(here.stop)
        here.run("ip", "link", "delete", "swarm4-1")
        await trio.to_thread.run_sync(here.start)
        with trio.fail_after(60):
            while "swarm4-1" not in here.run("ip", "-brief", "link"):
                await trio.sleep(0.1)
        assert await fetch_source_address(here, client, "10.64.2.2") == "10.64.1.2"
        nursery.cancel_scope.cancel()
    await one.disconnect(1)
    await other.disconnect(1)


async def test_container_can_attach_to_several_networks(two: list[Machine]) -> None:
    here = two[0]
    executor = here.executor("n1")
    back, front = place(BACKEND, 1), place(FRONT, 1)
    await executor.connect(back, frozenset())
    await executor.connect(front, frozenset())
    published = (Port(80, mode=PublishMode.HOST),)
    async with (
        run_container(executor, workload(front, back, ports=published)) as both,
        run_container(executor, workload(back)) as behind,
    ):
        assert [each.network for each in both.addresses] == ["front", "backend"]
        for number, own in enumerate(reversed(both.addresses), 1):
            assert await executor.asker(number, own.address) == DnsClient(frozenset({1, 2}))
        assert await executor.asker(1, behind.addresses[0].address) == DnsClient(frozenset({1}))
        assert await executor.asker(1, "10.64.1.200") is None
        assert await fetch_source_address(here, both, behind.addresses[0].address) == both.addresses[1].address
        assert await fetch_source_address(here, both, WORLD) == here.address
        assert f":{both.ports[0].published}" in here.run("busybox", "netstat", "-ltn")
        with pytest.raises(TemporaryError, match="is waiting for containers of a previous network"):
            await executor.connect(place(BACKEND, 5), frozenset())
    await executor.connect(place(BACKEND, 5), frozenset())
    async with run_container(executor, workload(place(BACKEND, 5))) as renumbered:
        assert renumbered.addresses == (TaskAddress("backend", "10.64.5.2"),)
    await executor.disconnect(1)
    await executor.disconnect(2)


async def test_two_nodes_on_one_host_share_engine_network(two: list[Machine]) -> None:
    here = two[0]
    one, other = here.executor("n1"), here.executor("n2")
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    await one.connect(mine, frozenset({here.address}))
    async with run_container(one, workload(mine)) as first:
        await other.connect(theirs, frozenset({here.address}))
        async with run_container(other, workload(theirs)) as second:
            address = second.addresses[0].address
            assert await fetch_source_address(here, first, address) == first.addresses[0].address
            assert "nameserver 10.64.2.1" in here.docker("exec", second.handle, "cat", "/etc/resolv.conf")
            assert "10.64.2.1/32" in here.run("ip", "addr", "show", "swarm-1")
            await other.disconnect(1)  # the network stays for the first node
            assert "10.64.2.1/32" not in here.run("ip", "addr", "show", "swarm-1")
            assert await fetch_source_address(here, first, address) == first.addresses[0].address
    await other.disconnect(1)
    assert await other.connected() == frozenset()


async def test_two_nodes_on_one_host_do_not_replace_each_others_network(two: list[Machine]) -> None:
    here = two[0]
    one, other = here.executor("n1"), here.executor("n2")
    ids = set()
    for _ in range(3):
        await one.connect(place(BACKEND, 1), frozenset())
        await other.connect(place(BACKEND, 2), frozenset())
        ids.add(here.docker("network", "inspect", "swarm-1", "--format", "{{.Id}}"))
    assert len(ids) == 1
    for gateway in ("10.64.1.1", "10.64.2.1"):
        assert f"inet {gateway}/" in here.run("ip", "addr", "show", "swarm-1")
    await one.disconnect(1)


async def test_two_nodes_on_one_host_can_create_network_concurrently(two: list[Machine]) -> None:
    here = two[0]
    one, other = here.executor("n1"), here.executor("n2")

    async def connect(executor: DockerExecutor, number: int) -> None:
        while True:
            try:
                return await executor.connect(place(BACKEND, number), frozenset())
            except TemporaryError:
                await trio.sleep(0.1)

    for _ in range(5):
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(connect, one, 1)
                nursery.start_soon(connect, other, 2)
        await one.disconnect(1)
        await other.disconnect(1)
    assert await one.connected() == frozenset()


async def test_externally_removed_network_is_recreated_on_container_start(two: list[Machine]) -> None:
    here = two[0]
    executor = here.executor("n1")
    mine = place(BACKEND, 1)
    with pytest.raises(TemporaryError, match="network backend is not connected on this node"):
        await executor.controller(workload(mine)).prepare()
    await executor.connect(mine, frozenset())
    task = workload(mine)
    controller = executor.controller(task)
    await controller.prepare()
    here.docker("network", "rm", "swarm-1")
    assert (await controller.start()).addresses == (TaskAddress("backend", "10.64.1.2"),)
    await controller.remove()
    await executor.connect(place(Network("next", 1, "10.64.0.0/16"), 1), frozenset())
    with pytest.raises(TemporaryError, match="network backend is not connected on this node"):
        await executor.controller(task).prepare()  # The task must not attach to the network that reused the number.
    await executor.disconnect(1)


async def test_network_with_name_route_or_peer_conflict_is_rejected(two: list[Machine]) -> None:
    here, there = two
    executor = here.executor("n1")
    here.docker("network", "create", "swarm-1")
    with pytest.raises(ExecutorError, match="has a network swarm-1 that does not belong to the cluster; remove it"):
        await executor.connect(place(BACKEND, 1), frozenset())
    here.docker("network", "rm", "swarm-1")
    here.docker("network", "create", "--subnet", "10.66.8.0/24", "mine")
    with pytest.raises(
        ExecutorError, match=r"route on this host: 10.66.8.0/24 on br-.*; create the network with a different"
    ):
        await executor.connect(place(Network("x", 3, "10.66.0.0/16"), 1), frozenset())
    here.docker("network", "rm", "mine")
    with pytest.raises(ExecutorError, match="contains the address of another node"):
        await executor.connect(place(Network("x", 3, "198.18.0.0/16"), 1), frozenset({there.address}))
    assert await executor.connected() == frozenset()


async def test_internal_network_blocks_egress_and_uses_custom_port_and_mtu(two: list[Machine]) -> None:
    here, there = two
    network = Network("vault", 1, "192.168.5.0/24", is_internal=True, mtu=1400, port=7789)
    mine, theirs = place(network, 1), place(network, 2)
    one, other = here.executor("n1"), there.executor("n2")
    await one.connect(place(BACKEND, 1), frozenset())  # The network that had this number before it was reassigned.
    await one.connect(mine, frozenset({there.address}))
    await other.connect(theirs, frozenset({here.address}))
    async with run_container(one, workload(mine)) as client, run_container(other, workload(theirs)) as server:
        assert server.addresses == (TaskAddress("vault", "192.168.5.34"),)
        assert await fetch_source_address(here, client, "192.168.5.34") == "192.168.5.18"
        assert "mtu 1400" in here.run("ip", "link", "show", "swarm4-1")
        assert "dstport 7789" in here.run("ip", "-details", "link", "show", "swarm4-1")
        with pytest.raises(RuntimeError, match="Connecting to"):
            here.docker("exec", client.handle, "timeout", "3", "wget", "-O-", f"http://{WORLD}/cgi-bin/who")
    await one.disconnect(1)
    await other.disconnect(1)


async def test_network_does_not_inherit_the_mtu_of_an_earlier_network_with_its_number(two: list[Machine]) -> None:
    """The nodes have not agreed on an MTU here, as in a cluster with older nodes."""
    here, there = two
    one = here.executor("n1")
    await one.connect(place(Network("small", 1, "192.168.5.0/24", mtu=900), 1), frozenset({there.address}))
    await one.connect(place(BACKEND, 1), frozenset({there.address}))
    mtus = [here.run("ip", "link", "show", device).split()[4] for device in ("swarm-1", "swarm4-1")]
    await one.disconnect(1)
    assert mtus == ["1430", "1430"]


class NamespaceBlindDevices(NetworkDevices):
    """The network devices as seen by a process that cannot see the engine's process, such as one in a container."""

    async def is_in_other_namespace(self, address: str) -> bool:
        return False


async def test_engine_in_another_network_namespace_does_not_support_networks(two: list[Machine]) -> None:
    """Both hosts have a bridge named `docker0`, so the name cannot tell them apart."""
    here, there = two
    near = DockerExecutor(
        there.engine, NodeId("n1"), f"{here.directory}/n1", NetworkDevices(here.inside, here.open_socket)
    )
    assert NETWORK_PLUGIN not in (await near.describe(NodeDescription())).plugins
    blind = DockerExecutor(
        there.engine, NodeId("n1"), f"{here.directory}/n1", NamespaceBlindDevices(here.inside, here.open_socket)
    )
    assert NETWORK_PLUGIN in (await blind.describe(NodeDescription())).plugins
    with pytest.raises(ExecutorError, match="backend on this node: the Docker Engine has its own network") as caught:
        await blind.connect(place(BACKEND, 1), frozenset())
    assert not isinstance(caught.value, TemporaryError), "its task is better off elsewhere"
    await blind.disconnect(1)
    assert NETWORK_PLUGIN not in (await blind.describe(NodeDescription())).plugins, "and no other one comes"


async def test_externally_deleted_bridge_is_recreated(two: list[Machine]) -> None:
    here = two[0]
    executor = here.executor("n1")
    await executor.connect(place(BACKEND, 1), frozenset())
    here.run("ip", "link", "delete", "swarm-1")
    await executor.connect(place(BACKEND, 1), frozenset())
    assert "swarm-1" in here.run("ip", "-brief", "link")
    await executor.disconnect(1)
