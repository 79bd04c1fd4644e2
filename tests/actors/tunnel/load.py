"""Rotates the keys of all nodes while datagrams flow between them, and counts the lost datagrams.

It first measures throughput with and without a tunnel.

    python -m tests.actors.tunnel.load 100000

Three hosts are created as network namespaces, each running the real `tunnel` actor. Every node sends to every other
node at a steady rate. Requires root, nftables, wireguard-tools, and either kernel WireGuard or wireguard-go.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Sequence

import trio
from attrs import define

from swarm.actors.tunnel.messages import TunnelKeySettings
from swarm.runtime import open_scope
from tests.actors.tunnel.boxes import DEVICE, Box, boxes, cluster, is_fully_connected, wait_for_condition

RATE = 400
"""Datagrams per second from each node to each other node, well below the rate at which `wireguard-go` saturates and
drops packets.
"""
UNDER_WAY_S = 30
"""Seconds after the last send at which a datagram that has not arrived counts as lost."""
RECEIVE = """
import socket, sys
wanted, heard, taken = int(sys.argv[2]), set(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
taken.setsockopt(socket.SOL_SOCKET, 33, 1 << 24)  # SO_RCVBUFFORCE
taken.bind((sys.argv[1], 9))
print("ready", flush=True)
while len(heard) < wanted and (got := taken.recvfrom(2048))[0] != b"end":
    heard.add((got[1][0], got[0]))
print(len(heard), flush=True)
"""
SEND = """
import socket, sys, time
count, rate, others = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
out = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
for number in range(count):
    time.sleep(1 / rate)  # a late sender does not catch up: a burst would fill the sockets of `wireguard-go`
    for other in others:
        out.sendto(b"%0100d" % number, (other, 9))
"""


TAKE = """
import socket, sys
with socket.create_server((sys.argv[1], 10)) as server:
    print("ready", flush=True)
    taken = server.accept()[0]
while taken.recv(1 << 20):
    pass
taken.sendall(b"all")
"""
GIVE = """
import socket, sys, time
with socket.create_connection((sys.argv[1], 10)) as out:
    size, began = 0, time.monotonic()
    while time.monotonic() < began + 3:
        size += out.send(bytes(1 << 16))
    out.shutdown(socket.SHUT_WR)
    out.recv(3)
    print(size / (time.monotonic() - began) / 1e6)
"""


def measure_throughput(sender: Box, receiver: Box) -> float:
    """Return the throughput of one TCP connection over the cluster network, in MB/s."""
    taker = receiver.python(TAKE, receiver.address)
    assert taker.stdout is not None and taker.stdout.readline() == "ready\n"
    text = sender.python(GIVE, receiver.address).communicate()[0]
    taker.communicate()
    return float(text)


@define
class Result:
    """The results of one load run."""

    sent: int
    lost: int
    rotations: int
    """The number of keys that were rotated."""
    plain: int
    """The number of datagrams that left a host unencrypted."""
    seconds: float


def is_fully_encrypted(nodes: Sequence[Box]) -> bool:
    """Return True if all traffic of the cluster network goes through the tunnels."""
    return is_fully_connected(nodes) and not any("198.18." in node.hosts() for node in nodes)


async def replace_keys(nodes: Sequence[Box]) -> None:
    """Rotate the keys of all nodes at once, and wait until the old keys are withdrawn."""
    wanted = max(key.generation for node in nodes for key in node.store.keys) + 1
    for node in nodes:
        assert node.tunnel is not None
        node.tunnel.offer(TunnelKeySettings(wanted, 24 * 3600.0))
    await wait_for_condition(
        lambda: all([key.generation for key in node.store.keys] == [wanted] for node in nodes), "new keys"
    )


async def rotate_under_load(nodes: Sequence[Box], datagrams: int, rate: int = RATE) -> Result:
    """Send about `datagrams` datagrams, and rotate all keys repeatedly until they have been sent."""
    flows = len(nodes) * (len(nodes) - 1)
    each = -(-datagrams // flows)
    async with open_scope("load") as scope, cluster(scope, nodes):
        await wait_for_condition(lambda: is_fully_encrypted(nodes), "the network is led through the tunnels")
        for node in nodes:
            node.watch()
        receivers = [node.python(RECEIVE, node.address, str(each * (len(nodes) - 1))) for node in nodes]
        for receiver in receivers:
            assert receiver.stdout is not None and receiver.stdout.readline() == "ready\n"
        began = time.monotonic()
        senders = [
            node.python(SEND, str(each), str(rate), *(other.address for other in nodes if other is not node))
            for node in nodes
        ]
        rotations = 0
        while any(sender.poll() is None for sender in senders):
            await replace_keys(nodes)
            rotations += len(nodes)
        seconds = time.monotonic() - began
        for sender in senders:
            sender.communicate()
        with trio.move_on_after(UNDER_WAY_S):
            while any(receiver.poll() is None for receiver in receivers):
                await trio.sleep(0.05)
        heard = sum(_stop(node, receiver) for node, receiver in zip(nodes, receivers, strict=True))
    return Result(each * flows, each * flows - heard, rotations, sum(node.plain() for node in nodes), seconds)


def _stop(node: Box, receiver: subprocess.Popen[str]) -> int:
    """Stop a receiver and return how many datagrams it got. A receiver that got them all has already exited."""
    if receiver.poll() is None:
        end = f"import socket; socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(b'end', ('{node.address}', 9))"
        node.python(end).communicate()
    return int(receiver.communicate()[0])


async def main() -> None:
    """Run the load test once and print the results."""
    with boxes(3) as nodes:
        for one, other in (nodes[:2], nodes[1::-1]):
            await one.links.set_hosts(DEVICE, {other.host})
        plain = measure_throughput(nodes[0], nodes[1])
        async with open_scope("throughput") as scope, cluster(scope, nodes):
            await wait_for_condition(lambda: is_fully_encrypted(nodes), "the network is led through the tunnels")
            inside = measure_throughput(nodes[0], nodes[1])
            by = "wireguard-go" if nodes[0].underlay.is_slow else "the kernel"
        print(f"one TCP connection: {plain:,.0f} MB/s unencrypted, {inside:,.0f} MB/s encrypted by {by}")
        result = await rotate_under_load(nodes, int(sys.argv[1]) if sys.argv[1:] else 100_000)
    print(f"{result.lost} of {result.sent:,} datagrams lost, {result.plain} unencrypted")
    print(f"{result.rotations} keys replaced in {result.seconds:.0f} s")


if __name__ == "__main__":
    trio.run(main)
