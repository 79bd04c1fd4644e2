"""Machines for tests of encrypted tunnels: network namespaces on one wire, each with a node's actor `tunnel`.

A VXLAN device in each stands for a network of the cluster, with one address for the node's containers. Keys that a node
publishes reach the others at once, as the managers would tell them.
"""

from __future__ import annotations

import os
import re
import secrets
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial

import trio

from swarm.actors.tunnel.messages import Underlay, Wanted
from swarm.actors.tunnel.tunnel import Tunnel
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.networks.tunnels import OwnKey
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.links import Devices
from swarm.ports.wireguard import WireGuard
from swarm.runtime import Ref, Scope
from tests.executors.docker.machines import run
from tests.ports.spaces import Space

NETWORK, DEVICE = 7, "swarm4-7"
MTU = 1370
SOCKETS = "/run/wireguard"
"""Where `wireguard-go` listens: one directory for all namespaces, so each box has its own."""


class MemoryKeys:
    """Keys that outlive the actor."""

    def __init__(self) -> None:
        self.keys: tuple[OwnKey, ...] = ()
        self.nodes: frozenset[NodeId] = frozenset()

    def tunnel_keys(self) -> tuple[OwnKey, ...]:
        return self.keys

    def save_tunnel_keys(self, keys: tuple[OwnKey, ...]) -> None:
        self.keys = keys

    def tunnel_nodes(self) -> frozenset[NodeId]:
        return self.nodes

    def save_tunnel_nodes(self, nodes: frozenset[NodeId]) -> None:
        self.nodes = nodes


class Box:
    """One machine."""

    def __init__(self, space: str, number: int) -> None:
        self.space, self.number, self.id = space, NodeNumber(number), NodeId(f"n{number}")
        self.host, self.address = f"198.18.79.{number}", f"10.64.{number}.1"
        run("ip", "netns", "add", space)
        enter = f"mkdir -p {SOCKETS} && mount -t tmpfs none {SOCKETS} && echo ready && exec sleep 3600"
        command = ["ip", "netns", "exec", space, "unshare", "--mount", "sh", "-c", enter]
        self._holder = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self._holder.stdout is not None and self._holder.stdout.readline() == b"ready\n"
        self.inside = ("nsenter", f"--mount=/proc/{self._holder.pid}/ns/mnt", f"--net=/run/netns/{space}")
        opener = Space(space).open_socket
        self.links, self.devices = Devices(self.inside, opener), WireGuard(self.inside, opener)
        self.store, self.underlay = MemoryKeys(), Underlay()
        self.tunnel: Ref | None = None
        self.ip("link", "set", "lo", "up")

    @property
    def peer(self) -> NetworkPeer:
        """What the managers tell others."""
        return NetworkPeer(self.id, self.host, self.number, keys=self.underlay.published)

    def ip(self, *arguments: str) -> str:
        return run("ip", "-n", self.space, *arguments)

    def wire(self, hub: str) -> None:
        """Connect the machine, and make its part of the network."""
        run(
            "ip",
            "-n",
            hub,
            "link",
            "add",
            f"to{self.number}",
            "type",
            "veth",
            "peer",
            "name",
            "net",
            "netns",
            self.space,
        )
        run("ip", "-n", hub, "link", "set", f"to{self.number}", "master", "wire", "up")
        self.ip("addr", "add", f"{self.host}/24", "dev", "net")
        self.ip("link", "set", "net", "up")
        vxlan = ("type", "vxlan", "id", str(NETWORK), "dstport", str(VXLAN_PORT))
        self.ip("link", "add", DEVICE, "mtu", str(MTU), *vxlan)
        self.ip("addr", "add", f"{self.address}/16", "dev", DEVICE)
        self.ip("link", "set", DEVICE, "up")

    def python(self, code: str, *arguments: str) -> subprocess.Popen[str]:
        """A program on this machine."""
        command = [*self.inside, "python3", "-c", code, *arguments]
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def hosts(self) -> str:
        """Where the network's packets are sent."""
        return run("bridge", "-n", self.space, "fdb", "show", "dev", DEVICE)

    def watch(self) -> None:
        """Count from now on what leaves unencrypted."""
        rule = f"oifname net udp dport {VXLAN_PORT} counter"
        chain = f"chain out {{ type filter hook output priority 0; {rule}; }}"
        run(*self.inside, "nft", f"table inet watch {{ {chain}; }}")

    def plain(self) -> int:
        """How many packets of the network have left unencrypted."""
        return int(re.findall(r"counter packets (\d+)", run(*self.inside, "nft", "list table inet watch"))[0])

    def close(self) -> None:
        for pid in run("ip", "netns", "pids", self.space).split():
            os.kill(int(pid), signal.SIGKILL)
        self._holder.communicate()
        subprocess.run(["ip", "netns", "delete", self.space], capture_output=True)


@contextmanager
def boxes(count: int) -> Iterator[list[Box]]:
    """That many machines on a wire."""
    mark = f"swarm-test-{secrets.token_hex(4)}"
    made: list[Box] = []
    run("ip", "netns", "add", f"{mark}-hub")
    try:
        run("ip", "-n", f"{mark}-hub", "link", "add", "wire", "type", "bridge")
        run("ip", "-n", f"{mark}-hub", "link", "set", "wire", "up")
        for number in range(1, count + 1):
            made.append(Box(f"{mark}-{number}", number))
            made[-1].wire(f"{mark}-hub")
        yield made
    finally:
        for box in made:
            box.close()
        subprocess.run(["ip", "netns", "delete", f"{mark}-hub"], capture_output=True)


class Managers:
    """Tell each node about the others, and keep its network's device up to date."""

    def __init__(self, boxes: Sequence[Box]) -> None:
        self.boxes = list(boxes)
        self.news = trio.Event()

    def ring(self) -> None:
        self.news.set()

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            self.news = trio.Event()
            for box in self.boxes:
                others = frozenset(other.peer for other in self.boxes if other is not box)
                box.underlay.want("networks", Wanted(box.number, others, frozenset({VXLAN_PORT})))
            for box in self.boxes:
                hosts = {box.underlay.address_of(other.id, other.host) for other in self.boxes if other is not box}
                await box.links.set_hosts(DEVICE, hosts)
            await self.news.wait()


@asynccontextmanager
async def cluster(scope: Scope, boxes: Sequence[Box]) -> AsyncIterator[Managers]:
    """The nodes' actors run, and hear of each other."""
    managers = Managers(boxes)
    async with trio.open_nursery() as nursery:
        for box in boxes:
            box.underlay.on_change.append(managers.ring)
            make = partial(
                Tunnel, box.underlay, box.devices, box.store, managers.ring, _same, SystemClock(), SystemEntropy()
            )
            box.tunnel = await scope.start(f"tunnel-{box.number}", make)
        nursery.start_soon(managers.run)
        yield managers
        nursery.cancel_scope.cancel()


async def _same(host: str) -> str:
    return host


async def until(holds: object, what: str, seconds: float = 60) -> None:
    """Wait for a condition, a function without arguments."""
    assert callable(holds)
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        await trio.sleep(0.05)


def all_reached(nodes: Sequence[Box]) -> bool:
    """Whether every node sends to every other one through a tunnel."""
    return all(one.underlay.is_reached(other.id) for one in nodes for other in nodes if one is not other)
