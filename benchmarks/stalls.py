"""Measures stalls of the leader's event loop, in milliseconds, while 100,000 tasks are placed on 1,000 nodes.

`python -m benchmarks.stalls [--services 1]` runs a manager's actors in one process, with the daemon's garbage collector
settings: a real single Raft member on SQLite, the store, every planner in its control loop, and the dispatcher with one
session per node. It creates one service with 100,000 replicas, or several services with that total, and a client waits
for the first service as `svc create` does. The run ends when all tasks are assigned and every session has received its
assignments. TLS and WebSockets are left out, because 1,000 links in one process would mostly measure the simulated
workers.

- *loop*: how late a task that sleeps for 1 ms wakes up. This includes everything that runs in between, not just one
  turn.
- *busy*: the CPU time of this thread over the same interval, which excludes other processes on a shared host.
- *heartbeat*: the round-trip time of a heartbeat to the dispatcher. Each node sends two per heartbeat period.
- *late*: heartbeats that took longer than a tenth of a period, and nodes that were declared DOWN.

The targets are a loop p99.9 under 25 ms and no late heartbeats. The slowest individual turns are listed last.
"""

from __future__ import annotations

import argparse
import gc
import math
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import trio

from benchmarks._scale import scaled
from swarm.actors.control.streams.progress import follow_service
from swarm.actors.dispatcher.dispatcher import Dispatcher
from swarm.actors.manager.leader import PLANNERS
from swarm.actors.manager.planner_loop import ControlLoop
from swarm.actors.node.daemon import GC_THRESHOLDS, THREAD_SWITCH_INTERVAL_S
from swarm.actors.raft.member import RaftMember
from swarm.actors.raft.messages import Leadership, WatchLeadership
from swarm.actors.raft.start import MemberStartOptions
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.actors.store.store import StoreActor
from swarm.model.changes import Create, Transaction
from swarm.model.ids import ClusterId, NodeId, RaftId, RevisionNumber, ServiceId
from swarm.model.objects import Cluster, Node, NodeStatus, Revision, Service
from swarm.model.specs import NodeDescription, ProcessSpec, Replicated, Resources, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.net import DialError
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.runtime.ref import Caller, Inlet, Ref
from swarm.runtime.scope import Scope, open_scope
from swarm.runtime.trace import Trace
from swarm.wire.messages.control import WatchService
from swarm.wire.messages.dispatcher import Assignments, NodeHeartbeat, OpenSession, SessionItem, SessionOpened
from swarm.wire.messages.raft import RaftPeer

NODES = int(os.environ.get("SWARM_STALLS_NODES", scaled("1000", "10")))
TASKS = int(os.environ.get("SWARM_STALLS_TASKS", scaled("100000", "200")))
TICK_S = 0.001
HEARTBEAT_S = scaled(2.5, 0.1)
IDLE_S = scaled(3.0, 0.2)
LATE_S = 0.5
"""Seconds after which a heartbeat reply counts as late: a tenth of the default period of 5 s."""
PATIENCE_S = 600.0
SLOWEST = 8
SERVICES_A_PROPOSAL = 250


def make_service_transaction(number: int, services: int) -> Transaction:
    """Return the transaction that creates service `number` of `services`, with its share of the tasks."""
    replicas = TASKS // services + (number < TASKS % services)
    spec = ServiceSpec(f"web-{number}", TaskSpec(ProcessSpec(("sleep", "600"))), Replicated(replicas))
    service = Service(ServiceId(f"s{number}"), spec)
    return Create(service), Create(Revision(service.id, RevisionNumber(1), spec))


class SlowTurns(Trace):
    """A trace that records the slowest turn and the total time for each actor and message type."""

    def __init__(self) -> None:
        self.worst: dict[tuple[str, str], float] = {}
        self.total: dict[tuple[str, str], float] = {}
        self.on = False

    def clock(self) -> float:
        """Return the CPU time of this thread, which excludes other processes."""
        return time.thread_time()

    def on_turn_finished(self, actor: str, message: Any, caller: Caller, duration_s: float) -> None:
        """Record the duration of a turn."""
        if self.on:
            key = (actor, type(message).__name__)
            self.worst[key] = max(self.worst.get(key, 0.0), duration_s)
            self.total[key] = self.total.get(key, 0.0) + duration_s


class UnreachableLinks:
    """A stand-in for the links of a Raft member that has no peers to dial."""

    async def get_or_dial(self, address: str, *, timeout_s: float) -> Any:
        """Always raise `DialError`."""
        raise DialError(address, "a member alone")


class ProgressSink:
    """A sink for a service's progress, standing in for a client that waits for the service."""

    def on_close(self, callback: Callable[[], None]) -> None:
        """Do nothing, because this client never disconnects."""

    async def send(self, item: Any) -> None:
        """Discard the item immediately."""

    def fail(self, error: Exception) -> None:
        """Raise the error. It indicates a bug, because leadership is never lost here."""
        raise error

    def close(self) -> None:
        """Do nothing."""


class Manager:
    """The actors of a leader, and the measurements taken on them."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.late: list[float] = []
        self.busy: list[float] = []
        self.beats: list[float] = []
        self.told = 0
        self.over = trio.Event()

    async def start(self, directory: Path) -> None:
        """Bootstrap a cluster with one manager and `NODES` ready nodes, then start the leader's actors."""
        entropy, clock = SystemEntropy(), SystemClock()
        disk = SqliteLogStore(directory, entropy.bytes(32), entropy)
        me = MemberStartOptions(RaftPeer(RaftId(1), NodeId("me"), "127.0.0.1:1"), found=True)
        raft = await self.scope.start("raft", lambda: RaftMember(me, disk, UnreachableLinks(), entropy))
        self.store: Ref = await self.scope.start("store", lambda: StoreActor(raft, entropy))
        leadership = await self._leadership(raft)
        ready = NodeStatus(NodeState.READY)
        nodes = [
            Create(Node(NodeId(f"n{number}"), description=describe(number), status=ready)) for number in range(NODES)
        ]
        await self.commit((Create(Cluster(ClusterId("c"))),), tuple(nodes))
        self.dispatcher = await self.scope.start(
            "dispatcher", lambda: Dispatcher(self.store, clock, entropy, leadership.term)
        )
        for make in PLANNERS:
            planner = make()
            await self.scope.start(
                planner.name,
                lambda planner=planner: ControlLoop(planner, self.store, clock, entropy, leadership.term),  # type: ignore[misc]  # bound now
            )

    async def _leadership(self, raft: Ref) -> Leadership:
        async with raft.stream(WatchLeadership()) as inlet:
            async for leadership in inlet:
                if leadership.is_leader:
                    return leadership
        raise RuntimeError("the member ended")

    async def commit(self, *groups: Transaction) -> None:
        """Commit the transactions, and raise `RuntimeError` if any is rejected."""
        results = await self.store.ask(ProposeChanges(groups), timeout_s=PATIENCE_S)
        if any(results):
            raise RuntimeError(f"refused: {results}")

    # --- the simulated agents ---------------------------------------------------------------------------------------
    async def agent(self, number: int, inlet: Inlet[SessionItem], session_id: str, caller: Caller) -> None:
        """Simulate one agent: receive its assignments and send periodic heartbeats."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._take, inlet)
            await trio.sleep(HEARTBEAT_S * number / NODES)
            while True:
                began = time.perf_counter()
                await self.dispatcher.ask(NodeHeartbeat(session_id), timeout_s=PATIENCE_S, caller=caller)  # type: ignore[call-arg]  # a local ref
                self.beats.append(time.perf_counter() - began)
                await trio.sleep(HEARTBEAT_S)

    async def _take(self, inlet: Inlet[SessionItem]) -> None:
        async for item in inlet:
            if isinstance(item, Assignments):
                self.told += len(item.tasks)
                if self.told >= TASKS:
                    self.over.set()

    # --- the measurement --------------------------------------------------------------------------------------------
    async def tick(self) -> None:
        """Sleep for one millisecond at a time, and record how late each wakeup is."""
        while True:
            began, began_busy = time.perf_counter(), time.thread_time()
            await trio.sleep(TICK_S)
            self.busy.append(time.thread_time() - began_busy)
            self.late.append(time.perf_counter() - began - TICK_S)


def describe(number: int) -> NodeDescription:
    """Return the description that an agent reports for its node."""
    return NodeDescription(hostname=f"n{number}", resources=Resources(64_000_000_000, 1 << 38), executors=("process",))


def print_quantiles(what: str, values: Sequence[float]) -> None:
    """Print one line of quantiles in milliseconds. `values` may be empty, because placing a few tasks can finish before
    the next heartbeat.
    """
    if not values:
        print(f"{what:<22} {0:8}")
        return
    ordered = sorted(values)
    chosen = [ordered[min(len(ordered) - 1, math.ceil(share * len(ordered)) - 1)] for share in (0.5, 0.99, 0.999, 1.0)]
    print(f"{what:<22} {len(values):8} " + " ".join(f"{value * 1000:9.2f}" for value in chosen))


async def measure(directory: Path, services: int) -> None:
    """Measure the idle leader first, then the leader while it places the services' tasks."""
    trace = SlowTurns()
    async with AsyncExitStack() as stack:
        scope = await stack.enter_async_context(open_scope("manager", trace=trace))
        manager = Manager(scope)
        await manager.start(directory)
        nursery = await stack.enter_async_context(trio.open_nursery())
        for number in range(NODES):
            caller = Caller(f"n{number}", "worker", "c", "10.0.0.1:1")
            stream = manager.dispatcher.stream(OpenSession(describe(number)), window=1024, caller=caller)  # type: ignore[call-arg]  # a local ref
            inlet = await stack.enter_async_context(stream)
            opened = await inlet.receive()
            assert isinstance(opened, SessionOpened)
            nursery.start_soon(manager.agent, number, inlet, opened.session_id, caller)
        await trio.sleep(HEARTBEAT_S)
        gc.collect()
        gc.freeze()
        print(
            f"{'milliseconds':<22} {'samples':>8} " + " ".join(f"{name:>9}" for name in ("p50", "p99", "p99.9", "max"))
        )
        manager.beats.clear()
        with trio.move_on_after(IDLE_S):
            await manager.tick()
        print_quantiles("loop, idle", manager.late)
        print_quantiles("heartbeat, idle", manager.beats)
        manager.late, manager.busy, manager.beats = [], [], []
        trace.on = True
        nursery.start_soon(manager.tick)
        began = time.perf_counter()
        for first in range(0, services, SERVICES_A_PROPOSAL):
            numbers = range(first, min(services, first + SERVICES_A_PROPOSAL))
            await manager.commit(*(make_service_transaction(number, services) for number in numbers))
            if first == 0:
                waits_for = WatchService(ServiceId("s0"), hold_s=1.0)
                nursery.start_soon(follow_service, manager.store, waits_for, SystemClock(), ProgressSink())
        with trio.fail_after(PATIENCE_S):
            await manager.over.wait()
        took = time.perf_counter() - began
        view = await manager.store.ask(ReadBarrier(), timeout_s=PATIENCE_S)
        placed = sum(1 for task in view.tasks() if task.status.state is TaskState.ASSIGNED)
        if placed != TASKS:
            raise RuntimeError(f"{placed} of {TASKS} tasks are assigned")
        print_quantiles("loop, placing", manager.late)
        print_quantiles("loop, placing, busy", manager.busy)
        print_quantiles("heartbeat, placing", manager.beats)
        late = sum(1 for took_s in manager.beats if took_s > LATE_S)
        lost = sum(1 for node in view.nodes() if node.status.state is not NodeState.READY)
        print(f"late heartbeats: {late} of {len(manager.beats)}; nodes given up: {lost} of {NODES}")
        print(
            f"\n{TASKS} tasks of {services} services assigned to {NODES} nodes, on disk, every agent told: {took:.1f} s"
        )
        print(f"\n{'slowest turns, processor ms':<44} {'worst':>8} {'all, s':>8}")
        for key, worst in sorted(trace.worst.items(), key=lambda item: -item[1])[:SLOWEST]:
            print(f"{key[0] + ' ' + key[1]:<44} {worst * 1000:8.1f} {trace.total[key]:8.2f}")
        nursery.cancel_scope.cancel()


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description="Stalls of a leader's event loop while tasks are placed.")
    parser.add_argument("--services", type=int, default=1, help="services that the tasks are divided between")
    services = parser.parse_args().services
    if not 0 < services <= TASKS:
        parser.error(f"--services is from 1 to {TASKS}")
    gc.set_threshold(*GC_THRESHOLDS)
    sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)
    with tempfile.TemporaryDirectory(prefix="swarm-stalls-") as directory:
        trio.run(measure, Path(directory), services)


if __name__ == "__main__":
    main()
