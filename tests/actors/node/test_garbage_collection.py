"""Tests when the daemon runs a full garbage collection."""

from __future__ import annotations

import gc
import mmap
import platform
import sys
import weakref
from pathlib import Path
from typing import Any

import pytest
import trio

from swarm.actors.node import daemon
from swarm.actors.node.daemon import GC_FULL_CHECK_INTERVAL_S, collect_oldest_generation


class Cycle:
    def __init__(self, blocks: int) -> None:
        self.parts = [self, *(object() for _ in range(blocks))]


async def is_old_garbage_freed(blocks: int) -> bool:
    cycle = Cycle(blocks)
    gc.collect(1)  # moves it to the oldest generation
    reference = weakref.ref(cycle)
    del cycle
    await trio.sleep(2 * GC_FULL_CHECK_INTERVAL_S)
    return reference() is None


async def test_old_cycles_are_freed_only_once_a_small_heap_has_grown(
    autojump_clock: Any, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    gc.collect()
    blocks = sys.getallocatedblocks()
    monkeypatch.setattr(daemon, "GC_FULL_HEAP_BLOCKS_MAX", blocks + blocks // 5)
    monkeypatch.setattr(daemon, "GC_FULL_REST_FACTOR", 0)
    nursery.start_soon(collect_oldest_generation)
    await trio.sleep(1)
    assert not await is_old_garbage_freed(10)
    assert await is_old_garbage_freed(blocks // 10)
    assert not await is_old_garbage_freed(blocks // 3)


def read_resident_mb() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE / 1e6


def probe_glibc() -> str:
    return "" if platform.libc_ver()[0] == "glibc" else "the C library is not glibc"


@pytest.mark.needs(probe=probe_glibc)
async def test_full_collection_returns_free_pages(
    autojump_clock: Any, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(daemon, "GC_FULL_HEAP_BLOCKS_MAX", sys.maxsize)
    monkeypatch.setattr(daemon, "GC_FULL_GROWTH_RATIO", 0)
    gc.collect()
    buffers = [bytes([number % 256]) * 50_000 for number in range(1000)]
    del buffers[::2]  # leaves 25 MB of holes in the heap
    before_mb = read_resident_mb()
    nursery.start_soon(collect_oldest_generation)
    await trio.sleep(GC_FULL_CHECK_INTERVAL_S + 1)
    assert before_mb - read_resident_mb() > 15
