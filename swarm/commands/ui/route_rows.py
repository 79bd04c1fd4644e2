"""Builds the rows of the Routes view of `swarm ui` from the routes' states and traffic. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from swarm.commands.ui.rows import Tone
from swarm.model.reports.routes import CertificateState, RouteState, RouteStatus
from swarm.plan.ingress.proxy_state import LATENCY_BOUNDS_MS
from swarm.plan.ingress.traffic import RouteTraffic
from swarm.wire.messages.traffic import TrafficReport

_TONES: dict[str, Tone] = {
    RouteState.ACTIVE: Tone.GOOD,
    RouteState.PENDING: Tone.BUSY,
    RouteState.DEGRADED: Tone.WAITING,
    RouteState.MAINTENANCE: Tone.WAITING,
    RouteState.UNAVAILABLE: Tone.BAD,
}


def build_routes_document(routes: Iterable[RouteStatus], report: TrafficReport) -> list[dict[str, Any]]:
    """Convert the routes to the JSON objects that the page expects."""
    traffic = {(each.host, each.path): each for each in report.routes}
    silent = ", ".join(report.silent_nodes)
    # A canary route (one with `share`) receives a percentage of another route's requests. The proxies count those
    # requests under the other route, so the canary's row has no metrics.
    return [
        _build_row(route, None if route.share else traffic.get((route.host, route.path)), silent) for route in routes
    ]


def _build_row(route: RouteStatus, traffic: RouteTraffic | None, silent_nodes: str) -> dict[str, Any]:
    rate = 0.0 if traffic is None else traffic.requests_per_s
    traffic = traffic if rate else None
    error_share = 0.0 if traffic is None else traffic.server_errors_per_s / rate
    return {
        "id": f"{route.host}{route.path} {route.service}",
        "name": f"{route.host}{route.path}",
        "url": route.url,
        "tone": _TONES.get(route.state, Tone.IDLE),
        "state": route.state,
        "service_name": route.service,
        "runs": _format_target(route),
        "certificate": "no TLS" if route.certificate == CertificateState.OFF else route.certificate,
        "expires_at": route.certificate_expires_at,
        "problems": [problem.text for problem in route.problems],
        "note": route.problems[0].text if route.problems else "",
        "silent_nodes": silent_nodes,
        "rate": rate,
        "requests": "" if route.share else f"{_format_amount(rate)}/s",
        "error_share": error_share,
        "errors": "" if traffic is None else _format_share(error_share),
        "client_errors": "" if traffic is None else _format_share(traffic.client_errors_per_s / rate),
        "p99_ms": 0.0 if traffic is None else traffic.p99_ms,
        "p99": "" if traffic is None else _format_latency(traffic.p99_ms),
        "median": "" if traffic is None else _format_latency(traffic.median_ms),
    }


def _format_target(route: RouteStatus) -> str:
    if route.redirect:
        return f"redirect to {route.redirect}"
    return f"{route.service}:{route.port}" + (f", {route.share} %" if route.share else "")


def _format_amount(value: float) -> str:
    return f"{value:.2g}" if value < 10 else f"{value:,.0f}"


def _format_share(share: float) -> str:
    return "< 0.1 %" if 0 < share < 0.001 else f"{_format_amount(share * 100)} %"


def _format_latency(ms: float) -> str:
    """Format a latency that was estimated from a histogram, or return "" for 0. A value in the first or last bucket
    cannot be estimated, so it is shown as a bound, with `<` or `>`.
    """
    if not ms:
        return ""
    if ms <= LATENCY_BOUNDS_MS[0]:
        return f"< {LATENCY_BOUNDS_MS[0]} ms"
    if ms >= LATENCY_BOUNDS_MS[-1]:
        return f"> {LATENCY_BOUNDS_MS[-1] // 1000} s"
    return f"{ms:.0f} ms" if ms < 1000 else f"{ms / 1000:.1f} s"
