"""Measures each node's CPU time in milliseconds for one task change, when many services publish ports.

The node's actor computes the new nftables elements and applies the difference to the kernel, in a network namespace
that is deleted when this process exits. The target is 5 to 7 ms with 1,000 services of 10 tasks. Without root or nft,
only the actor's part is measured.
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
from swarm.model.states import PortProtocol
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import NftElement, build_nft_transaction, build_port_elements
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortMapping, PortPublisher
from swarm.plan.published_ports.rules import build_mesh_rules
from swarm.ports.network.tools import find_tool, run_tool
from swarm.ports.published_ports.elements import change_elements

SERVICES = scaled(1000, 20)
TASKS = 10
NODES = 10
ROUNDS = scaled(40, 2)
ME = NodeNumber(1)
INSIDE = "inside"
"""The command-line argument that indicates that this process already runs in its own network namespace."""


def make_full_update() -> MeshChange:
    """Return the full routing mesh state that a node receives at the start of a session."""
    ways = {number: (PortMapping(10_000 + number, 80),) for number in range(SERVICES)}
    return MeshChange(
        is_full=True,
        nodes=tuple(NetworkPeer(NodeId(f"n{at}"), f"10.0.0.{at}", NodeNumber(at)) for at in range(1, NODES + 1)),
        publishers=tuple(PortPublisher(f"s{number}", f"web{number}", way) for number, way in ways.items()),
        backends=tuple(
            Backend(f"s{number}.{at}", ServiceId(f"s{number}"), NodeNumber(1 + at % NODES), f"172.17.0.{2 + at}", way)
            for number, way in ways.items()
            for at in range(TASKS)
        ),
    )


def compute_elements(table: MeshTable, ports: set[tuple[PortProtocol, int]]) -> dict[NftElement, str]:
    """Return the node's nftables elements for these ports."""
    found: dict[NftElement, str] = {}
    for port in ports:
        found.update(build_port_elements(ME, port, table.list_backends(port)))
    return found


async def main(*, has_kernel: bool) -> None:
    """Run the benchmark and print the results."""
    table, whole = MeshTable(), make_full_update()
    began = time.process_time()
    full = compute_elements(table, table.apply_change(whole))
    text = build_nft_transaction({}, full)
    print(f"{SERVICES} services of {TASKS} tasks on {NODES} nodes")
    print(f"everything, in Python      {(time.process_time() - began) * 1000:8.1f} ms  ({len(text) >> 10} KiB for nft)")
    if has_kernel:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        await run_tool("nft", "-f", "-", stdin=build_mesh_rules() + text)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        by_nft_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        print(f"everything, by nft         {by_nft_s * 1000:8.1f} ms")
    own, by_kernel = [], []
    for at in range(ROUNDS):
        backend = whole.backends[at * TASKS % len(whole.backends)]
        for change in (MeshChange(gone=(backend.id,)), MeshChange(backends=(backend,))):
            port = {way.key for way in backend.ways}
            former = compute_elements(table, port)
            began = time.process_time()
            wanted = compute_elements(table, table.apply_change(change))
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
    probe = ["unshare", "--net", find_tool("nft") or "nft", "list", "tables"]
    return find_tool("unshare") is not None and subprocess.run(probe, capture_output=True).returncode == 0


if __name__ == "__main__":
    if INSIDE not in sys.argv and can_measure_kernel():
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-m", "benchmarks.mesh", INSIDE])
    trio.run(partial(main, has_kernel=INSIDE in sys.argv))
