"""Measures the overhead of a published port, on the task's own node and via another node, compared with a direct
connection.

    python -m benchmarks.port_throughput [SECONDS]      # as root

The nodes are network namespaces on one host, and the client is external. Traffic between nodes is not encrypted here,
because a firewall blocks the tunnel ports. The three paths are sampled in turn, and the fastest tenth of the samples is
used, because other programs share the host.
"""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Sequence

from benchmarks._scale import scaled
from swarm.model.addresses.published_ports import MESH_DEVICE_NAME, TUNNEL_PORTS
from tests.dataplane.lab import Lab, lab
from tests.needs import explain_unmet

PORT = 8080
SECONDS = scaled(30.0, 0.5)
SIZE_MIB = 4
REQUEST = b"GET %s HTTP/1.1\r\n\r\n"


def measure(seconds: float, ways: Sequence[tuple[str, int]]) -> list[tuple[float, float, float]]:
    """Return for each address in `ways` the throughput in MB/s, and the round-trip and new-connection
    times in microseconds.
    """
    clients = [socket.create_connection(way, timeout=10) for way in ways]
    rates: list[list[float]] = [[] for _ in ways]
    trips: list[list[float]] = [[] for _ in ways]
    connects: list[list[float]] = [[] for _ in ways]
    buffer = bytearray(1 << 20)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for way, client, rate, trip, connect in zip(ways, clients, rates, trips, connects, strict=True):
            began, left = time.perf_counter(), SIZE_MIB << 20
            client.sendall(REQUEST % b"/big?%d" % SIZE_MIB)
            while left > 0:
                left -= client.recv_into(buffer)
            rate.append((SIZE_MIB << 20) / 1e6 / (time.perf_counter() - began))
            for _ in range(50):
                began = time.perf_counter()
                client.sendall(REQUEST % b"/")
                client.recv_into(buffer)
                trip.append((time.perf_counter() - began) * 1e6)
            for _ in range(10):
                began = time.perf_counter()
                with socket.create_connection(way, timeout=10) as other:
                    other.sendall(REQUEST % b"/")
                    other.recv_into(buffer)
                connect.append((time.perf_counter() - began) * 1e6)
    for client in clients:
        client.close()
    return [
        (sorted(rate)[-1 - len(rate) // 10], sorted(trip)[len(trip) // 10], sorted(connect)[len(connect) // 10])
        for rate, trip, connect in zip(rates, trips, connects, strict=True)
    ]


def compare(nodes: Lab, seconds: float) -> None:
    """Measure the three paths, and print the results with their ratios to the direct connection."""
    closed = f"udp dport {{ {', '.join(map(str, TUNNEL_PORTS))} }} drop"
    for machine in nodes.on.values():
        machine.run("nft", f"table inet closed {{ chain arrived {{ type filter hook input priority 0; {closed}; }}; }}")
    nodes.serve("web", PORT, "--constraint", "node.hostname==c")
    assert "10.127" not in nodes.on["a"].run("bridge", "fdb", "show", "dev", MESH_DEVICE_NAME), (
        "packets are not encrypted"
    )
    task, other = nodes.on["c"].address, nodes.on["a"].address
    ways = {
        "the task itself": (task, PORT + 1000),
        "its node's published port": (task, PORT),
        "by another node": (other, PORT),
    }
    with nodes.client.space.entered():
        lines = measure(seconds, list(ways.values()))
    for what, figures in zip(ways, lines, strict=True):
        rate, trip, connect = [f"{figure:,.0f}" for figure in figures]
        ratios = [f"{figure / first:.2f}" for figure, first in zip(figures, lines[0], strict=True)]
        print(f"{what:26} {rate} MB/s ({ratios[0]}), ", end="")
        print(f"round trip {trip} us ({ratios[1]}), new connection {connect} us ({ratios[2]})")


def main(seconds: float) -> None:
    """Start the lab and run the comparison."""
    with lab() as nodes:
        compare(nodes, seconds)


if __name__ == "__main__":
    if why := explain_unmet("own-engine"):
        print(f"nothing is measured: {why}")
    else:
        main(float(sys.argv[1]) if sys.argv[1:] else SECONDS)
