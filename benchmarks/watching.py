"""Measures the leader's event loop time in milliseconds for a `swarm ui` page, with 1,000 nodes and 10,000 tasks.

`python -m benchmarks.watching`: *all* is the initial snapshot that a client receives, and *change* is the delta after
one task has changed. Both are built and encoded. Other work can run between two items, so the longest item determines
its delay. Times are CPU time of this thread, and do not include sending the bytes.
"""

from __future__ import annotations

import gc
import time

from benchmarks.scrape import SHAPES, build_store
from swarm.actors.control.streams.overview import DirtyIds, build_change_items
from swarm.actors.node.daemon import GC_THRESHOLDS
from swarm.actors.quarantine import QuarantineRegistry
from swarm.model.changes import Advance
from swarm.model.ids import TaskId, Version
from swarm.model.objects import NEVER, TaskStatus
from swarm.model.states import TaskState
from swarm.model.store.store import Store
from swarm.wire.codec import encode_reply, get_declaration
from swarm.wire.messages.overview import WatchCluster


def time_items(store: Store, touched: DirtyIds) -> tuple[list[float], int]:
    """Return the seconds to build and encode each item, and the items' total size in bytes."""
    declared, took, size = get_declaration(WatchCluster()), list[float](), 0
    found = build_change_items(store, touched, None, QuarantineRegistry(), NEVER)
    while True:
        began = time.thread_time()
        item = next(found, None)
        if item is None:
            return took, size
        size += len(encode_reply(declared, item))
        took.append(time.thread_time() - began)


def main() -> None:
    """Print two lines per cluster shape."""
    gc.set_threshold(*GC_THRESHOLDS)
    print(f"{'tasks':>8} {'services':>8} {'':>8} {'items':>6} {'ms':>8} {'longest':>8} {'KB':>8}")
    for tasks, services in SHAPES:
        store = build_store(tasks, services)
        gc.collect()
        gc.freeze()  # as the daemon does
        change = DirtyIds()
        _, events = store.apply([(Advance(TaskId("t0"), status=TaskStatus(TaskState.FAILED)),)], Version(2))
        change.add(store, events)
        time_items(store, change)  # the first message builds its encoder
        for name, touched in (("all", DirtyIds.from_view(store)), ("change", change)):
            took, size = time_items(store, touched)
            times = f"{sum(took) * 1e3:>8.1f} {max(took) * 1e3:>8.1f}"
            print(f"{tasks:>8} {services:>8} {name:>8} {len(took):>6} {times} {size / 1e3:>8.1f}")


if __name__ == "__main__":
    main()
