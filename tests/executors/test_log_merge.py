"""The order in which sources of output pass."""

from __future__ import annotations

from typing import Any

import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.executors.log_merge import PATIENCE_S, Source, TimeOrder
from swarm.model.ids import Instant
from tests.examples import examples


async def tell(source: Source, times: list[float], sent: list[float], pause_s: float = 0) -> None:
    for at in times:
        await trio.sleep(pause_s)
        await source.turn(Instant(at))
        sent.append(at)
        source.sent()
    source.is_live()


@settings(deadline=None, max_examples=examples(50))
@given(st.lists(st.lists(st.integers(0, 50).map(float), max_size=8).map(sorted), max_size=6))
async def test_sources_in_order_pass_in_order(times: list[list[float]]) -> None:
    sent: list[float] = []
    order = TimeOrder(len(times))
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for source, own in zip(order.sources, times, strict=True):
                nursery.start_soon(tell, source, own, sent)
    assert sent == sorted(at for own in times for at in own)
    assert order.settled.is_set()


async def test_what_is_written_now_waits_for_all_that_is_old(autojump_clock: Any) -> None:
    sent: list[float] = []
    order = TimeOrder(2)
    live, old = order.sources
    async with trio.open_nursery() as nursery:
        live.is_live()
        nursery.start_soon(tell, live, [100.0, 99.0], sent)
        nursery.start_soon(tell, old, [1.0, 2.0], sent, 0.1)
    assert sent == [1.0, 2.0, 100.0, 99.0]


async def test_a_silent_source_is_not_waited_for_long_and_a_slow_reader_is_no_silence(autojump_clock: Any) -> None:
    order = TimeOrder(2)
    slow, silent = order.sources
    async with trio.open_nursery() as nursery:
        nursery.start_soon(order.watch)
        began = trio.current_time()
        await slow.turn(Instant(1.0))
        assert PATIENCE_S <= trio.current_time() - began <= 2 * PATIENCE_S
        await trio.sleep(10 * PATIENCE_S)
        assert not order.settled.is_set(), "its reader takes its time"
        slow.sent()
        slow.is_live()
        assert order.settled.is_set()
        await silent.turn(Instant(0.5))
