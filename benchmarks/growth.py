"""Measures whether the planners' work grows faster than the cluster.

It prints CPU seconds for one size and for four times that size, so a ratio of 4 is linear. `python -m benchmarks.growth
[SIZE]` runs the real planners on a private store, as `--plan` does, without agents. Each line is one change, planned
until all planners are idle.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable

from attrs import evolve

from benchmarks._scale import scaled
from swarm.actors.manager.leader import PLANNERS
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.features import VERSION
from swarm.model.ids import ClusterId, Instant, NodeId, RevisionNumber, ServiceId
from swarm.model.objects import Cluster, Node, NodeStatus, Revision, Service
from swarm.model.specs import (
    Global,
    NodeDescription,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import NodeState
from swarm.model.store.store import Store
from swarm.plan.what_if.dry_run import DryRun
from swarm.ports.entropy import SystemEntropy

SIZE = scaled(2_000, 50)
FACTOR = 4
NOWHERE = ResourceRequirements(reservations=Resources(memory_bytes=1 << 60))
"""A memory reservation that no node can satisfy."""


class Bench:
    """A cluster with the given number of nodes and at most one service."""

    def __init__(self, nodes: int, mode: ServiceMode | None = None, resources: ResourceRequirements = NOWHERE) -> None:
        self.rehearsal = DryRun(Store(), [planner() for planner in PLANNERS], Instant(1e9), SystemEntropy())
        self.rehearsal.commit([(Create(Cluster(ClusterId("c"))),)])
        self.rehearsal.commit([(Create(_make_node(number)),) for number in range(nodes)])
        self.resources = resources
        if mode is not None:
            self.declare(mode)

    def declare(self, mode: ServiceMode, version: str = "1") -> None:
        """Create the service or write its next revision, then run the planners."""
        spec = ServiceSpec("web", TaskSpec(ProcessSpec(("server", version)), self.resources), mode)
        found = self.rehearsal.store.service(ServiceId("web"))
        number = RevisionNumber(1 if found is None else found.revision + 1)
        service = Service(ServiceId("web"), spec) if found is None else evolve(found, spec=spec, revision=number)
        written = Create(service) if found is None else Update(service)
        self.rehearsal.commit([(written, Create(Revision(service.id, number, spec)))])
        self.rehearsal.settle()

    def remove(self) -> None:
        """Remove the service, then run the planners."""
        self.rehearsal.commit([(Delete(Kind.SERVICE, "web"),)])
        self.rehearsal.settle()


def _make_node(number: int) -> Node:
    description = NodeDescription(hostname=f"n{number}", executors=("process",), version=VERSION)
    return Node(NodeId(f"n{number}"), description=description, status=NodeStatus(NodeState.READY))


def _list_scenarios(size: int) -> dict[str, tuple[Callable[[], Bench], Callable[[Bench], None]]]:
    """Return the scenarios by name, each as a factory for the initial cluster and the change to measure."""
    free = ResourceRequirements()
    many = Replicated(size)
    return {
        "create tasks": (lambda: Bench(20, None, free), lambda bench: bench.declare(many)),
        "create tasks that find no room": (lambda: Bench(20), lambda bench: bench.declare(many)),
        "update tasks that wait for room": (lambda: Bench(20, many), lambda bench: bench.declare(many, "2")),
        "scale to one": (lambda: Bench(20, many), lambda bench: bench.declare(Replicated(1))),
        "remove": (lambda: Bench(20, many), Bench.remove),
        "start a job": (lambda: Bench(20, None, free), lambda bench: bench.declare(ReplicatedJob(size, size))),
        "a task on each node": (lambda: Bench(size, None, free), lambda bench: bench.declare(Global())),
    }


def _time_scenario(size: int, what: str) -> float:
    make, change = _list_scenarios(size)[what]
    bench = make()
    began = time.process_time()
    change(bench)
    return time.process_time() - began


def main() -> None:
    """Run the benchmark and print the results."""
    size = int(sys.argv[1]) if len(sys.argv) > 1 else SIZE
    print(f"{'CPU seconds':<34} {size:>8} {FACTOR * size:>8} {'ratio':>6}")
    for what in _list_scenarios(size):
        small, large = _time_scenario(size, what), _time_scenario(FACTOR * size, what)
        print(f"{what:<34} {small:8.2f} {large:8.2f} {large / small:6.1f}", flush=True)


if __name__ == "__main__":
    main()
