"""Measures the throughput of one TCP connection over a cluster network, with and without an encrypted tunnel.

The hosts are network namespaces, each running the real `tunnel` actor. The benchmark requires root, nftables,
wireguard-tools, and either kernel WireGuard or wireguard-go.
"""

from __future__ import annotations

import trio

from benchmarks._scale import scaled
from swarm.runtime import open_scope
from tests.actors.tunnel.boxes import DEVICE, Box, boxes, cluster, is_fully_encrypted, wait_for_condition
from tests.needs import explain_unmet

DURATION_S = scaled(3.0, 0.2)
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
    while time.monotonic() < began + float(sys.argv[2]):
        size += out.send(bytes(1 << 16))
    out.shutdown(socket.SHUT_WR)
    out.recv(3)
    print(size / (time.monotonic() - began) / 1e6)
"""


def measure_throughput(sender: Box, receiver: Box) -> float:
    """Return the throughput of one TCP connection over the cluster network, in MB/s."""
    taker = receiver.python(TAKE, receiver.address)
    assert taker.stdout is not None and taker.stdout.readline() == "ready\n"
    text = sender.python(GIVE, receiver.address, str(DURATION_S)).communicate()[0]
    taker.communicate()
    return float(text)


async def main() -> None:
    """Measure both paths and print the results."""
    with boxes(2) as nodes:
        for one, other in (nodes, nodes[::-1]):
            await one.links.set_hosts(DEVICE, {other.host})
        plain = measure_throughput(nodes[0], nodes[1])
        async with open_scope("throughput") as scope, cluster(scope, nodes):
            await wait_for_condition(lambda: is_fully_encrypted(nodes), "the network is led through the tunnels")
            inside = measure_throughput(nodes[0], nodes[1])
            by = "wireguard-go" if nodes[0].underlay.is_slow else "the kernel"
        print(f"one TCP connection: {plain:,.0f} MB/s unencrypted, {inside:,.0f} MB/s encrypted by {by}")


if __name__ == "__main__":
    if why := explain_unmet("wireguard"):
        print(f"nothing is measured: {why}")
    else:
        trio.run(main)
