"""Measures the leader's CPU time for `swarm what-if lose`. The targets are 1 s in total and 25 ms per turn.

`python -m benchmarks.foresight` uses 1,000 nodes and 10,000 tasks of 10 or 1,000 services. A turn is the work that the
leader does before it yields to other work.
"""

from __future__ import annotations

import gc
import time

from benchmarks._scale import scaled
from swarm.actors.node.daemon import GC_THRESHOLDS
from swarm.model.changes import Create, Transaction
from swarm.model.ids import Instant, NodeId, RaftId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import ManagerStatus, Node, NodeDescription, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.what_if.predict import WhatIfScenario, predict_scenario
from swarm.plan.what_if.results import WhatIfResult
from swarm.ports.entropy import SystemEntropy

NODES = scaled(1_000, 10)
TASKS = scaled(10_000, 100)
SERVICES = scaled((10, 1_000), (1, 10))
NOW = Instant(1_800_000_000.0)


def build_store(services: int) -> Store:
    """Return a store in which all tasks are running."""
    store, groups = Store(), list[Transaction]()
    for number in range(NODES):
        id, manager = NodeId(f"n{number}"), None if number else ManagerStatus(RaftId(1), "n0:4242")
        description = NodeDescription(hostname=id, executors=("process",))
        groups.append((Create(Node(id, description=description, status=NodeStatus(NodeState.READY), manager=manager)),))
    for number in range(services):
        spec = ServiceSpec(f"web-{number}", TaskSpec(ProcessSpec(("sleep", "1"))), Replicated(TASKS // services))
        service = Service(ServiceId(f"s{number}"), spec)
        groups.append((Create(service), Create(Revision(service.id, RevisionNumber(1), spec))))
    running = TaskStatus(TaskState.RUNNING)
    for number in range(TASKS):
        of, slot = divmod(number, TASKS // services)
        node = NodeId(f"n{number % NODES}")
        task = Task(TaskId(f"t{number}"), ServiceId(f"s{of}"), RevisionNumber(1), Slot(slot + 1), node, status=running)
        groups.append((Create(task),))
    results, _ = store.apply(groups, Version(1))
    assert not any(results), "everything was created"
    return store


def simulate_node_loss(store: Store) -> tuple[WhatIfResult, list[float]]:
    """Run a what-if for the loss of one node. Return the result and the seconds of each turn."""
    turns: list[float] = []
    began = time.thread_time()
    work = predict_scenario(
        store.dump(), store.version, WhatIfScenario(frozenset({NodeId("n3")})), NOW, SystemEntropy()
    )
    while True:
        try:
            next(work)
        except StopIteration as end:
            return end.value, [*turns, time.thread_time() - began]
        turns.append(time.thread_time() - began)
        began = time.thread_time()


def main() -> None:
    """Print one line per cluster shape."""
    gc.set_threshold(*GC_THRESHOLDS)
    print(f"{'nodes':>6} {'tasks':>7} {'services':>8} {'moved':>6} {'in all ms':>10} {'longest turn ms':>16}")
    for services in SERVICES:
        store = build_store(services)
        gc.collect()
        gc.freeze()  # as the daemon does
        found, turns = simulate_node_loss(store)
        moved = sum(bool(task.to) for task in found.tasks)
        assert moved == TASKS // NODES, found
        print(f"{NODES:>6} {TASKS:>7} {services:>8} {moved:>6} {sum(turns) * 1e3:>10.0f} {max(turns) * 1e3:>16.1f}")


if __name__ == "__main__":
    main()
