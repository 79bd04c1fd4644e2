"""Interprets HAProxy's output: its version, the errors of a failed start, and its table of counters. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from attrs import evolve

from swarm.plan.ingress.proxy_config import (
    CLIENT_ERRORS_INDEX,
    COUNTER_COUNT,
    FIRST_BUCKET_INDEX,
    HOLDS_BEGUN_INDEX,
    HOLDS_ENDED_INDEX,
    RETRIED_INDEX,
    SERVER_ERRORS_INDEX,
)
from swarm.plan.ingress.proxy_map import list_counted_routes
from swarm.plan.ingress.proxy_state import RouteCounters

VERSION_MIN = (2, 6)
INSTALL_ADVICE = "apt-get install haproxy (2.6 or newer)"
"""The prefix of the message that `explain_start_failure` returns, unless HAProxy failed to bind a port."""
REASON_LENGTH_MAX = 300
COUNTER_MODULUS = 1 << 32
"""The value at which a counter in HAProxy's table wraps to 0: after 50 days at 1,000 requests a second."""
_VERSION_PATTERN = re.compile(r"HA-?Proxy version (\d+)\.(\d+)")
_BIND_ERROR_PATTERN = re.compile(r"cannot bind socket \(([^)]+)\) (?:for )?\[[^\]]*:(\d+)\]")
_ALERT_PATTERN = re.compile(r"^\[ALERT\][^:]*: (.*(?:\n[ \t].*)*)", re.MULTILINE)
_ROW_PATTERN = re.compile(r" key=(\w+) .*? (gpc0=.*)")
_COUNTER_PATTERN = re.compile(r"gpc\d+=(\d+)")


def is_supported_version(output: str) -> bool:
    """Return True if the output of `haproxy -v` names a version that is new enough."""
    match = _VERSION_PATTERN.search(output)
    return match is not None and (int(match[1]), int(match[2])) >= VERSION_MIN


def is_bind_failure(output: str) -> bool:
    """Return True if HAProxy's error output says that it cannot listen on a port."""
    return _BIND_ERROR_PATTERN.search(output) is not None


def explain_start_failure(output: str) -> str:
    """Return the cause of a failed start, or its remedy, given HAProxy's error output."""
    if match := _BIND_ERROR_PATTERN.search(output):
        reason, port = match.groups()
        if reason == "Permission denied":
            return f"no permission to listen on port {port}: run the node as root, or choose --ingress-ports 8080,8443"
        return f"port {port} is in use" if "in use" in reason else f"cannot listen on port {port}: {reason}"
    alert = _ALERT_PATTERN.search(output)
    return f"HAProxy does not start: {shorten_reply(alert[1] if alert else output) or 'it gives no reason'}"


def shorten_reply(reply: str) -> str:
    """Return HAProxy's text as one line of limited length."""
    return " ".join(reply.split())[:REASON_LENGTH_MAX]


def parse_counters(table: str, entries: Mapping[str, str]) -> tuple[RouteCounters, ...]:
    """Return the counters in the output of `show table` that belong to routes in the map, sorted by host and path."""
    routes = list_counted_routes(entries)
    counters = []
    for key, columns in _ROW_PATTERN.findall(table):
        values = [int(value) for value in _COUNTER_PATTERN.findall(columns)]
        if key in routes and len(values) == COUNTER_COUNT:
            buckets = tuple(values[FIRST_BUCKET_INDEX:RETRIED_INDEX])
            errors = values[CLIENT_ERRORS_INDEX], values[SERVER_ERRORS_INDEX]
            unanswered = (values[HOLDS_BEGUN_INDEX] - values[HOLDS_ENDED_INDEX]) % COUNTER_MODULUS
            held = values[RETRIED_INDEX] + unanswered
            counters.append(RouteCounters(*routes[key], sum(buckets), *errors, buckets, held, unanswered))
    return tuple(sorted(counters, key=lambda route: (route.host, route.path)))


def unwrap_counters(counters: Iterable[RouteCounters], previous: Iterable[RouteCounters]) -> tuple[RouteCounters, ...]:
    """Correct HAProxy's 32-bit counters for wraparound, given the previous result of this function for the same
    process.

    Each of a route's counters wraps independently, and the request count is the sum of the latency buckets. Without the
    correction, Prometheus would interpret a drop in that sum as a restart, and count the rest of the sum as new
    requests.
    """
    large = {(route.host, route.path): route for route in previous if route.requests >= COUNTER_MODULUS // 2}
    return tuple([_unwrap_route(route, large.get((route.host, route.path))) for route in counters])


def _unwrap_route(route: RouteCounters, previous: RouteCounters | None) -> RouteCounters:
    if previous is None:
        return route
    buckets = tuple(map(_unwrap_value, route.latency_buckets, previous.latency_buckets))
    client_errors = _unwrap_value(route.client_errors, previous.client_errors)
    server_errors = _unwrap_value(route.server_errors, previous.server_errors)
    return evolve(
        route, requests=sum(buckets), client_errors=client_errors, server_errors=server_errors, latency_buckets=buckets
    )


def _unwrap_value(value: int, previous: int) -> int:
    # Choose the candidate nearest to the previous value, because concurrent reads can finish out of order.
    return value + COUNTER_MODULUS * max(0, round((previous - value) / COUNTER_MODULUS))
