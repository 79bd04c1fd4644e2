"""How long does a scrape of `/metrics` keep a leader's event loop busy? Milliseconds; the bar is 20 with 10,000 tasks.

`python -m benchmarks.scrape`: 1,000 nodes, 50 of them down, and tasks of 10 or 1,000 services. *first* counts all tasks, in
slices; *change* is what each later change of a task adds while somebody scrapes; *scrape* makes the numbers of a leader and
writes them as text. All are processor time of this thread, so without what other programs take. Not there: the status
of the node's own agent and Raft member, and sending the text.
"""

from __future__ import annotations

import gc
import statistics
import time

from benchmarks._scale import scaled
from swarm.actors.meters import LOOP_S, Histogram, Meters
from swarm.actors.node.daemon import GC_THRESHOLDS
from swarm.actors.web import families
from swarm.actors.web.exposition import written
from swarm.model.changes import Advance, Create, Group
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.progress.tally import Tally
from swarm.ports.system.own_usage import Usage
from swarm.wire.messages.node import NodeStatusView

NODES = scaled(1_000, 10)
ROUNDS = scaled(200, 2)
SHAPES = scaled([(10_000, 10), (10_000, 1_000), (100_000, 1_000)], [(100, 10)])
DOWN_SHARE = 20
STATUS = NodeStatusView(
    "1", NodeId("n0"), "c", "n0", "manager", "ready", 1, "/", "a:1", "a:1", (), (), Instant(0.0), 10, NodeId("n0")
)


def filled(tasks: int, services: int) -> Store:
    """A store in which all tasks run."""
    store, groups = Store(), list[Group]()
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


def scrape(store: Store, tally: Tally) -> str:
    """The text that a leader sends."""
    meters, delay = Meters(), Histogram(LOOP_S)
    found = [
        *families.of_node(STATUS, "", Usage(), {}, delay),
        *families.of_manager(STATUS, meters, Usage()),
        *families.of_leader(store, tally, meters, 0),
    ]
    return written(found, openmetrics=True)


def main() -> None:
    """Print a line for each shape."""
    gc.set_threshold(*GC_THRESHOLDS)
    print(f"{'tasks':>8} {'services':>8} {'first ms':>9} {'change us':>9} {'scrape p50':>10} {'p99 ms':>7} {'KB':>6}")
    for tasks, services in SHAPES:
        store, tally = filled(tasks, services), Tally()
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
