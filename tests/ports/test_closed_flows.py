"""Tests the conntrack entries of closing connections against the routing mesh's rules in a real kernel.

One test plays the Docker Engine's cleanup after a container's exit: it lists the container's entries, lets the client
reuse its source port, and deletes the listed entries. The engine also sends each entry's ID, which protects a new entry
only if the kernel has allocated it at another memory address. The test omits the ID, so that the outcome does not depend
on the allocator.
"""

from __future__ import annotations

import socket
from contextlib import suppress

import pytest

from swarm.plan.published_ports.addresses import build_vip_elements, build_vip_rules
from swarm.plan.published_ports.elements import build_nft_transaction
from swarm.plan.published_ports.rules import ROUTED_TIME_WAIT_S, build_mesh_rules
from swarm.ports.network import netlink
from swarm.ports.network.netlink import CONNTRACK, NetlinkMessage, pack_nested, parse_attributes
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports import system_plane
from swarm.testing.daemons import wait_until
from tests.lab.network import Space
from tests.ports.mesh_hosts import (
    BRIDGE,
    HIDDEN,
    HOST,
    NEW_TASK,
    OLD_TASK,
    OTHER_CONTAINER,
    PUBLISHED,
    TARGET,
    TIMEOUT_S,
    build_content,
    create_mesh_hosts,
)

VIP, PROXY_SOURCE = "10.64.0.5", ("127.0.0.1", 40_000)
_GET, _DELETE = CONNTRACK << 8 | 1, CONNTRACK << 8 | 2
_ORIGINAL, _REPLY, _PROTOCOL_INFO, _TIMEOUT = 1, 2, 4, 7
_TIME_WAIT = 7
needs_kernel = pytest.mark.needs("netns", "iptables", "sysctl")


def list_flows(host: Space, destination: str) -> list[dict[int, bytes]]:
    """Return the attributes of the host's conntrack entries that lead to the destination."""
    with host.entered(), netlink.open_socket() as link:
        messages = list(netlink.send_request(link, socket.AF_INET, NetlinkMessage(_GET, b""), netlink.DUMP))
    flows = [parse_attributes(message.body) for message in messages]
    address = socket.inet_aton(destination)
    return [flow for flow in flows if parse_attributes(parse_attributes(flow[_REPLY])[1])[1] == address]


def delete_flows(host: Space, flows: list[dict[int, bytes]]) -> None:
    with host.entered(), netlink.open_socket() as link:
        for flow in flows:
            request = NetlinkMessage(_DELETE, pack_nested(_ORIGINAL, flow[_ORIGINAL]))
            with suppress(FileNotFoundError):
                list(netlink.send_request(link, socket.AF_INET, request, netlink.ACK))


def list_timeouts(host: Space, destination: str, *, in_time_wait: bool) -> list[int]:
    """Return the remaining seconds of the entries that are in TIME_WAIT, or of the entries in other states."""
    return [
        int.from_bytes(flow[_TIMEOUT], "big")
        for flow in list_flows(host, destination)
        if (parse_attributes(parse_attributes(flow[_PROTOCOL_INFO])[1])[1][0] == _TIME_WAIT) is in_time_wait
    ]


def close_from_server(client: socket.socket, connection: socket.socket) -> None:
    """Close a connection as a server without keep-alive does, which frees the client's port at once."""
    connection.close()
    assert client.recv(1) == b""
    client.close()


@needs_kernel
@pytest.mark.parametrize("proxy_node", [2, 1], ids=["local task", "task on another node"])
@pytest.mark.parametrize(
    ("next_destination", "survives"),
    [("127.128.0.0", False), ("127.128.0.1", True), ("127.128.0.4", True)],
    ids=["is cut at the same destination", "survives in the next slot", "survives with the next source"],
)
def test_proxy_connection_that_reuses_a_source_port_during_the_engines_cleanup(
    proxy_node: int, next_destination: str, survives: bool
) -> None:
    with create_mesh_hosts() as hosts:
        old_server, new_server = (hosts.listen(hosts.containers[task]) for task in (OLD_TASK, NEW_TASK))
        proxy_host = hosts.first if proxy_node == 1 else hosts.second
        client = hosts.open_socket(proxy_host, PROXY_SOURCE)
        client.connect(("127.128.0.0", HIDDEN))
        connection = hosts.accept(old_server)
        replace_task = build_nft_transaction(build_content(2, 2, OLD_TASK), build_content(2, 2, NEW_TASK))
        hosts.second.run("nft", "-f", "-", stdin=replace_task)
        close_from_server(client, connection)

        listed = list_flows(hosts.second, OLD_TASK)
        hosts.open_socket(proxy_host, PROXY_SOURCE).connect((next_destination, HIDDEN))
        hosts.accept(new_server)
        delete_flows(hosts.second, listed)

        assert listed and bool(list_flows(hosts.second, NEW_TASK)) is survives


@needs_kernel
def test_hidden_port_shortens_time_wait_on_both_nodes_but_keeps_open_connections() -> None:
    with create_mesh_hosts() as hosts:
        server, client = hosts.listen(hosts.containers[OLD_TASK]), hosts.open_socket(hosts.first)
        client.connect(("127.128.0.0", HIDDEN))
        connection = hosts.accept(server)
        sides = ((hosts.first, "10.127.2.1"), (hosts.second, OLD_TASK))
        assert all(list_timeouts(*side, in_time_wait=False)[0] > 3600 for side in sides)
        close_from_server(client, connection)
        wait_until(lambda: not any(list_timeouts(*side, in_time_wait=False) for side in sides), "it closes", TIMEOUT_S)
        assert all(max(list_timeouts(*side, in_time_wait=True), default=0) <= ROUTED_TIME_WAIT_S for side in sides)


@needs_kernel
@pytest.mark.parametrize("path", ["published port", "virtual IP"])
def test_half_closed_connection_keeps_its_entry_after_a_retransmitted_fin(path: str) -> None:
    with create_mesh_hosts() as hosts:
        space, destination = hosts.lan, (HOST, PUBLISHED)
        if path == "virtual IP":
            space, destination = hosts.containers[OTHER_CONTAINER], (VIP, TARGET)
            elements = build_nft_transaction({}, build_vip_elements({VIP: [OLD_TASK]}), BRIDGE)
            hosts.second.run("nft", "-f", "-", stdin=build_vip_rules(BRIDGE, "10.64.0.0/24", ("swarm4-7",)) + elements)
            hosts.second.run("ip", "route", "add", "local", "10.64.0.0/24", "dev", BRIDGE)
            hosts.second.run("ip", "link", "set", BRIDGE, "type", "bridge", "nf_call_iptables", "1")
        server, client = hosts.listen(hosts.containers[OLD_TASK]), hosts.open_socket(space)
        client.connect(destination)
        hosts.accept(server)
        # The client misses the acknowledgment of its FIN. Conntrack takes the retransmission for the task's FIN.
        space.run("nft", "-f", "-", stdin="table ip loss { chain lose { type filter hook input priority 0; drop; }; }")
        client.shutdown(socket.SHUT_WR)
        wait_until(lambda: list_timeouts(hosts.second, OLD_TASK, in_time_wait=True), "the FIN is repeated", TIMEOUT_S)
        assert list_timeouts(hosts.second, OLD_TASK, in_time_wait=True)[0] > 60, "the task may still be sending"


async def test_table_is_loaded_without_the_timeout_policy_if_the_kernel_rejects_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loaded = []

    async def install(self: object, overlay: object, table_commands: str, *nodes: object) -> None:
        if "ct timeout" in table_commands:
            raise LinkError("Error: Could not process rule: No such file or directory")
        loaded.append(table_commands)

    monkeypatch.setattr(system_plane.OverlayFilters, "install", install)
    await system_plane.SystemDataPlane()._load_table(system_plane.MeshTopology(1, {}), {})
    assert loaded == [build_mesh_rules(shortens_time_wait=False)]
