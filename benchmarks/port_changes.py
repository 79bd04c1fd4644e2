"""Measures how quickly a change to one task reaches the nftables rules of all nodes.

    python -m benchmarks.port_changes [ROUNDS]      # as root; about a minute

Five nodes, each in its own network namespace, run one task each of a service with a published port. The tasks are
killed one by one. `nft monitor` shows when each node's tables are updated, first to remove the task and then to add its
replacement. The time is measured from when the leader accepts the task's new state, so it includes the commit.
"""

from __future__ import annotations

import os
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from threading import Thread
from typing import Any

from benchmarks._scale import scaled
from swarm.testing.daemons import wait_until
from tests.dataplane.lab import READY_S, Lab, lab
from tests.lab.engines import Machine
from tests.needs import explain_unmet

NAMES = ("a", "b", "c", "d", "e")[: scaled(5, 2)]
ROUNDS = scaled(10, 1)
PORT = 8080


class NftMonitor:
    """A recorder of the changes to one host's nftables."""

    def __init__(self, machine: Machine) -> None:
        self._seen: list[tuple[float, str]] = []
        self._process = subprocess.Popen(
            [*machine.inside, "nft", "monitor", "elements"], stdout=subprocess.PIPE, text=True
        )
        self._reader = Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self._seen.append((time.time(), line))

    def led_to(self, count: int, since: float) -> float | None:
        """Return the first time after `since` at which the port routed to `count` tasks, or None."""
        wanted = f"add element ip swarm-mesh ports {{ tcp . {PORT} : goto pick-{count} }}"
        return next((at for at, line in self._seen if at >= since and line.startswith(wanted)), None)

    def close(self) -> None:
        """Stop the monitor process."""
        self._process.terminate()
        self._reader.join()
        self._process.wait()


@contextmanager
def monitor_all_nodes(nodes: Lab) -> Iterator[dict[str, NftMonitor]]:
    """Monitor the nftables of all nodes, and yield the monitors by node name."""
    made = {name: NftMonitor(machine) for name, machine in nodes.on.items()}
    try:
        yield made
    finally:
        for each in made.values():
            each.close()


def tasks(nodes: Lab) -> dict[str, Any]:
    """Return the service's tasks by ID."""
    return {view["task"]["id"]: view["task"] for view in nodes.json("svc", "ps", "web")}


def wait_until_all_route_to(count: int, tables: Collection[NftMonitor], since: float) -> float:
    """Wait until all these nodes route the port to `count` tasks, and return the time at which the last one did."""
    wait_until(lambda: all(table.led_to(count, since) for table in tables), "all tables follow", READY_S)
    return max(table.led_to(count, since) or 0 for table in tables)


def replace(nodes: Lab, tables: Mapping[str, NftMonitor], name: str) -> tuple[float, float]:
    """Kill the task on node `name`.

    Return the seconds that all nodes took to remove it, and the seconds that the other nodes took to route to its
    replacement.
    """
    node_id = nodes.json("node", "inspect", name)[0]["node"]["id"]
    before, began = tasks(nodes), time.time()
    (killed,) = [
        task["id"] for task in before.values() if task["node_id"] == node_id and task["status"]["state"] == "running"
    ]
    os.kill(before[killed]["status"]["pid"], signal.SIGKILL)
    gone = wait_until_all_route_to(len(tables) - 1, tables.values(), began)
    # the task's own node also waits for the program to be ready
    others = [table for other, table in tables.items() if other != name]
    come = wait_until_all_route_to(len(tables), others, gone)
    after = tasks(nodes)
    (new,) = after.keys() - before.keys()
    return gone - after[killed]["status"]["applied_at"], come - after[new]["status"]["applied_at"]


def main(rounds: int) -> None:
    """Run the measurement and print the results."""
    with lab(names=NAMES) as nodes:
        nodes.serve("web", PORT, "--restart-delay", "1s")
        with monitor_all_nodes(nodes) as tables:
            found = [replace(nodes, tables, NAMES[number % len(NAMES)]) for number in range(rounds)]
    gone, come = zip(*found, strict=True)
    for what, times in (("a task less, on all nodes", gone), ("a task more, on all other nodes", come)):
        print(f"{what}: median {statistics.median(times) * 1000:.0f} ms, max {max(times) * 1000:.0f} ms")


if __name__ == "__main__":
    if why := explain_unmet("own-engine"):
        print(f"nothing is measured: {why}")
    else:
        main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS)
