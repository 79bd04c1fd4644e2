"""Measures a manager's resident memory (MB) over rounds of `svc create` and `svc rm`, to detect leaks.

The target is flat memory usage. Each round creates a service with one process task, waits until it is running, removes
it, and waits until it is gone, which writes about fifteen log entries. Everything that may grow is bounded: the log
between two snapshots, the history of terminated tasks, and the event journal, which is full after 2,500 rounds. The
snapshot interval is SWARM_CHURN_INTERVAL entries: 1,000 here, so that a run spans several snapshots, instead of the
cluster default of 10,000.
"""

from __future__ import annotations

import os
import sys
import time

from benchmarks._scale import scaled
from benchmarks.idle import resident_mb
from swarm.testing.daemons import LocalCluster, local_cluster

ROUNDS = int(os.environ.get("SWARM_CHURN_ROUNDS", scaled("1000", "10")))
PATIENCE_S = 120.0
SHOWN = 10
"""The number of result lines to print."""
INTERVAL_ENTRIES = int(os.environ.get("SWARM_CHURN_INTERVAL", "1000"))


def main() -> None:
    """Print the memory usage of a manager and a worker, and the growth per round. The first third of the rounds is warm-up."""
    with local_cluster() as cluster:
        cluster.start("manager")
        cluster.start("worker")
        cluster.run("cluster", "update", "--snapshot-interval", str(INTERVAL_ENTRIES), node="manager")
        cluster.run("node", "drain", "manager", node="manager")
        run_rounds(cluster)


def run_rounds(cluster: LocalCluster) -> None:
    """Run all rounds over one connection, and sample memory usage between them."""
    from swarm.commands.services.spec import build_new_spec
    from swarm.wire.client import LocalClient
    from swarm.wire.messages.control import CreateService, RemoveService, WatchService

    pids = {name: cluster.pid(name) for name in ("manager", "worker")}
    seen: dict[str, list[tuple[int, float]]] = {name: [] for name in pids}
    began = time.perf_counter()
    with LocalClient(cluster.socket("manager")) as client:
        for done in range(ROUNDS + 1):
            if done % max(1, ROUNDS // SHOWN) == 0:
                for name, pid in pids.items():
                    seen[name].append((done, resident_mb(pid)))
                figures = "   ".join(f"{name} {series[-1][1]:6.1f} MB" for name, series in seen.items())
                print(f"after {done:5} rounds   {figures}   {time.perf_counter() - began:6.1f} s")
                sys.stdout.flush()
            if done == ROUNDS:
                break
            spec = build_new_spec({"name": f"round-{done}", "replicas": 1, "stop_grace_period": "1s"}, ["sleep", "600"])
            written = client.ask(CreateService(spec), timeout_s=PATIENCE_S)
            for progress in client.stream(WatchService(written.service.id, hold_s=0.0), timeout_s=PATIENCE_S):
                if progress.converged:
                    break
            client.ask(RemoveService(spec.name), timeout_s=PATIENCE_S)
            for progress in client.stream(WatchService(written.service.id), timeout_s=PATIENCE_S):
                if progress.removed:
                    break
    for name, series in seen.items():
        late = series[len(series) // 3 :]
        grown_kb = (late[-1][1] - late[0][1]) * 1000 / max(1, late[-1][0] - late[0][0])
        print(f"{name:<10} {grown_kb:+6.1f} kB a round from round {late[0][0]} on")


if __name__ == "__main__":
    main()
