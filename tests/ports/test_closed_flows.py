"""Plays the Docker Engine's cleanup after a container's exit against the real rules: list the container's conntrack
entries, let a client reuse its source port, and delete the listed entries.

The engine also sends each entry's ID, which protects a new entry only if the kernel has allocated it at another memory
address. The tests omit the ID, so that the outcome does not depend on the allocator.
"""

from __future__ import annotations

import select
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import pytest

from swarm.plan.published_ports.addresses import build_vip_elements, build_vip_rules
from swarm.plan.published_ports.closed_flows import DrainingContainers
from swarm.plan.published_ports.elements import build_nft_transaction
from swarm.ports.network import netlink
from swarm.ports.network.netlink import CONNTRACK, NetlinkMessage, pack_nested, parse_attributes
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.elements import load_table
from swarm.testing.daemons import wait_until
from tests.ports.mesh_hosts import (
    BRIDGE,
    HIDDEN,
    HOST,
    LAN_CLIENT,
    NEW_TASK,
    OLD_TASK,
    OTHER_CONTAINER,
    PUBLISHED,
    TARGET,
    TIMEOUT_S,
    MeshHosts,
    build_content,
    create_mesh_hosts,
)
from tests.ports.spaces import Space

VIP, SOURCE_PORT = "10.64.0.5", 40_000
_GET, _DELETE = CONNTRACK << 8 | 1, CONNTRACK << 8 | 2
_ORIGINAL, _REPLY, _TIMEOUT = 1, 2, 7
needs_kernel = pytest.mark.needs("netns", "iptables", "sysctl")


def list_flows(host: Space, container: str) -> list[dict[int, bytes]]:
    """Return the attributes of the host's conntrack entries that lead to the container."""
    with host.entered(), netlink.open_socket() as link:
        messages = list(netlink.send_request(link, socket.AF_INET, NetlinkMessage(_GET, b""), netlink.DUMP))
    flows = [parse_attributes(message.body) for message in messages]
    address = socket.inet_aton(container)
    return [flow for flow in flows if parse_attributes(parse_attributes(flow[_REPLY])[1])[1] == address]


def delete_flows(host: Space, flows: list[dict[int, bytes]]) -> None:
    with host.entered(), netlink.open_socket() as link:
        for flow in flows:
            request = NetlinkMessage(_DELETE, pack_nested(_ORIGINAL, flow[_ORIGINAL]))
            with suppress(FileNotFoundError):
                list(netlink.send_request(link, socket.AF_INET, request, netlink.ACK))


def close_from_server(client: socket.socket, connection: socket.socket) -> None:
    """Close a connection as a server without keep-alive does, which frees the client's port at once."""
    connection.close()
    assert client.recv(1) == b""
    client.close()


def prepare_path(hosts: MeshHosts, path: str) -> tuple[Callable[[], socket.socket], tuple[str, int], str]:
    """Return a function that opens a client socket with a fixed source port, the address to connect to, and the nft
    commands with which host 2 replaces the old task.
    """
    if path == "virtual IP":
        old, new = build_vip_elements({VIP: [OLD_TASK]}), build_vip_elements({VIP: [NEW_TASK]})
        rules = build_vip_rules(BRIDGE, "10.64.0.0/24", ("swarm4-7",), protects_flows=hosts.protects_flows)
        hosts.second.run("nft", "-f", "-", stdin=rules + build_nft_transaction({}, old, BRIDGE))
        hosts.second.run("ip", "route", "add", "local", "10.64.0.0/24", "dev", BRIDGE)
        hosts.second.run("ip", "link", "set", BRIDGE, "type", "bridge", "nf_call_iptables", "1")
        open_client = partial(hosts.open_socket, hosts.containers[OTHER_CONTAINER], (OTHER_CONTAINER, SOURCE_PORT))
        return open_client, (VIP, TARGET), build_nft_transaction(old, new, BRIDGE)
    before, after = build_content(2, 2, OLD_TASK), build_content(2, 2, NEW_TASK)
    change = build_nft_transaction(before, {**after, **DrainingContainers().update(before, after, 0)[1]})
    space, source, destination = {
        "published port": (hosts.lan, LAN_CLIENT, (HOST, PUBLISHED)),
        "hidden port, first hop": (hosts.second, "127.0.0.1", ("127.128.0.0", HIDDEN)),
        "hidden port, second hop": (hosts.first, "127.0.0.1", ("127.128.0.0", HIDDEN)),
    }[path]
    return partial(hosts.open_socket, space, (source, SOURCE_PORT)), destination, change


@needs_kernel
@pytest.mark.parametrize("protects_flows", [False, True], ids=["is cut without the rules", "survives"])
@pytest.mark.parametrize("path", ["published port", "virtual IP", "hidden port, first hop", "hidden port, second hop"])
def test_connection_that_reuses_a_source_port_during_the_engines_cleanup(path: str, protects_flows: bool) -> None:
    with create_mesh_hosts(protects_flows=protects_flows) as hosts:
        old_server, new_server = (hosts.listen(hosts.containers[task]) for task in (OLD_TASK, NEW_TASK))
        open_client, destination, replace_task = prepare_path(hosts, path)
        client = open_client()
        client.connect(destination)
        connection = hosts.accept(old_server)
        hosts.second.run("nft", "-f", "-", stdin=replace_task)
        close_from_server(client, connection)

        listed = list_flows(hosts.second, OLD_TASK)
        client = open_client()
        client.setblocking(False)
        client.connect_ex(destination)
        select.select([], [client], [], 0.2 if protects_flows else TIMEOUT_S)
        delete_flows(hosts.second, listed)

        connection = hosts.accept(new_server)
        assert bool(list_flows(hosts.second, NEW_TASK)) is protects_flows
        if protects_flows:
            connection.sendall(b"response")
            client.settimeout(TIMEOUT_S)
            assert client.recv(99) == b"response"


@needs_kernel
def test_entries_of_closed_connections_expire_quickly_and_open_connections_keep_theirs() -> None:
    with create_mesh_hosts() as hosts:
        server = hosts.listen(hosts.containers[OLD_TASK])
        pairs = []
        for _ in range(3):
            client = hosts.open_socket(hosts.first)
            client.connect(("127.128.0.0", HIDDEN))
            pairs.append((client, hosts.accept(server)))
        close_from_server(*pairs[0])
        pairs[1][0].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        pairs[1][0].close()  # sends a reset
        sides = ((hosts.first, "10.127.2.1"), (hosts.second, OLD_TASK))
        wait_until(lambda: all(len(list_flows(*side)) == 1 for side in sides), "the closed connections expire", 8)
        assert all(int.from_bytes(list_flows(*side)[0][_TIMEOUT], "big") > 3600 for side in sides)


@needs_kernel
def test_source_port_is_not_quarantined_while_its_task_is_in_the_maps() -> None:
    with create_mesh_hosts() as hosts:
        server = hosts.listen(hosts.containers[OLD_TASK])
        for path, table in (("published port", "swarm-mesh"), ("virtual IP", BRIDGE)):
            open_client, destination, _ = prepare_path(hosts, path)
            client = open_client()
            client.connect(destination)
            close_from_server(client, hosts.accept(server))
            assert "elements" not in hosts.second.run("nft", "list", "set", "ip", table, "quarantine")


async def test_table_is_loaded_without_the_protection_if_the_kernel_rejects_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    loaded = []

    async def run_nft(commands: str) -> None:
        if "ct timeout" in commands:
            raise LinkError("Error: Could not process rule: No such file or directory")
        loaded.append(commands)

    build_rules = partial(build_vip_rules, BRIDGE, "10.64.0.0/24", ("swarm4-7",))
    await load_table(run_nft, build_rules, "elements")
    assert loaded == [build_rules(protects_flows=False) + "elements"]
    assert "CONFIG_NF_CONNTRACK_TIMEOUT" in caplog.text
