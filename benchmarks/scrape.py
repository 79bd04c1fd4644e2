"""Measures how many milliseconds a scrape of `/metrics` occupies the leader's event loop. The target is 20 ms with
10,000 tasks.

`python -m benchmarks.scrape` uses 1,000 nodes, 50 of them down, and tasks of 10 or 1,000 services. *first* is the
initial count of all tasks, done in slices. *change* is the added cost of each later task change while metrics are being
scraped. *scrape* computes the leader's metrics and formats them as text. All values are CPU time of this thread, which
excludes other processes. The status of the node's own agent and Raft member, and sending the text, are not measured.
"""

from __future__ import annotations

import gc
import statistics
import time

from benchmarks._scale import scaled
from swarm.actors.meters import EVENT_LOOP_DELAY_BUCKETS_S, Histogram, Meters
from swarm.actors.node.daemon import GC_THRESHOLDS
from swarm.actors.web import families
from swarm.actors.web.condition_families import collect_alert_metrics
from swarm.actors.web.exposition import render_metrics
from swarm.model.changes import Advance, Create, Transaction
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.progress.tally import TaskTally
from swarm.ports.system.own_usage import DaemonUsage
from swarm.wire.messages.node import NodeStatusView

NODES = scaled(1_000, 10)
ROUNDS = scaled(200, 2)
SHAPES = scaled([(10_000, 10), (10_000, 1_000), (100_000, 1_000)], [(100, 10)])
DOWN_SHARE = 20
STATUS = NodeStatusView(
    "1", NodeId("n0"), "c", "n0", "manager", "ready", 1, "/", "a:1", "a:1", (), (), Instant(0.0), 10, NodeId("n0")
)


def build_store(tasks: int, services: int) -> Store:
    """Return a store in which all tasks are running."""
    store, groups = Store(), list[Transaction]()
    for number in range(NODES):
        state = NodeState.READY if number % DOWN_SHARE else NodeState.DOWN
        groups.append((Create(Node(NodeId(f"n{number}"), status=NodeStatus(state))),))
    for number in range(services):
        spec = ServiceSpec(f"web-{number}", TaskSpec(ProcessSpec(("sleep", "1"))), Replicated(tasks // services))
        service = Service(ServiceId(f"s{number}"), spec)
        groups.append((Create(service), Create(Revision(service.id, RevisionNumber(1), spec))))
    running = TaskStatus(TaskState.RUNNING)
    for number in range(tasks):
        of, node = ServiceId(f"s{number % services}"), NodeId(f"n{number % NODES}")
        task = Task(TaskId(f"t{number}"), of, RevisionNumber(1), Slot(number // services + 1), node, status=running)
        groups.append((Create(task),))
    results, _ = store.apply(groups, Version(1))
    assert not any(results), "everything was created"
    return store


def scrape(store: Store, tally: TaskTally) -> str:
    """Return the metrics text that a leader would send."""
    meters, delay = Meters(), Histogram(EVENT_LOOP_DELAY_BUCKETS_S)
    found = [
        *families.collect_node_metrics(STATUS, "", DaemonUsage(), {}, delay),
        *families.collect_manager_metrics(STATUS, meters, DaemonUsage()),
        *families.collect_cluster_metrics(store, tally, meters, 0),
        *collect_alert_metrics(store),
    ]
    return render_metrics(found, openmetrics=True)


def main() -> None:
    """Print one line per cluster shape."""
    gc.set_threshold(*GC_THRESHOLDS)
    print(f"{'tasks':>8} {'services':>8} {'first ms':>9} {'change us':>9} {'scrape p50':>10} {'p99 ms':>7} {'KB':>6}")
    for tasks, services in SHAPES:
        store, tally = build_store(tasks, services), TaskTally()
        gc.collect()
        gc.freeze()  # as the daemon does
        began = time.thread_time()
        for _ in tally.build(store):
            pass
        first_s = time.thread_time() - began
        failed = TaskStatus(TaskState.FAILED)
        _, events = store.apply(
            [(Advance(TaskId(f"t{number}"), status=failed),) for number in range(tasks // 10)], Version(2)
        )
        began = time.thread_time()
        tally.apply(events, Version(2))
        change_s = (time.thread_time() - began) / len(events)
        took = []
        for _ in range(ROUNDS):
            began = time.thread_time()
            text = scrape(store, tally)
            took.append(time.thread_time() - began)
        p99 = statistics.quantiles(took, n=100)[-1]
        print(
            f"{tasks:>8} {services:>8} {first_s * 1e3:>9.1f} {change_s * 1e6:>9.2f} {statistics.median(took) * 1e3:>10.1f} "
            f"{p99 * 1e3:>7.1f} {len(text) / 1e3:>6.0f}"
        )


if __name__ == "__main__":
    main()
