"""Tests the merging of log sources in timestamp order."""

from __future__ import annotations

from typing import Any

import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.executors.log_merge import SOURCE_IDLE_TIMEOUT_S, LogMerger, LogMergeSource
from swarm.model.ids import Instant
from tests.examples import examples


async def send_timestamps(source: LogMergeSource, times: list[float], sent: list[float], pause_s: float = 0) -> None:
    for at in times:
        await trio.sleep(pause_s)
        await source.wait_for_turn(Instant(at))
        sent.append(at)
        source.mark_sent()
    source.mark_live()


@settings(deadline=None, max_examples=examples(50))
@given(st.lists(st.lists(st.integers(0, 50).map(float), max_size=8).map(sorted), max_size=6))
async def test_sorted_sources_are_merged_in_time_order(times: list[list[float]]) -> None:
    sent: list[float] = []
    order = LogMerger(len(times))
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for source, own in zip(order.sources, times, strict=True):
                nursery.start_soon(send_timestamps, source, own, sent)
    assert sent == sorted(at for own in times for at in own)
    assert order.settled.is_set()


async def test_live_output_waits_for_all_historical_output(autojump_clock: Any) -> None:
    sent: list[float] = []
    order = LogMerger(2)
    live, old = order.sources
    async with trio.open_nursery() as nursery:
        live.mark_live()
        nursery.start_soon(send_timestamps, live, [100.0, 99.0], sent)
        nursery.start_soon(send_timestamps, old, [1.0, 2.0], sent, 0.1)
    assert sent == [1.0, 2.0, 100.0, 99.0]


async def test_silent_source_times_out_but_slow_reader_does_not(autojump_clock: Any) -> None:
    order = LogMerger(2)
    slow, silent = order.sources
    async with trio.open_nursery() as nursery:
        nursery.start_soon(order.expire_idle_sources)
        began = trio.current_time()
        await slow.wait_for_turn(Instant(1.0))
        assert SOURCE_IDLE_TIMEOUT_S <= trio.current_time() - began <= 2 * SOURCE_IDLE_TIMEOUT_S
        await trio.sleep(10 * SOURCE_IDLE_TIMEOUT_S)
        assert not order.settled.is_set(), "its reader takes its time"
        slow.mark_sent()
        slow.mark_live()
        assert order.settled.is_set()
        await silent.wait_for_turn(Instant(0.5))
