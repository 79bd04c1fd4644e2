"""Computes each route's request rate, error rate and latency from samples of the proxies' counters. Pure.

The counters of each node are compared only with that node's previous sample, because a proxy can restart and a node can
miss a sample. The increases are summed over the nodes and averaged over the last `WINDOW_S` seconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.visibility import Shown
from swarm.plan.ingress.proxy_state import LATENCY_BOUNDS_MS, RouteCounters

WINDOW_S = 10.0
"""Seconds over which rates are averaged. An older sample is not used for comparison."""

RouteKey: TypeAlias = tuple[str, str]
"""A route's host and path."""


@frozen
class RouteTraffic:
    """The recent requests for one route, summed over all nodes."""

    host: Shown[str]
    path: Shown[str]
    requests_per_s: Shown[float]
    client_errors_per_s: Shown[float] = 0.0
    server_errors_per_s: Shown[float] = 0.0
    median_ms: Shown[float] = 0.0
    """The median latency, estimated from the histogram. It is at most the last of `LATENCY_BOUNDS_MS`."""
    p99_ms: Shown[float] = 0.0


def add_counters(first: RouteCounters, second: RouteCounters, factor: int = 1) -> RouteCounters:
    """Return `first + factor * second`, with the host and path of `first`. No result is less than 0."""
    buckets = zip_longest(first.latency_buckets, second.latency_buckets, fillvalue=0)
    return RouteCounters(
        first.host,
        first.path,
        max(0, first.requests + factor * second.requests),
        max(0, first.client_errors + factor * second.client_errors),
        max(0, first.server_errors + factor * second.server_errors),
        tuple([max(0, one + factor * other) for one, other in buckets]),
    )


def _sum_by_route(all_counters: Iterable[RouteCounters]) -> dict[RouteKey, RouteCounters]:
    totals: dict[RouteKey, RouteCounters] = {}
    for counters in all_counters:
        key = counters.host, counters.path
        totals[key] = add_counters(totals[key], counters) if key in totals else counters
    return totals


def estimate_quantile_ms(buckets: Sequence[int], quantile: float) -> float:
    """Estimate a latency quantile by linear interpolation within its bucket, as Prometheus does. Return 0 without data."""
    rank, lower = quantile * sum(buckets), 0
    if rank <= 0:
        return 0.0
    for upper, count in zip(LATENCY_BOUNDS_MS, buckets, strict=False):
        if rank <= count:
            return lower + (upper - lower) * rank / count
        rank, lower = rank - count, upper
    return float(lower)


class TrafficWindow:
    """The latest counters of each node, and the summed increases of the last `WINDOW_S` seconds."""

    def __init__(self) -> None:
        self._latest: dict[NodeId, tuple[float, dict[RouteKey, RouteCounters]]] = {}
        self._intervals: deque[tuple[float, dict[RouteKey, RouteCounters]]] = deque()
        """The start time and the increases of each interval between two samples, oldest first."""
        self.sampled_at: float | None = None
        """The time of the latest sample."""

    @property
    def has_rates(self) -> bool:
        """Whether there are two recent samples to compare."""
        return bool(self._intervals)

    def add_sample(self, now: float, counters_by_node: Mapping[NodeId, Sequence[RouteCounters]]) -> None:
        """Record the counters of the nodes that have responded. `now` must be later than the previous sample."""
        self._latest = {id: latest for id, latest in self._latest.items() if now - latest[0] <= WINDOW_S}
        increases: list[RouteCounters] = []
        for id, counters in counters_by_node.items():
            current = _sum_by_route(counters)
            if id in self._latest:
                # A node also reports no counters if it fails to read them from its proxy. Skip such a sample. If it
                # became the baseline, all of the proxy's past requests would count as new in the next sample.
                if not current and self._latest[id][1]:
                    continue
                increases += _compute_increases(self._latest[id][1], current)
            self._latest[id] = now, current
        if self.sampled_at is not None:
            self._intervals.append((self.sampled_at, _sum_by_route(increases)))
        while self._intervals and now - self._intervals[0][0] > WINDOW_S:
            self._intervals.popleft()
        self.sampled_at = now

    def compute_traffic(self) -> tuple[RouteTraffic, ...]:
        """Return the traffic of the routes that have had requests within the window, sorted by host and path."""
        if not self._intervals or self.sampled_at is None:
            return ()
        seconds = self.sampled_at - self._intervals[0][0]
        totals = _sum_by_route(counters for _, increases in self._intervals for counters in increases.values())
        return tuple([_compute_rates(totals[key], seconds) for key in sorted(totals)])


def _compute_increases(
    before: Mapping[RouteKey, RouteCounters], after: Mapping[RouteKey, RouteCounters]
) -> Iterable[RouteCounters]:
    for key, current in after.items():
        previous = before.get(key)
        if previous is None or current.requests < previous.requests:
            yield current  # the route's first requests, or the first ones since the proxy restarted
        elif current != previous:
            yield add_counters(current, previous, -1)


def _compute_rates(total: RouteCounters, seconds: float) -> RouteTraffic:
    return RouteTraffic(
        total.host,
        total.path,
        total.requests / seconds,
        total.client_errors / seconds,
        total.server_errors / seconds,
        estimate_quantile_ms(total.latency_buckets, 0.5),
        estimate_quantile_ms(total.latency_buckets, 0.99),
    )
