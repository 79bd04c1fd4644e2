"""A manager as a process of its own, whose event loop is watched.

`python -m benchmarks._fleet_manager DIRECTORY ADDRESS` is the daemon with its usual ports and collector settings. It prints a
line once it is ready. For each line on standard input it prints a `Window`: what its event loop did since the last one. It
stops when standard input ends.

A *pass* of the loop is what runs between two looks at the sockets: a message that arrives meanwhile waits that long.
"""

from __future__ import annotations

import gc
import json
import math
import sys
import time
from array import array
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio
from attrs import asdict, define, field

from swarm.actors.context import NodeConfig
from swarm.actors.node.daemon import GC_THRESHOLDS, SWITCH_INTERVAL_S, collect_young
from swarm.actors.node.lifecycle import StartCallbacks, run_node
from swarm.actors.node.system_ports import SystemPorts
from swarm.ports.system.machine import allow_many_files
from swarm.runtime.ref import Caller
from swarm.runtime.trace import Trace
from swarm.wire.messages.node import NodeStatusView

BOUNDS_MS = (1, 2.5, 5, 10, 25, 50, 100, 250)
SHARES = (0.5, 0.99, 0.999, 1.0)
NAMED_S = 0.0005
"""A task's step that is shorter is not named."""
BAR_S = 0.025
SLOWEST = 8


@define
class Window:
    """What the loop did in some time. Milliseconds of processor time unless a name says otherwise."""

    passes: int
    quantiles: list[float]
    """Of the passes, for `SHARES`."""
    wall: list[float]
    """The same in real time."""
    counts: list[int]
    """Passes up to each of `BOUNDS_MS`, and longer ones."""
    parts: list[tuple[str, float, float, int]]
    """The longest parts of passes: name, longest, all in seconds, how many."""
    long: list[tuple[str, float]]
    """What passes beyond `BAR_S` were spent on, in seconds."""
    seconds: float
    busy_s: float
    """Of the loop's thread."""
    memory_mb: int


@define
class Part:
    """Work with a name, such as an actor's turn."""

    longest: float = 0.0
    all: float = 0.0
    count: int = 0


@define(eq=False)
class Watch(trio.abc.Instrument, Trace):
    """Measures the loop's passes and what they consist of."""

    passes: array[float] = field(factory=lambda: array("d"))
    wall: array[float] = field(factory=lambda: array("d"))
    parts: dict[str, Part] = field(factory=lambda: defaultdict(Part))
    long: dict[str, float] = field(factory=lambda: defaultdict(float))
    since: float = field(factory=time.perf_counter)
    since_busy: float = 0.0
    _began: tuple[float, float] = (0.0, 0.0)
    _step: float = 0.0
    _named: float = 0.0
    """Seconds of the present step that have a name already."""
    _collection: float = 0.0
    _now: list[tuple[str, float]] = field(factory=list)
    """The present pass's parts."""

    # --- trio's hooks ----------------------------------------------------------------------------------------------
    def after_io_wait(self, timeout: float) -> None:
        """A pass begins."""
        self._began = (time.thread_time(), time.perf_counter())

    def before_io_wait(self, timeout: float) -> None:
        """It ends."""
        busy, wall = self._began
        if wall:
            self.passes.append(time.thread_time() - busy)
            self.wall.append(time.perf_counter() - wall)
            if self.passes[-1] > BAR_S:
                for name, duration_s in self._now:
                    self.long[name] += duration_s
        self._now.clear()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        """A task runs."""
        self._step, self._named = time.thread_time(), 0.0

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        """It waits again."""
        rest = time.thread_time() - self._step - self._named
        if rest > NAMED_S:
            self.add(f"task {task.name.removeprefix('swarm.')}", rest)

    # --- the kernel's hooks ----------------------------------------------------------------------------------------
    def clock(self) -> float:
        """Processor time of this thread."""
        return time.thread_time()

    def turn(self, actor: str, message: Any, caller: Caller, duration_s: float) -> None:
        """An actor has handled a message."""
        self._named += duration_s
        self.add(f"{actor.rpartition('/')[2]} {type(message).__name__}", duration_s)

    def collected(self, phase: str, info: Mapping[str, int]) -> None:
        """The garbage collector runs, within whatever part allocates."""
        if phase == "start":
            self._collection = time.thread_time()
        else:
            self.add(f"garbage collection, generation {info['generation']}", time.thread_time() - self._collection)

    def add(self, name: str, duration_s: float) -> None:
        """Count a part."""
        part = self.parts[name]
        part.longest = max(part.longest, duration_s)
        part.all += duration_s
        part.count += 1
        self._now.append((name, duration_s))

    def window(self) -> Window:
        """What happened since the last call."""
        now, busy = time.perf_counter(), time.thread_time()
        passes, wall, parts = sorted(self.passes) or [0.0], sorted(self.wall) or [0.0], self.parts
        longest = sorted(parts, key=lambda name: -parts[name].longest)[:SLOWEST]
        counts = [0] * (len(BOUNDS_MS) + 1)
        for one in passes:
            counts[sum(one * 1000 > bound for bound in BOUNDS_MS)] += 1
        found = Window(
            passes=len(passes),
            quantiles=[_quantile(passes, share) for share in SHARES],
            wall=[_quantile(wall, share) for share in SHARES],
            counts=counts,
            parts=[(name, parts[name].longest * 1000, parts[name].all, parts[name].count) for name in longest],
            long=sorted(self.long.items(), key=lambda item: -item[1])[:SLOWEST],
            seconds=now - self.since,
            busy_s=busy - self.since_busy,
            memory_mb=_resident_mb(),
        )
        self.passes, self.wall, self.parts, self.long = array("d"), array("d"), defaultdict(Part), defaultdict(float)
        self.since, self.since_busy, self._began = time.perf_counter(), time.thread_time(), (0.0, 0.0)
        return found


def _quantile(ordered: list[float], share: float) -> float:
    return 1000 * ordered[max(0, math.ceil(share * len(ordered)) - 1)]


def _resident_mb() -> int:
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) // 1024 for line in lines if line.startswith("VmRSS:"))


async def answer(watch: Watch, stop: trio.Event) -> None:
    """Print a window for each line that comes, until there are no more."""
    while await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        print(json.dumps(asdict(watch.window())), flush=True)
    stop.set()


async def run(config: NodeConfig, watch: Watch) -> None:
    """Run the node, and answer."""
    stop = trio.Event()

    def ready(status: NodeStatusView, founded: bool) -> None:
        gc.collect()
        gc.freeze()
        print(status.node_id, flush=True)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer, watch, stop)
        nursery.start_soon(collect_young)
        told = StartCallbacks(waiting=lambda text: None, ready=ready)
        await run_node(config, SystemPorts(allow_many_files()), told, stop, trace=watch)
        nursery.cancel_scope.cancel()


def main() -> None:
    """Found a cluster in the directory, and lead it."""
    directory, address = sys.argv[1:]
    gc.set_threshold(*GC_THRESHOLDS)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    watch = Watch()
    gc.callbacks.append(watch.collected)
    config = NodeConfig(Path(directory), listen=address, hostname="m", executor="process")
    trio.run(run, config, watch, instruments=[watch])


if __name__ == "__main__":
    main()
