"""Containers of several machines on one network: real engines, each in a network namespace of its own."""

from __future__ import annotations

import gc
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from typing import Any

import pytest
import trio

from swarm.executors.base import NETWORK_PLUGIN, ExecutorError, Running, TemporaryError, Workload
from swarm.executors.capabilities import Asker
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.cluster_networks import networks
from swarm.model.addresses.subnets import NetworkPlace, place_of
from swarm.model.ids import NodeId, NodeNumber, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Network, TaskAddress
from swarm.model.specs import ContainerSpec, NetworkUse, NodeDescription, Port, ServiceSpec, TaskSpec
from swarm.model.states import PublishMode
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.links import Devices
from swarm.ports.network.tools import LinkError
from tests.executors.docker.machines import WHO, WORLD, Machine, machines, run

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
    monkeypatch.setattr(networks, "KEEP_PERIOD_S", 0.2)


def place(network: Network, number: int) -> NetworkPlace:
    found = place_of(network, NodeNumber(number))
    assert found is not None
    return found


def workload(*places: NetworkPlace, ports: tuple[Port, ...] = (), hostname: str = "") -> Workload:
    """A task whose container has a page that says where it is asked from."""
    spec = ContainerSpec("swarm-test-busybox:latest", command=("sh", "-c", SERVER), stop_grace_s=0, hostname=hostname)
    uses = tuple(NetworkUse(each.name) for each in places)
    service = ServiceSpec("web", TaskSpec(spec, networks=uses), ports=ports)
    node = NodeId(IDS.new())
    return Workload(
        TaskId(IDS.new()), ServiceId("s"), RevisionNumber(1), Slot(1), node, "here", service, networks=places
    )


@asynccontextmanager
async def started(executor: DockerExecutor, workload: Workload) -> AsyncIterator[Running]:
    controller = executor.controller(workload)
    try:
        await controller.prepare()
        yield await controller.start()
    finally:
        with trio.CancelScope(shield=True):
            await controller.remove()


async def asked(machine: Machine, running: Running, address: str) -> str:
    """Who a container seems to be for whoever answers at an address."""
    page = f"http://{address}/cgi-bin/who"
    for _ in range(50):
        try:
            inside = ("exec", running.handle, "timeout", "5", "wget", "-O-", page)
            return (await trio.to_thread.run_sync(machine.docker, *inside)).strip()
        except RuntimeError as error:
            if "refused" not in str(error):  # its server starts
                raise
            await trio.sleep(0.1)
    raise AssertionError(f"{address} refuses connections")


async def test_containers_of_two_machines_reach_each_other(two: list[Machine]) -> None:
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    for executor in (one, other):
        assert NETWORK_PLUGIN in (await executor.describe(NodeDescription())).plugins
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    for _ in range(2):  # again: nothing changes
        await one.connect(mine, frozenset({here.address, there.address}))
        await other.connect(theirs, frozenset({here.address, there.address}))
    published = (Port(80, mode=PublishMode.HOST),)
    async with (
        started(one, workload(mine)) as client,
        started(other, workload(theirs, ports=published, hostname="web")) as server,
    ):
        assert client.addresses == (TaskAddress("backend", "10.64.1.2"),)
        assert server.addresses == (TaskAddress("backend", "10.64.2.2"),)
        assert await asked(here, client, "10.64.2.2") == "10.64.1.2"
        assert await asked(there, server, "10.64.1.2") == "10.64.2.2"
        assert await asked(here, client, WORLD) == here.address
        assert await asked(here, client, f"{there.address}:{server.ports[0].published}") == here.address
        big = here.docker("exec", client.handle, "ping", "-c", "1", "-W", "2", "-s", "20000", "10.64.2.2")
        assert "1 packets received" in big
        resolver = there.docker("exec", server.handle, "cat", "/etc/resolv.conf").splitlines()
        assert resolver[0] == "nameserver 10.64.2.1"
        assert resolver[-1] == "options ndots:0"
        await one.connect(mine, frozenset())  # the other node has no task on it any more
        with pytest.raises(RuntimeError, match="100% packet loss"):
            here.docker("exec", client.handle, "ping", "-c", "1", "-W", "1", "10.64.2.2")
    for executor in (one, other):
        assert await executor.connected() == {1}
        for _ in range(2):
            await executor.disconnect(1)
        assert await executor.connected() == frozenset()
    for machine in two:
        assert "swarm" not in machine.run("ip", "-brief", "link") + machine.run("nft", "list", "tables")


FORGED = "02:00:00:00:00:99"
"""A hardware address that no machine knows."""


def send_into_tunnels(machine: Machine, container: str, hosts: Sequence[str]) -> None:
    """As a program in that container, which needs no rights for it: whoever has `FORGED` asks on network 1 who has an address."""
    sender = bytes.fromhex(FORGED.replace(":", ""))
    question = b"\0\1\x08\0\x06\x04\0\1" + sender + IPv4Address("10.64.1.250").packed + bytes(10)
    datagram = bytes([8, 0, 0, 0, 0, 0, 1, 0]) + b"\xff" * 6 + sender + b"\x08\x06" + question
    program = f"import socket; s = socket.socket(type=socket.SOCK_DGRAM); [s.sendto({datagram!r}, (h, 4789)) for h in {hosts!r}]"
    process = machine.docker("inspect", "--format", "{{.State.Pid}}", container).strip()
    run("nsenter", f"--net=/proc/{process}/ns/net", sys.executable, "-c", program)


async def test_a_container_that_is_not_on_a_network_cannot_send_into_it(two: list[Machine]) -> None:
    """Its own node's tunnel is as near as the gateway, and to the other node it seems to be its own."""
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    await one.connect(place(BACKEND, 1), frozenset({there.address}))
    await other.connect(place(BACKEND, 2), frozenset({here.address}))
    async with started(one, workload(place(BACKEND, 1))) as client, started(other, workload(place(BACKEND, 2))):
        stranger = here.docker("run", "--detach", "swarm-test-busybox:latest", "sleep", "99").strip()
        for container in (stranger, client.handle):
            send_into_tunnels(here, container, (here.address, "172.17.0.1", "10.64.1.1", there.address))
        assert await asked(here, client, "10.64.2.2") == "10.64.1.2"
        for machine in two:
            assert FORGED not in machine.run("bridge", "fdb", "show")
    await one.disconnect(1)
    await one.connect(place(FRONT, 1), frozenset())
    send_into_tunnels(here, stranger, (there.address,))
    assert FORGED not in there.run("bridge", "fdb", "show"), "nor from a node that is not on it either"
    here.docker("rm", "--force", stranger)
    await one.disconnect(2)
    await other.disconnect(1)


async def test_a_neighbour_reaches_published_ports_only(two: list[Machine]) -> None:
    """Whoever takes the node for a router could talk to all containers of a network, on whatever node they are."""
    here, neighbour = two
    executor = here.executor("n1")
    await executor.connect(place(BACKEND, 1), frozenset())
    neighbour.run("ip", "route", "add", BACKEND.subnet, "via", here.address)
    program = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 1)"
    connect = (sys.executable, "-c", program)
    async with started(executor, workload(place(BACKEND, 1), ports=(Port(80, mode=PublishMode.HOST),))) as server:
        assert await asked(here, server, "10.64.1.2") == "10.64.1.2"
        neighbour.run(*connect, here.address, str(server.ports[0].published))
        with pytest.raises(RuntimeError, match="timed out"):
            neighbour.run(*connect, "10.64.1.2", "80")
    neighbour.run("ip", "route", "delete", BACKEND.subnet)
    await executor.disconnect(1)


async def test_a_firewall_that_is_loaded_anew_opens_no_network(two: list[Machine]) -> None:
    """`nft flush ruleset` is how the usual file of a firewall begins."""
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


class WithoutRules(Devices):
    """A machine that has no nftables."""

    async def set_rules(self, table: str, rules: str) -> None:
        raise LinkError("the command `nft` is not installed")


async def test_a_network_that_cannot_be_guarded_works_and_the_log_says_it_once(
    two: list[Machine], caplog: pytest.LogCaptureFixture
) -> None:
    here = two[0]
    executor = DockerExecutor(
        here.engine, NodeId("n1"), f"{here.directory}/n1", WithoutRules(here.inside, here.open_socket)
    )
    for _ in range(2):
        await executor.connect(place(BACKEND, 1), frozenset())
    (record,) = caplog.records
    assert "containers of this machine can send into network backend" in record.getMessage()
    assert "nft" in record.getMessage()
    await executor.disconnect(1)


async def test_nodes_with_ipv6_addresses(two: list[Machine]) -> None:
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    for number, machine in enumerate(two, 1):
        machine.run("ip", "addr", "add", f"fd00:79::{number}/64", "dev", "net", "nodad")
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    await one.connect(mine, frozenset({there.address}))
    for _ in range(2):
        await one.connect(mine, frozenset({"fd00:79::2"}))
        await other.connect(theirs, frozenset({"fd00:79::1"}))
    async with started(one, workload(mine)) as client, started(other, workload(theirs)):
        assert await asked(here, client, "10.64.2.2") == "10.64.1.2"
    assert "swarm4-1" not in here.run("ip", "-brief", "link")
    await one.disconnect(1)
    await other.disconnect(1)


@pytest.mark.filterwarnings(
    "ignore::pytest.PytestUnraisableExceptionWarning"
)  # the SDK leaves sockets nobody answered at
async def test_a_tunnel_that_goes_while_the_engine_restarts_comes_back(two: list[Machine]) -> None:
    here, there = two
    one, other = here.executor("n1"), there.executor("n2")
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    await one.connect(mine, frozenset({there.address}))
    await other.connect(theirs, frozenset({here.address}))
    async with (
        trio.open_nursery() as nursery,
        started(one, workload(mine)) as client,
        started(other, workload(theirs)),
    ):
        nursery.start_soon(one.run)
        assert await asked(here, client, "10.64.2.2") == "10.64.1.2"
        await trio.to_thread.run_sync(here.stop)
        here.run("ip", "link", "delete", "swarm4-1")
        await trio.to_thread.run_sync(here.start)
        with trio.fail_after(60):
            while "swarm4-1" not in here.run("ip", "-brief", "link"):
                await trio.sleep(0.1)
        assert await asked(here, client, "10.64.2.2") == "10.64.1.2"
        nursery.cancel_scope.cancel()
    await one.disconnect(1)
    await other.disconnect(1)
    gc.collect()


async def test_a_container_on_several_networks(two: list[Machine]) -> None:
    here = two[0]
    executor = here.executor("n1")
    back, front = place(BACKEND, 1), place(FRONT, 1)
    await executor.connect(back, frozenset())
    await executor.connect(front, frozenset())
    published = (Port(80, mode=PublishMode.HOST),)
    async with (
        started(executor, workload(front, back, ports=published)) as both,
        started(executor, workload(back)) as behind,
    ):
        assert [each.network for each in both.addresses] == ["front", "backend"]
        for number, own in enumerate(reversed(both.addresses), 1):
            assert await executor.asker(number, own.address) == Asker(frozenset({1, 2}))
        assert await executor.asker(1, behind.addresses[0].address) == Asker(frozenset({1}))
        assert await executor.asker(1, "10.64.1.200") is None
        assert await asked(here, both, behind.addresses[0].address) == both.addresses[1].address
        assert await asked(here, both, WORLD) == here.address
        assert f":{both.ports[0].published}" in here.run("busybox", "netstat", "-ltn")
        with pytest.raises(TemporaryError, match="waits for containers that have addresses of a former network"):
            await executor.connect(place(BACKEND, 5), frozenset())
    await executor.connect(place(BACKEND, 5), frozenset())
    async with started(executor, workload(place(BACKEND, 5))) as renumbered:
        assert renumbered.addresses == (TaskAddress("backend", "10.64.5.2"),)
    await executor.disconnect(1)
    await executor.disconnect(2)


async def test_two_nodes_of_one_machine_share_its_engine(two: list[Machine]) -> None:
    here = two[0]
    one, other = here.executor("n1"), here.executor("n2")
    mine, theirs = place(BACKEND, 1), place(BACKEND, 2)
    await one.connect(mine, frozenset({here.address}))
    async with started(one, workload(mine)) as first:
        await other.connect(theirs, frozenset({here.address}))
        async with started(other, workload(theirs)) as second:
            address = second.addresses[0].address
            assert await asked(here, first, address) == first.addresses[0].address
            assert "nameserver 10.64.2.1" in here.docker("exec", second.handle, "cat", "/etc/resolv.conf")
            assert "10.64.2.1/32" in here.run("ip", "addr", "show", "swarm-1")
            await other.disconnect(1)  # the network stays for the first node
            assert "10.64.2.1/32" not in here.run("ip", "addr", "show", "swarm-1")
            assert await asked(here, first, address) == first.addresses[0].address
    await other.disconnect(1)
    assert await other.connected() == frozenset()


async def test_two_nodes_of_one_machine_do_not_replace_each_others_network(two: list[Machine]) -> None:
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


async def test_two_nodes_of_one_machine_may_make_their_network_at_the_same_moment(two: list[Machine]) -> None:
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


async def test_what_somebody_removed_is_there_when_a_container_starts(two: list[Machine]) -> None:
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
        await executor.controller(task).prepare()  # not on the one that has its number now
    await executor.disconnect(1)


async def test_refused_networks(two: list[Machine]) -> None:
    here, there = two
    executor = here.executor("n1")
    here.docker("network", "create", "swarm-1")
    with pytest.raises(ExecutorError, match="has a network swarm-1 that is not the cluster's; remove it with `docker"):
        await executor.connect(place(BACKEND, 1), frozenset())
    here.docker("network", "rm", "swarm-1")
    here.docker("network", "create", "--subnet", "10.66.8.0/24", "mine")
    with pytest.raises(ExecutorError, match=r"already has a route to: 10.66.8.0/24 on br-.*; create it with another"):
        await executor.connect(place(Network("x", 3, "10.66.0.0/16"), 1), frozenset())
    here.docker("network", "rm", "mine")
    with pytest.raises(ExecutorError, match="that are other nodes' own"):
        await executor.connect(place(Network("x", 3, "198.18.0.0/16"), 1), frozenset({there.address}))
    assert await executor.connected() == frozenset()


async def test_an_internal_network_has_no_way_out_and_its_own_port_and_packets(two: list[Machine]) -> None:
    here, there = two
    network = Network("vault", 1, "192.168.5.0/24", is_internal=True, mtu=1400, port=7789)
    mine, theirs = place(network, 1), place(network, 2)
    one, other = here.executor("n1"), there.executor("n2")
    await one.connect(place(BACKEND, 1), frozenset())  # as it was before the number was given anew
    await one.connect(mine, frozenset({there.address}))
    await other.connect(theirs, frozenset({here.address}))
    async with started(one, workload(mine)) as client, started(other, workload(theirs)) as server:
        assert server.addresses == (TaskAddress("vault", "192.168.5.34"),)
        assert await asked(here, client, "192.168.5.34") == "192.168.5.18"
        assert "mtu 1400" in here.run("ip", "link", "show", "swarm4-1")
        assert "dstport 7789" in here.run("ip", "-details", "link", "show", "swarm4-1")
        with pytest.raises(RuntimeError, match="Connecting to"):
            here.docker("exec", client.handle, "timeout", "3", "wget", "-O-", f"http://{WORLD}/cgi-bin/who")
    await one.disconnect(1)
    await other.disconnect(1)


class Unseeing(Devices):
    """Of a process that cannot see the engine's, as one in a container."""

    async def is_elsewhere(self, address: str) -> bool:
        return False


async def test_an_engine_in_another_network_namespace_has_no_networks_for_this_machine(two: list[Machine]) -> None:
    """Both machines have a bridge `docker0`, so that its name tells nothing."""
    here, there = two
    near = DockerExecutor(there.engine, NodeId("n1"), f"{here.directory}/n1", Devices(here.inside, here.open_socket))
    assert NETWORK_PLUGIN not in (await near.describe(NodeDescription())).plugins
    blind = DockerExecutor(there.engine, NodeId("n1"), f"{here.directory}/n1", Unseeing(here.inside, here.open_socket))
    assert NETWORK_PLUGIN in (await blind.describe(NodeDescription())).plugins
    with pytest.raises(
        ExecutorError, match="backend cannot be joined here: the Docker Engine has its own network"
    ) as caught:
        await blind.connect(place(BACKEND, 1), frozenset())
    assert not isinstance(caught.value, TemporaryError), "its task is better off elsewhere"
    await blind.disconnect(1)
    assert NETWORK_PLUGIN not in (await blind.describe(NodeDescription())).plugins, "and no other one comes"


async def test_a_bridge_that_somebody_deleted_is_made_again(two: list[Machine]) -> None:
    here = two[0]
    executor = here.executor("n1")
    await executor.connect(place(BACKEND, 1), frozenset())
    here.run("ip", "link", "delete", "swarm-1")
    await executor.connect(place(BACKEND, 1), frozenset())
    assert "swarm-1" in here.run("ip", "-brief", "link")
    await executor.disconnect(1)
