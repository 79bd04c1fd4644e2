"""Tests the rates and latencies that are computed from samples of the proxies' counters."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import NodeId
from swarm.plan.ingress.proxy_state import LATENCY_BOUNDS_MS, RouteCounters
from swarm.plan.ingress.traffic import WINDOW_S, RouteTraffic, TrafficWindow, estimate_quantile_ms

A, B = NodeId("a"), NodeId("b")
HOST = "shop.example.com"


def count(requests: int) -> list[RouteCounters]:
    return [RouteCounters(HOST, requests=requests)]


def list_rates(window: TrafficWindow) -> list[float]:
    return [traffic.requests_per_s for traffic in window.compute_traffic()]


def test_increases_are_summed_over_nodes() -> None:
    window = TrafficWindow()
    idle = RouteCounters(HOST, "/idle", 7)
    window.add_sample(0, {A: [RouteCounters(HOST, "", 100, 10, 1, (100, 0)), idle], B: []})
    assert not window.has_rates and window.compute_traffic() == ()
    after = {A: [RouteCounters(HOST, "", 150, 14, 1, (150, 0)), idle], B: [RouteCounters(HOST, "", 50, 0, 2, (0, 50))]}
    window.add_sample(2, after)
    assert window.compute_traffic() == (RouteTraffic(HOST, "", 50, 2, 1, 5, pytest.approx(9.9)),)


def test_restarted_proxy_counts_from_zero() -> None:
    window = TrafficWindow()
    window.add_sample(0, {A: count(1000)})
    window.add_sample(2, {A: count(6)})
    assert list_rates(window) == [3]


def test_past_requests_of_a_newly_responding_node_are_not_counted() -> None:
    window = TrafficWindow()
    window.add_sample(0, {A: count(0)})
    window.add_sample(2, {A: count(2), B: count(1_000_000)})
    assert list_rates(window) == [1]


def test_requests_of_a_missed_sample_are_counted_later() -> None:
    window = TrafficWindow()
    for now, sample in ((0, {A: count(0)}), (2, {}), (4, {A: count(40)})):
        window.add_sample(now, sample)
    assert list_rates(window) == [10]


def test_samples_from_before_a_pause_are_not_used() -> None:
    window = TrafficWindow()
    window.add_sample(0, {A: count(0)})
    window.add_sample(1, {A: count(500)})
    window.add_sample(2 + WINDOW_S, {A: count(9000)})
    assert not window.has_rates
    window.add_sample(3 + WINDOW_S, {A: count(9004)})
    assert list_rates(window) == [4]


@given(st.lists(st.integers(1, int(WINDOW_S)), min_size=1, max_size=30), st.integers(1, 1000))
def test_steady_rate_is_reported_at_any_sampling_interval(intervals: list[int], rate: int) -> None:
    window, now = TrafficWindow(), 0
    for interval in (0, *intervals):
        now += interval
        window.add_sample(now, {A: count(now * rate), B: count(77 + now * rate)})
    assert list_rates(window) == [pytest.approx(2 * rate)]


@pytest.mark.parametrize(
    ("buckets", "expected_ms"),
    [((), 0), ((10,), 2.5), ((0, 0, 4), 17.5), ((*[0] * len(LATENCY_BOUNDS_MS), 3), LATENCY_BOUNDS_MS[-1])],
)
def test_median_is_interpolated_within_its_bucket(buckets: tuple[int, ...], expected_ms: float) -> None:
    assert estimate_quantile_ms(buckets, 0.5) == expected_ms


def test_failed_read_does_not_count_past_requests_as_new() -> None:
    window = TrafficWindow()
    for now, counters in enumerate((count(1_000_000), [], count(1_000_020))):
        window.add_sample(now, {A: counters})
    assert list_rates(window) == [10]
