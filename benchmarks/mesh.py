"""What does a change of one task cost each node, with published ports of many services? Milliseconds of processor time.

The node's actor works out the new content, and the kernel gets the difference, in a network namespace that ends with this
process. The bar: 5 to 7 ms with 1,000 services of 10 tasks. Without root or nft, only the actor's part is measured.
"""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import time
from functools import partial

import trio

from benchmarks._scale import scaled
from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.model.states import Protocol
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import Element, content_of_port, transaction
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortMapping, Publisher
from swarm.plan.published_ports.rules import rules
from swarm.ports.network.tools import path_of, run_tool
from swarm.ports.published_ports.elements import change_elements

SERVICES = scaled(1000, 20)
TASKS = 10
NODES = 10
ROUNDS = scaled(40, 2)
ME = NodeNumber(1)
INSIDE = "inside"
"""An argument: this process is in a network namespace of its own."""


def everything() -> MeshChange:
    """What a node is told at the start of a session."""
    ways = {number: (PortMapping(10_000 + number, 80),) for number in range(SERVICES)}
    return MeshChange(
        is_full=True,
        nodes=tuple(NetworkPeer(NodeId(f"n{at}"), f"10.0.0.{at}", NodeNumber(at)) for at in range(1, NODES + 1)),
        publishers=tuple(Publisher(f"s{number}", f"web{number}", way) for number, way in ways.items()),
        backends=tuple(
            Backend(f"s{number}.{at}", ServiceId(f"s{number}"), NodeNumber(1 + at % NODES), f"172.17.0.{2 + at}", way)
            for number, way in ways.items()
            for at in range(TASKS)
        ),
    )


def content(table: MeshTable, ports: set[tuple[Protocol, int]]) -> dict[Element, str]:
    """What the node has for these ports."""
    found: dict[Element, str] = {}
    for port in ports:
        found.update(content_of_port(ME, port, table.backends(port)))
    return found


async def main(*, has_kernel: bool) -> None:
    """Print the figures."""
    table, whole = MeshTable(), everything()
    began = time.process_time()
    full = content(table, table.take(whole))
    text = transaction({}, full)
    print(f"{SERVICES} services of {TASKS} tasks on {NODES} nodes")
    print(f"everything, in Python      {(time.process_time() - began) * 1000:8.1f} ms  ({len(text) >> 10} KiB for nft)")
    if has_kernel:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        await run_tool("nft", "-f", "-", stdin=rules() + text)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        by_nft_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        print(f"everything, by nft         {by_nft_s * 1000:8.1f} ms")
    own, by_kernel = [], []
    for at in range(ROUNDS):
        backend = whole.backends[at * TASKS % len(whole.backends)]
        for change in (MeshChange(gone=(backend.id,)), MeshChange(backends=(backend,))):
            port = {way.key for way in backend.ways}
            former = content(table, port)
            began = time.process_time()
            wanted = content(table, table.take(change))
            own.append((time.process_time() - began) * 1000)
            if has_kernel:
                began = time.process_time()
                await change_elements(former, wanted)
                by_kernel.append((time.process_time() - began) * 1000)
    for what, times in (("its content", own), ("its elements in the kernel", by_kernel)):
        if times:
            print(
                f"one task less or more, {what:27} median {statistics.median(times):6.2f} ms  max {max(times):6.2f} ms"
            )


def can_measure_kernel() -> bool:
    """Return whether this process can create a network namespace and use nftables in it."""
    probe = ["unshare", "--net", path_of("nft") or "nft", "list", "tables"]
    return path_of("unshare") is not None and subprocess.run(probe, capture_output=True).returncode == 0


if __name__ == "__main__":
    if INSIDE not in sys.argv and can_measure_kernel():
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-m", "benchmarks.mesh", INSIDE])
    trio.run(partial(main, has_kernel=INSIDE in sys.argv))
