"""Provides two hosts with the routing mesh's real nftables rules, but without daemons or engines.

Each host and each container is a network namespace. A veth pair takes the place of the VXLAN device. All sockets
belong to the test process, so a test controls the order of all packets.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from swarm.model.addresses.published_ports import MESH_DEVICE_NAME
from swarm.model.ids import NodeNumber, ServiceId
from swarm.plan.published_ports.elements import NftMapContent, build_nft_transaction, build_port_elements
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.rules import build_hidden_port_elements, build_mesh_rules
from tests.lab.network import Space, new_space

PUBLISHED, HIDDEN, TARGET = 61001, 61000, 80
BRIDGE = "swarm-7"
"""The name of the bridge on host 2, to which all containers are attached."""
HOST, LAN_CLIENT, RELAY = "198.18.0.2", "198.18.0.9", "198.18.0.8"
"""The LAN addresses of host 2, of a client, and of a node that uses the relay."""
OLD_TASK, NEW_TASK, OTHER_CONTAINER = "10.64.2.2", "10.64.2.3", "10.64.2.4"
TIMEOUT_S = 30.0


class MeshHosts:
    """Host 1, which runs no containers, and host 2, which has three containers and is attached to a LAN."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.first, self.second, self.lan = (stack.enter_context(new_space()) for _ in range(3))
        self.containers = {at: stack.enter_context(new_space()) for at in (OLD_TASK, NEW_TASK, OTHER_CONTAINER)}
        run_ip(
            self.second,
            f"link add {MESH_DEVICE_NAME} type veth peer name {MESH_DEVICE_NAME} netns {self.first.name}",
            f"link add eth0 up type veth peer name eth0 netns {self.lan.name}",
            f"addr add {HOST}/24 dev eth0",
            f"link add {BRIDGE} up type bridge",
            f"addr add 10.64.2.1/16 dev {BRIDGE}",
            *(
                f"link add port{index} up master {BRIDGE} type veth peer name eth0 netns {container.name}"
                for index, container in enumerate(self.containers.values())
            ),
        )
        for address, container in self.containers.items():
            run_ip(container, "link set eth0 up", f"addr add {address}/16 dev eth0", "route add default via 10.64.2.1")
        addresses = (f"addr add {address}/24 dev eth0" for address in (LAN_CLIENT, RELAY))
        run_ip(self.lan, "link set eth0 up", *addresses, f"route add default via {HOST}")
        for number, host in ((1, self.first), (2, self.second)):
            own, other = f"10.127.{number}", f"10.127.{3 - number}"
            run_ip(
                host,
                f"link set {MESH_DEVICE_NAME} up",
                f"addr add {own}.{number}/32 dev {MESH_DEVICE_NAME}",
                f"route add local {own}.0/24 dev {MESH_DEVICE_NAME}",
                f"route add {other}.0/24 via {other}.254 dev {MESH_DEVICE_NAME} onlink src {own}.{number}",
            )
            host.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.route_localnet=1")

    def load_rules(self, host: Space, content: NftMapContent) -> None:
        """Replace the host's mesh table."""
        host.run("nft", "-f", "-", stdin=build_mesh_rules() + build_nft_transaction({}, content))

    def open_socket(self, space: Space, source: tuple[str, int] = ("0.0.0.0", 0)) -> socket.socket:
        """Return a bound TCP socket in the namespace, which is closed together with the hosts."""
        with space.entered():
            opened = self._stack.enter_context(socket.socket())
        opened.settimeout(TIMEOUT_S)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
        opened.bind(source)
        return opened

    def listen(self, space: Space) -> socket.socket:
        """Return a socket that listens at the target port."""
        server = self.open_socket(space, ("0.0.0.0", TARGET))
        server.listen(100)
        return server

    def accept(self, server: socket.socket) -> socket.socket:
        """Return the server's next connection, which is closed together with the hosts."""
        connection = self._stack.enter_context(server.accept()[0])
        connection.settimeout(TIMEOUT_S)
        return connection


def build_content(local_number: int, task_node: int, task_address: str) -> NftMapContent:
    """Return a node's map elements for a service with one task, one published port and one hidden port."""
    published, hidden, number = PortMapping(PUBLISHED, TARGET), PortMapping(HIDDEN, TARGET), NodeNumber(local_number)
    tasks = [Backend("task", ServiceId("web"), NodeNumber(task_node), task_address, (published,), (hidden,))]
    return (
        build_port_elements(number, published.key, tasks)
        | build_port_elements(number, hidden.key, tasks, is_hidden=True)
        | build_hidden_port_elements(number, [RELAY])
    )


def run_ip(space: Space, *commands: str) -> None:
    space.run("ip", "-batch", "-", stdin="".join(f"{command}\n" for command in commands))


@contextmanager
def create_mesh_hosts() -> Iterator[MeshHosts]:
    """Yield two hosts whose mesh ports forward to the container `OLD_TASK`."""
    with ExitStack() as stack:
        hosts = MeshHosts(stack)
        hosts.load_rules(hosts.first, build_content(1, 2, OLD_TASK))
        hosts.load_rules(hosts.second, build_content(2, 2, OLD_TASK))
        yield hosts
