"""Tests the extension of HAProxy's 32-bit counters."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from swarm.plan.ingress.proxy_output import COUNTER_MODULUS, unwrap_counters
from swarm.plan.ingress.proxy_state import RouteCounters


def make_counters(fast: int, slow: int) -> tuple[RouteCounters, ...]:
    return RouteCounters("busy.example.com", "", fast + slow, fast, slow, (fast, slow)), RouteCounters(
        "idle.example.com"
    )


@given(st.lists(st.tuples(*[st.integers(0, COUNTER_MODULUS // 2 - 1)] * 2)))
@example([(COUNTER_MODULUS // 3, 1000)] * 7)
def test_counters_keep_growing_when_they_wrap(increases: list[tuple[int, int]]) -> None:
    fast = slow = 0
    counters: tuple[RouteCounters, ...] = ()
    for more_fast, more_slow in increases:
        fast, slow = fast + more_fast, slow + more_slow
        counters = unwrap_counters(make_counters(fast % COUNTER_MODULUS, slow % COUNTER_MODULUS), counters)
        assert counters == make_counters(fast, slow)


def test_reads_that_finish_out_of_order_are_not_a_wrap() -> None:
    older = make_counters(COUNTER_MODULUS - 5, 0)
    assert unwrap_counters(older, make_counters(COUNTER_MODULUS + 5, 0)) == older
