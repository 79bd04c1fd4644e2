"""Tests what a node learns about a routed task's sockets from a real kernel: open requests, listeners and responses."""

import os
import socket

import pytest
import trio

from swarm.model.readiness import Listener
from swarm.plan.published_ports.entries import PortMapping
from swarm.ports.published_ports import system_plane
from swarm.ports.published_ports.flows import has_established_flow
from swarm.ports.published_ports.listeners import read_listeners
from tests.ports.mesh_hosts import HIDDEN, HOST, NEW_TASK, OLD_TASK, PUBLISHED, TARGET, create_mesh_hosts


@pytest.mark.needs("netns", "iptables", "sysctl")
@pytest.mark.parametrize("proxy_node", [2, 1], ids=["local proxy", "proxy on another node"])
def test_only_an_open_connection_from_a_proxy_counts_as_a_request(proxy_node):
    with create_mesh_hosts() as hosts:

        def is_busy(address):
            with hosts.second.entered():
                return has_established_flow(address, [PortMapping(HIDDEN, TARGET)])

        server = hosts.listen(hosts.containers[OLD_TASK])
        for space, destination in ((hosts.lan, (HOST, PUBLISHED)), (hosts.second, (OLD_TASK, TARGET))):
            hosts.open_socket(space).connect(destination)
            hosts.accept(server)
        assert not is_busy(OLD_TASK)

        client = hosts.open_socket(hosts.first if proxy_node == 1 else hosts.second)
        client.connect(("127.128.0.0", HIDDEN))
        connection = hosts.accept(server)
        assert (is_busy(OLD_TASK), is_busy(""), is_busy(NEW_TASK)) == (True, True, False)

        client.close()
        assert connection.recv(1) == b""
        assert not is_busy(OLD_TASK)


def test_listeners_are_read_with_their_addresses():
    with socket.create_server(("127.0.0.3", 0)) as server, socket.create_connection(server.getsockname()) as client:
        listeners = read_listeners(os.getpid())
        assert Listener(*server.getsockname()) in listeners and Listener(*client.getsockname()) not in listeners
    assert read_listeners(0) == []


@pytest.mark.parametrize(("answer", "is_responding"), [(b"HTTP/1.1 500 Oops\r\n", True), (b"", True), (None, False)])
async def test_any_reaction_but_silence_is_a_response(answer, is_responding, monkeypatch):
    requests = []

    async def serve(stream):
        requests.append(await stream.receive_some())
        if answer is None:
            await trio.sleep_forever()
        await stream.send_all(answer)

    monkeypatch.setattr(system_plane, "CONNECT_TIMEOUT_S", 60)
    monkeypatch.setattr(system_plane, "RESPONSE_TIMEOUT_S", 60 if is_responding else 0.2)
    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        await nursery.start(trio.serve_listeners, serve, [listener])
        plane = system_plane.SystemDataPlane()
        assert await plane.is_responding(*listener.socket.getsockname(), "shop.test") is is_responding
        nursery.cancel_scope.cancel()
    assert not is_responding or requests[0].startswith(b"OPTIONS / HTTP/1.1\r\nHost: shop.test\r\n")
