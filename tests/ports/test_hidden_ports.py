"""Tests who can reach a hidden port through the routing mesh's rules in a real kernel."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator

import pytest

from swarm.model.addresses.published_ports import RELAY_TTL, TaskChoice
from swarm.model.ids import NodeNumber, ServiceId
from swarm.plan.published_ports.elements import NftMap
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.versions import PortTasks, build_choice_elements
from tests.ports.mesh_hosts import (
    HIDDEN,
    HOST,
    LAN_CLIENT,
    NEW_TASK,
    OLD_TASK,
    OTHER_CONTAINER,
    PUBLISHED,
    RELAY,
    TARGET,
    MeshHosts,
    build_content,
    create_mesh_hosts,
)

pytestmark = [pytest.mark.integration, pytest.mark.needs("netns", "iptables", "sysctl")]


@pytest.fixture
def hosts() -> Iterator[MeshHosts]:
    with create_mesh_hosts() as made:
        yield made


def test_hidden_port_answers_at_every_loopback_address_of_every_node(hosts: MeshHosts) -> None:
    server = hosts.listen(hosts.containers[OLD_TASK])
    for number, host in ((1, hosts.first), (2, hosts.second)):
        peers = []
        for address in ("127.0.0.1", "127.9.9.9", "127.128.0.0", "127.128.0.4", "127.191.255.255"):
            hosts.open_socket(host).connect((address, HIDDEN))
            peers.append(hosts.accept(server).getpeername()[0])
        assert peers[2:] == [f"10.127.{number}.{last}" for last in (0, 1, 255)], "the source follows the destination"


@pytest.mark.parametrize("has_successor", [True, False])
def test_proxy_reaches_the_version_that_it_asks_for_from_every_node(hosts: MeshHosts, has_successor: bool) -> None:
    servers = {address: hosts.listen(hosts.containers[address]) for address in (OLD_TASK, NEW_TASK, OTHER_CONTAINER)}
    mapping = PortMapping(HIDDEN, TARGET)
    old, new = (
        Backend(address, ServiceId("web"), NodeNumber(2), address, hidden=(mapping,), revision=revision)
        for revision, address in enumerate((OLD_TASK, NEW_TASK))
    )
    tasks = PortTasks(mapping.key, [new] if has_successor else [], [old], [new.revision])
    chosen = (
        {TaskChoice.CURRENT: NEW_TASK, TaskChoice.OUTDATED: OLD_TASK} if has_successor else {TaskChoice.LAST: OLD_TASK}
    )
    for number, host in ((NodeNumber(1), hosts.first), (NodeNumber(2), hosts.second)):
        # A third container gets the connections that make no choice, so that none reaches its task by chance.
        hosts.load_rules(
            host, {**build_content(number, 2, OTHER_CONTAINER), **build_choice_elements(number, tasks, {number})}
        )
    for host in (hosts.first, hosts.second):
        for choice in TaskChoice:
            hosts.open_socket(host).connect((str(choice.destinations[5]), HIDDEN))
            assert hosts.accept(servers[chosen.get(choice, OTHER_CONTAINER)]).getpeername()[0].endswith(".1")


def test_hidden_port_is_closed_to_the_lan_and_to_containers(hosts: MeshHosts) -> None:
    hosts.listen(hosts.containers[OLD_TASK])

    def connect_from_lan(source: str, ttl: int, port: int) -> int:
        client = hosts.open_socket(hosts.lan, (source, 0))
        client.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)
        return client.connect_ex((HOST, port))

    assert connect_from_lan(LAN_CLIENT, 64, PUBLISHED) == 0, "a published port in the same range is open"
    assert connect_from_lan(RELAY, RELAY_TTL, HIDDEN) == 0
    assert connect_from_lan(RELAY, RELAY_TTL - 1, HIDDEN) == errno.ECONNREFUSED, "a container on the relay's node"
    assert connect_from_lan(LAN_CLIENT, RELAY_TTL, HIDDEN) == errno.ECONNREFUSED
    container = hosts.containers[OTHER_CONTAINER]
    for address in (HOST, "10.64.2.1"):
        assert hosts.open_socket(container).connect_ex((address, HIDDEN)) == errno.ECONNREFUSED
    for address in ("10.127.2.2", "10.127.2.1", "10.127.1.2"):
        client = hosts.open_socket(container)
        client.settimeout(0.1)
        assert client.connect_ex((address, HIDDEN)) != 0


def test_request_returns_to_a_process_on_the_proxys_node_while_the_other_task_is_starting(hosts: MeshHosts) -> None:
    server = hosts.listen(hosts.first)
    # Host 1 selects the task on host 2. Host 2 still excludes that task, and selects the process on host 1.
    own, remote = build_content(1, 1, ""), build_content(1, 2, OLD_TASK)
    key = f"tcp . {HIDDEN}"
    hosts.load_rules(
        hosts.first, {**own, (NftMap.TASKS, f"{key} . 0x420001"): remote[NftMap.TASKS, f"{key} . 0x420000"]}
    )
    hosts.first.run("nft", "insert rule ip swarm-mesh own tcp dport 61000 meta mark set 0x420001 goto lead")
    hosts.load_rules(hosts.second, build_content(2, 1, ""))
    hosts.open_socket(hosts.first).connect(("127.128.0.8", HIDDEN))
    assert hosts.accept(server).getpeername()[0] == "10.127.2.2"
