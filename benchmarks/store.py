"""Measures the store, its encodings and its disk: changes per second, microseconds per operation, and bytes per task.

The reference numbers are for SwarmKit's in-memory store (Go), taken with its own benchmarks on a similar host. They are
quoted, not measured here. Each memory result comes from a separate process. Run `python -m benchmarks.store`, or `...
store memory TASKS NODES alone|shared` for one memory result.
"""

from __future__ import annotations

import gc
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import trio

from benchmarks._scale import scaled
from swarm.model.changes import Advance, Assign, Create, Kind, Transaction, Update
from swarm.model.codec.changes import decode_transactions, encode_objects, encode_transactions
from swarm.model.codec.plain import dumps, loads
from swarm.model.ids import id_from_bytes
from swarm.model.objects import INITIAL_TASK_STATUS, Node, Revision, Service, Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.model.store.store import Store
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch
from swarm.raft.messages import Entry, EntryKind, HardState

SEED = 7
ROUNDS = scaled(9, 1)
TASK = TaskSpec(ProcessSpec(("sleep", "1")))
ASSIGNED = TaskStatus(TaskState.ASSIGNED, message="scheduler assigned the task")
NODES = scaled(10_000, 200)
BATCHES = scaled((10_000, 100_000), (200,))
COMMITS = scaled({1: 200, 16: 200, 256: 50, 1000: 50}, {1: 3, 16: 3})
"""The number of group commits to measure, keyed by entries per commit."""
SHAPES = scaled(
    [(100_000, 1_000, "shared"), (100_000, 1_000, "alone"), (1_000_000, 100_000, "shared")], [(1_000, 100, "shared")]
)


def print_result(what: str, ours: str, peer: str = "") -> None:
    """Print one result line."""
    print(f"{what:<58} {ours:>26}   {peer}", flush=True)


class Ids:
    """An ID generator that produces the same IDs in every run."""

    def __init__(self) -> None:
        self._random = random.Random(SEED)

    def new(self) -> str:
        """Return a new ID in the format of `ports.entropy`."""
        return id_from_bytes(self._random.randbytes(17))


def make_node_transactions(ids: Ids, count: int) -> list[Transaction]:
    """Return transactions that create `count` nodes."""
    return [(Create(Node(ids.new())),) for _ in range(count)]


def make_task_transactions(ids: Ids, count: int, shape: str) -> list[Transaction]:
    """Return transactions that create tasks, either all in one service or each in its own. The services' specs differ
    only by name.
    """
    if shape == "alone":
        groups: list[Transaction] = []
        for number in range(count):
            id, spec = ids.new(), ServiceSpec(f"service-{number}", TASK)
            groups.append((Create(Service(id, spec)), Create(Revision(id, 1, spec)), Create(Task(ids.new(), id, 1, 1))))
        return groups
    id, spec = ids.new(), ServiceSpec("service", TASK)
    why = TaskReason(ReasonCode.SCALED_UP, f"scaled to {count}")
    tasks = [(Create(Task(ids.new(), id, 1, slot, reason=why)),) for slot in range(1, count + 1)]
    return [(Create(Service(id, spec)), Create(Revision(id, 1, spec))), *tasks]


def make_assign_transactions(store: Store) -> list[Transaction]:
    """Return transactions that assign all pending tasks to the nodes round-robin."""
    nodes = [node.id for node in store.nodes()]
    why = TaskReason(ReasonCode.PLACED, "least loaded of the nodes that fit")
    return [
        (Assign(task.id, task.version, nodes[place % len(nodes)], ASSIGNED, (), why),)
        for place, task in enumerate(store.pending_tasks())
    ]


def time_call(work: Callable[[], object]) -> float:
    """Return the duration of one call, in seconds."""
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def format_time_per_call(work: Callable[[], object], times: int) -> str:
    """Time `work` over several rounds, and format the median and worst round in microseconds per call."""
    work()
    found = sorted(time_call(lambda: [work() for _ in range(times)]) / times * 1e6 for _ in range(ROUNDS))
    return f"{statistics.median(found):8.2f} us (worst {found[-1]:.2f})"


def measure_operations() -> None:
    """Run the equivalent of SwarmKit's store benchmark with `NODES` nodes."""
    ids, store = Ids(), Store()
    groups = make_node_transactions(ids, NODES)
    taken = time_call(lambda: [store.apply([group], at) for at, group in enumerate(groups, start=1)])
    print_result("create a node, an entry each", f"{taken / len(groups) * 1e6:8.2f} us", "SwarmKit 12 us")
    nodes = list(store.nodes())
    taken = time_call(lambda: [store.apply([(Update(node),)], store.version + 1) for node in nodes])
    print_result(
        "update a node, an entry each", f"{taken / len(nodes) * 1e6:8.2f} us", "SwarmKit 15 us, 40 us in a transaction"
    )
    print_result("get a node", format_time_per_call(lambda: store.node(nodes[NODES // 2].id), NODES), "SwarmKit 1.0 us")
    store.apply(make_task_transactions(ids, 1000, "alone"), store.version + 1)
    print_result(
        "find a service by name",
        format_time_per_call(lambda: store.get_service_by_name("Service-500"), NODES),
        "SwarmKit 0.45 us",
    )
    print_result(
        "find a node by a prefix of its id",
        format_time_per_call(lambda: list(store.find_ids_by_prefix(Kind.NODE, nodes[9].id[:6])), NODES // 10),
    )
    print_result(f"list {NODES:,} nodes", format_time_per_call(lambda: list(store.nodes()), 20), "SwarmKit 8,600 us")


def measure_batches() -> None:
    """Measure applying batches like those that planners and agents produce."""
    for count in BATCHES:
        ids, store = Ids(), Store()
        store.apply(make_node_transactions(ids, 1000), 1)
        groups = make_task_transactions(ids, count, "shared")
        taken = time_call(lambda store=store, groups=groups: store.apply(groups, 2))
        print_result(f"apply {count:,} new tasks", f"{count / taken:12,.0f} /s")
        groups = make_assign_transactions(store)
        taken = time_call(lambda store=store, groups=groups: store.apply(groups, 3))
        print_result(f"apply {count:,} assignments", f"{count / taken:12,.0f} /s", "goal 300,000/s")
        groups = make_running_transactions(store)
        taken = time_call(lambda store=store, groups=groups: store.apply(groups, 4))
        print_result(f"apply {count:,} status reports", f"{count / taken:12,.0f} /s")
        rows = store.dump()
        taken = time_call(lambda rows=rows: Store().restore(rows, 5))
        print_result(f"restore {len(rows):,} objects", f"{taken * 1000:12,.0f} ms")


def make_running_transactions(store: Store) -> list[Transaction]:
    """Return transactions that report every task as RUNNING, each with a distinct status."""
    ids = Ids()
    return [
        (Advance(task.id, status=TaskStatus(TaskState.RUNNING, 5.0 + at, "started", pid=at, handle=ids.new())),)
        for at, task in enumerate(store.tasks())
    ]


def measure_encodings() -> None:
    """Measure encoding and decoding of a single task and of batches."""
    ids = Ids()
    task = Task(ids.new(), ids.new(), 3, 2, ids.new(), status=TaskStatus(TaskState.RUNNING, 1.5, "started", pid=7))
    print_result(
        "one task to bytes and back",
        format_time_per_call(lambda: loads(dumps(task, Task), Task), 2000),
        "default cattrs 60 us",
    )
    store = Store()
    store.apply(make_node_transactions(ids, 1000), 1)
    batches = {"new tasks": make_task_transactions(ids, NODES, "shared")}
    store.apply(batches["new tasks"], 2)
    batches["assignments"] = make_assign_transactions(store)
    store.apply(batches["assignments"], 3)
    batches["status reports"] = make_running_transactions(store)
    batches["one new task"] = batches["new tasks"][1:2]
    for name, groups in batches.items():
        data = encode_transactions(groups)
        writing = statistics.median(time_call(lambda groups=groups: encode_transactions(groups)) for _ in range(ROUNDS))
        reading = statistics.median(time_call(lambda data=data: decode_transactions(data)) for _ in range(ROUNDS))
        a_change = f"{writing / len(groups) * 1e6:.2f} + {reading / len(groups) * 1e6:.2f} us"
        print_result(
            f"{len(groups):,} {name}: encode + decode a change",
            a_change,
            f"{len(data) / len(groups):.0f} bytes a change",
        )
    print_result(
        "a piece of a snapshot, 500 objects", format_time_per_call(lambda: encode_objects(store.dump()[-500:]), 5)
    )


async def measure_disk() -> None:
    """Measure durable group commits of 256-byte entries."""
    with tempfile.TemporaryDirectory() as directory:
        key = os.urandom(32)
        store = SqliteLogStore(Path(directory), key, SystemEntropy())
        await store.open()
        index = 1
        for size, commits in COMMITS.items():
            times = []
            for _ in range(commits):
                entries = tuple(Entry(index + at, 1, EntryKind.NORMAL, os.urandom(256)) for at in range(size))
                index += size
                began = time.perf_counter()
                await store.write(LogBatch(HardState(1, 1, index), entries=entries))
                times.append((time.perf_counter() - began) * 1000)
            times.sort()
            spread = f"p50 {statistics.median(times):.2f} p99 {times[int(len(times) * 0.99)]:.2f} ms"
            print_result(
                f"commit {size} entries of 256 bytes to disk",
                spread,
                f"{size * len(times) / sum(times) * 1000:,.0f} entries/s",
            )
        await store.aclose()
        again = SqliteLogStore(Path(directory), key, SystemEntropy())
        began = time.perf_counter()
        recovered = await again.open()
        print_result(
            f"open a log of {len(recovered.entries):,} entries", f"{(time.perf_counter() - began) * 1000:8.0f} ms"
        )
        await again.aclose()


def measure_memory(tasks: int, nodes: int, shape: str) -> None:
    """Print the resident memory of nodes, services and assigned tasks. The process must hold nothing else."""

    def resident() -> int:
        with Path("/proc/self/statm").open() as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGESIZE")

    ids, store = Ids(), Store()
    before = resident()
    step = 1000  # like real log entries: each batch is freed before the next one arrives
    for _ in range(0, nodes, step):
        store.apply(make_node_transactions(ids, step), store.version + 1)
    made = make_task_transactions(ids, 1 if shape == "shared" else 0, "shared")
    service = made[0][0].object.id if made else ""
    store.apply(made, store.version + 1)
    for start in range(len(made) and 1, tasks, step):
        if shape == "alone":
            groups = make_single_task_services(ids, start, step)
        else:
            groups = [
                (Create(Task(ids.new(), service, 1, start + at, status=INITIAL_TASK_STATUS)),) for at in range(step)
            ]
        store.apply(groups, store.version + 1)
    names = [node.id for node in store.nodes()]
    why = TaskReason(ReasonCode.PLACED, "least loaded of the nodes that fit")
    pending = list(store.pending_tasks())
    taken = 0.0
    for start in range(0, len(pending), step):
        part = pending[start : start + step]
        groups = [
            (Assign(it.id, it.version, names[(start + at) % nodes], ASSIGNED, (), why),) for at, it in enumerate(part)
        ]
        taken += time_call(lambda groups=groups: store.apply(groups, store.version + 1))
    del pending, part, groups, names
    gc.collect()
    used = resident() - before
    each = f"{used / 1e6:,.0f} MB, {used / len(store.tasks()):,.0f} B a task"
    peer = "SwarmKit 1,070 MB; goal 120" if tasks == 100_000 else "goal 1,000"
    print_result(f"{tasks:,} tasks on {nodes:,} nodes, {shape}", each, peer)


def make_single_task_services(ids: Ids, start: int, count: int) -> list[Transaction]:
    """Return transactions that create services with one task each, whose specs differ only by name."""
    groups: list[Transaction] = []
    for number in range(start, start + count):
        id, spec = ids.new(), ServiceSpec(f"service-{number}", TASK)
        groups.append((Create(Service(id, spec)), Create(Revision(id, 1, spec)), Create(Task(ids.new(), id, 1, 1))))
    return groups


def main(arguments: Sequence[str]) -> None:
    """Run all measurements, or a single memory measurement."""
    gc.collect()
    gc.freeze()
    gc.disable()  # the daemon raises the thresholds; a collection mid-run would only add noise
    if arguments[:1] == ["memory"]:
        measure_memory(int(arguments[1]), int(arguments[2]), arguments[3])
        return
    measure_operations()
    measure_batches()
    measure_encodings()
    trio.run(measure_disk)
    for tasks, nodes, shape in SHAPES:
        subprocess.run([sys.executable, "-m", "benchmarks.store", "memory", str(tasks), str(nodes), shape], check=True)


if __name__ == "__main__":
    main(sys.argv[1:])
