"""Test hosts for encrypted tunnels: network namespaces on one bridge, each running a node's `tunnel` actor.

In each namespace, a VXLAN device stands in for a cluster network, with one address that represents the node's
containers. The keys that a node publishes reach the other nodes immediately, as if the managers had distributed them.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from functools import partial

import trio

from swarm.actors.tunnel.messages import TunnelRequirements, Underlay
from swarm.actors.tunnel.tunnel import TunnelActor
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.networks.tunnels import TunnelKeyPair
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.links import NetworkDevices
from swarm.ports.wireguard import WireGuard
from swarm.runtime import Ref, Scope
from tests.lab.host import run
from tests.lab.network import Network, new_network

NETWORK, DEVICE = 7, "swarm4-7"
MTU = 1370
SOCKETS = "/run/wireguard"
"""The directory of the `wireguard-go` sockets. Network namespaces would share it, so each host mounts its own."""


class MemoryKeys:
    """An in-memory key store that survives restarts of the actor."""

    def __init__(self) -> None:
        self.keys: tuple[TunnelKeyPair, ...] = ()
        self.nodes: frozenset[NodeId] = frozenset()

    def load_tunnel_keys(self) -> tuple[TunnelKeyPair, ...]:
        return self.keys

    def save_tunnel_keys(self, keys: tuple[TunnelKeyPair, ...]) -> None:
        self.keys = keys

    def load_tunnel_nodes(self) -> frozenset[NodeId]:
        return self.nodes

    def save_tunnel_nodes(self, nodes: frozenset[NodeId]) -> None:
        self.nodes = nodes


class Box:
    """One test host, implemented as a network namespace."""

    def __init__(self, network: Network, number: int) -> None:
        self.space, self.number, self.id = network.add_host(number), NodeNumber(number), NodeId(f"n{number}")
        self.host, self.address = network.get_address(number), f"10.64.{number}.1"
        self.space.configure(
            f"link add {DEVICE} mtu {MTU} type vxlan id {NETWORK} dstport {VXLAN_PORT}",
            f"addr add {self.address}/16 dev {DEVICE}",
            f"link set {DEVICE} up",
        )
        enter = f"mkdir -p {SOCKETS} && mount -t tmpfs none {SOCKETS} && echo ready && exec sleep 3600"
        command = ["ip", "netns", "exec", self.space.name, "unshare", "--mount", "sh", "-c", enter]
        self._holder = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self._holder.stdout is not None and self._holder.stdout.readline() == b"ready\n"
        self.inside = (*self.space.inside, f"--mount=/proc/{self._holder.pid}/ns/mnt")
        opener = self.space.open_socket
        self.links, self.devices = NetworkDevices(self.inside, opener), WireGuard(self.inside, opener)
        self.store, self.underlay = MemoryKeys(), Underlay()
        self.tunnel: Ref | None = None

    @property
    def peer(self) -> NetworkPeer:
        """The peer record that the managers send to the other nodes."""
        return NetworkPeer(self.id, self.host, self.number, keys=self.underlay.published)

    def ip(self, *arguments: str) -> str:
        return self.space.run("ip", *arguments)

    def python(self, code: str, *arguments: str) -> subprocess.Popen[str]:
        """Start a Python program on this host."""
        command = [*self.inside, "python3", "-c", code, *arguments]
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def hosts(self) -> str:
        """Return the forwarding database of the VXLAN device, which shows where the network's packets are sent."""
        return self.space.run("bridge", "fdb", "show", "dev", DEVICE)

    def watch(self) -> None:
        """Start counting the packets that leave the host unencrypted."""
        rule = f"oifname net udp dport {VXLAN_PORT} counter"
        chain = f"chain out {{ type filter hook output priority 0; {rule}; }}"
        run(*self.inside, "nft", f"table inet watch {{ {chain}; }}")

    def plain(self) -> int:
        """Return the number of cluster network packets that have left the host unencrypted."""
        return int(re.findall(r"counter packets (\d+)", run(*self.inside, "nft", "list table inet watch"))[0])

    def close(self) -> None:
        for pid in run("ip", "netns", "pids", self.space.name).split():
            os.kill(int(pid), signal.SIGKILL)
        self._holder.communicate()


@contextmanager
def boxes(count: int) -> Iterator[list[Box]]:
    """Create `count` hosts on one bridge and yield them."""
    with new_network() as network, ExitStack() as stack:
        yield [stack.enter_context(closing(Box(network, number))) for number in range(1, count + 1)]


class Managers:
    """A stand-in for the managers that sends each node its peers and keeps its VXLAN device up to date."""

    def __init__(self, boxes: Sequence[Box]) -> None:
        self.boxes = list(boxes)
        self.news = trio.Event()

    def ring(self) -> None:
        self.news.set()

    async def run(self) -> None:
        """Propagate changes to all hosts until canceled."""
        while True:
            self.news = trio.Event()
            for box in self.boxes:
                others = frozenset(other.peer for other in self.boxes if other is not box)
                box.underlay.set_requirements(
                    "networks", TunnelRequirements(box.number, others, frozenset({VXLAN_PORT}))
                )
            for box in self.boxes:
                hosts = {
                    box.underlay.get_peer_address(other.id, other.host) for other in self.boxes if other is not box
                }
                await box.links.set_hosts(DEVICE, hosts)
            await self.news.wait()


@asynccontextmanager
async def cluster(scope: Scope, boxes: Sequence[Box]) -> AsyncIterator[Managers]:
    """Start a tunnel actor on each host, and distribute their peer records until the context exits."""
    managers = Managers(boxes)
    async with trio.open_nursery() as nursery:
        for box in boxes:
            box.underlay.on_change.append(managers.ring)
            make = partial(
                TunnelActor,
                box.underlay,
                box.devices,
                box.store,
                managers.ring,
                _resolve_to_self,
                SystemClock(),
                SystemEntropy(),
            )
            box.tunnel = await scope.start(f"tunnel-{box.number}", make)
        nursery.start_soon(managers.run)
        yield managers
        nursery.cancel_scope.cancel()


async def _resolve_to_self(host: str) -> str:
    return host


async def wait_for_condition(holds: object, what: str, seconds: float = 60) -> None:
    """Poll until the zero-argument function `holds` returns true."""
    assert callable(holds)
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        await trio.sleep(0.05)


def is_fully_connected(nodes: Sequence[Box]) -> bool:
    """Return True if every node reaches every other node through a tunnel."""
    return all(one.underlay.has_working_tunnel(other.id) for one in nodes for other in nodes if one is not other)


def is_fully_encrypted(nodes: Sequence[Box]) -> bool:
    """Return True if all traffic of the cluster network goes through the tunnels."""
    return is_fully_connected(nodes) and not any("198.18." in node.hosts() for node in nodes)
