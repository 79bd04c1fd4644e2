"""Builds the metric families of routes and their certificates. Pure.

Each ingress node reports the requests that its own proxy has handled. Only the leader reports the certificates.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import reduce
from heapq import nsmallest
from itertools import accumulate

from swarm.actors.ingress.messages import ProxyStatus
from swarm.actors.web.exposition import (
    COUNTER,
    GAUGE,
    HISTOGRAM,
    MetricFamily,
    Sample,
    format_label,
    make_family_by_label,
    make_gauge,
    make_labeled_family,
)
from swarm.actors.web.families import OTHER_SERVICES_LABEL, SECONDS_UNIT
from swarm.model.store.view import StoreView
from swarm.plan.ingress.proxy_state import LATENCY_BOUNDS_MS, RouteCounters
from swarm.plan.ingress.traffic import add_counters

REPORTED_ROUTES_MAX = 1_000
"""The maximum number of routes that are reported individually. The rest are summed under `OTHER_SERVICES_LABEL`."""
REPORTED_CERTIFICATES_MAX = 1_000
"""The maximum number of certificates that are reported. Those that expire first are chosen."""
_BUCKET_LABELS = (*[format_label("le", repr(ms / 1000)) for ms in LATENCY_BOUNDS_MS], format_label("le", "+Inf"))


def collect_proxy_metrics(status: ProxyStatus) -> Iterator[MetricFamily]:
    """Yield the metrics of this node's proxy, or nothing if the node has no routes to serve."""
    if not status.is_wanted:
        return
    yield make_gauge("swarm_proxy_up", "Whether this node's ingress proxy is running.", status.is_running)
    rows = _label_counters(status)
    yield make_labeled_family(
        COUNTER,
        "swarm_route_requests",
        "Number of requests that this node's proxy has handled for each route.",
        [(labels, counters.requests) for labels, counters in rows],
    )
    yield make_labeled_family(
        COUNTER,
        "swarm_route_errors",
        "Number of responses with a 4xx or 5xx status, including those of the proxy itself.",
        [
            (f"{labels},{format_label('class', name)}", count)
            for labels, counters in rows
            for name, count in (("4xx", counters.client_errors), ("5xx", counters.server_errors))
        ],
    )
    yield MetricFamily(
        "swarm_route_request_duration_seconds",
        HISTOGRAM,
        "Time from a request until the headers of its response.",
        tuple([sample for labels, counters in rows for sample in _list_buckets(labels, counters.latency_buckets)]),
        SECONDS_UNIT,
    )


def _label_counters(status: ProxyStatus) -> list[tuple[str, RouteCounters]]:
    """Return a (formatted labels, counters) pair for each route that has received requests. The routes beyond
    `REPORTED_ROUTES_MAX` are summed into one pair.
    """
    counted = {(counters.host, counters.path): counters for counters in status.counters}
    if status.state is None:  # a restarted daemon that has not reached the leader yet knows no service names
        services = dict.fromkeys(counted, "")
    else:
        sites = status.state.sites.values()
        services = {(site.host, target.path): target.service for site in sites for target in site.targets}
    # Apply the limit to all routes, including those without requests. Otherwise a route's first request could move
    # another route, with all its past requests, into the `OTHER_SERVICES_LABEL` series.
    keys = sorted(services)
    rows = [(_format_labels(*key, services[key]), counted[key]) for key in keys[:REPORTED_ROUTES_MAX] if key in counted]
    if others := [counted[key] for key in keys[REPORTED_ROUTES_MAX:] if key in counted]:
        rows.append((_format_labels(OTHER_SERVICES_LABEL, "", OTHER_SERVICES_LABEL), reduce(add_counters, others)))
    return rows


def _format_labels(host: str, path: str, service: str) -> str:
    return f"{format_label('host', host)},{format_label('path', path or '/')},{format_label('service', service)}"


def _list_buckets(labels: str, buckets: Sequence[int]) -> list[Sample]:
    """Return the cumulative `_bucket` samples of a latency histogram. There are no `_sum` and `_count` samples, because
    the proxy records no sum and OpenMetrics does not allow `_count` without `_sum`.
    """
    totals = accumulate(buckets)
    return [("_bucket", f"{labels},{bound}", total) for bound, total in zip(_BUCKET_LABELS, totals, strict=False)]


def collect_certificate_metrics(view: StoreView) -> Iterator[MetricFamily]:
    """Yield the expiry time of the certificate that each host with TLS is served with, or 0 if it has none yet.

    Certificates without a route are left out, because they are meant to expire.
    """
    expiries = []
    for host in view.routes.list_hosts():
        if any(use.route.has_tls for use in view.routes.list_uses(host)):
            certificate = view.certificates.find_covering(host)
            expiries.append((0.0 if certificate is None else certificate.not_after, host))
    yield make_family_by_label(
        GAUGE,
        "swarm_route_certificate_expiry_timestamp_seconds",
        "Expiry time of each routed host's certificate, in seconds since the Unix epoch, or 0 if it has none.",
        "host",
        [(host, expiry) for expiry, host in nsmallest(REPORTED_CERTIFICATES_MAX, expiries)],
        SECONDS_UNIT,
    )
