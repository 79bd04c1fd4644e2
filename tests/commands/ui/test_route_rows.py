"""Tests the rows of the page's Routes view."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.ui.route_rows import build_routes_document
from swarm.model.reports.routes import RouteStatus
from swarm.plan.ingress.traffic import RouteTraffic
from swarm.wire.messages.traffic import TrafficReport

ROUTE = RouteStatus("a.com", "", "web", "https://a.com", "active", "valid", port=80)


@pytest.mark.parametrize(
    ("traffic", "expected"),
    [
        (RouteTraffic("other.com", "", 5), ("0/s", "", "")),
        (RouteTraffic("a.com", "", 0, 1, 1), ("0/s", "", "")),
        (RouteTraffic("a.com", "", 0.1, 0, 0.1, p99_ms=4.9), ("0.1/s", "100 %", "< 5 ms")),
        (RouteTraffic("a.com", "", 12345.6, 0, 1, p99_ms=1500), ("12,346/s", "< 0.1 %", "1.5 s")),
        (RouteTraffic("a.com", "", 3, p99_ms=10_000), ("3/s", "0 %", "> 10 s")),
    ],
)
def test_figures_are_rounded(traffic: RouteTraffic, expected: tuple[str, str, str]) -> None:
    (row,) = build_routes_document([ROUTE], TrafficReport((traffic,)))
    assert (row["requests"], row["errors"], row["p99"]) == expected


def test_canary_has_its_own_row_and_its_requests_are_shown_once() -> None:
    canary = evolve(ROUTE, service="next", share=10)
    rows = build_routes_document([ROUTE, canary], TrafficReport((RouteTraffic("a.com", "", 50),)))
    assert [(row["runs"], row["requests"]) for row in rows] == [("web:80", "50/s"), ("next:80, 10 %", "")]
    assert rows[0]["id"] != rows[1]["id"]
