"""Validates a service's routes, using only its spec.

The leader applies these rules to every spec, whichever client wrote it, so no unchecked text reaches a proxy. Conflicts
between services depend on the store and are checked elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from swarm.model.ingress.names import (
    WILDCARD_PREFIX,
    find_address_range_problem,
    find_host_problem,
    find_path_problem,
    is_ipv4_address,
)
from swarm.model.labels import ROUTES_LABEL
from swarm.model.rules.secret_rules import find_file_name_problems
from swarm.model.specs import GlobalJob, ReplicatedJob, Route, RouteProtocol, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import quote_input

ROUTES_PER_SERVICE_MAX = 2_000
"""The maximum number of routes of one service. A multi-tenant application may have a host for each customer."""
RANGES_PER_ROUTE_MAX = 256
"""The maximum number of address ranges in a route's `allow` list. Each becomes a map entry on every ingress node."""
SHARE_MIN, SHARE_MAX = 1, 99
"""The range of a canary's share, in percent."""
_PORT_MAX = 65_535


def find_routes_problems(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each problem with the service's routes."""
    if ROUTES_LABEL in spec.labels:
        # Every current client converts the label to routes. Storing it would silently serve nothing.
        yield f"the label {ROUTES_LABEL} was sent by a client or node that does not support routes: upgrade it"
    if spec.routes and isinstance(spec.mode, ReplicatedJob | GlobalJob):
        yield "jobs cannot have routes: use mode replicated or global"
    for route in spec.routes:
        if problem := find_route_problem(route):
            yield f"route {quote_input(route.address)}: {problem}"
    yield from find_route_conflicts(spec.routes)


def find_route_problem(route: Route) -> str:
    """Return the first problem of a single route, or an empty string if the route is valid."""
    return next(filter(None, _check_route(route)), "")


def _check_route(route: Route) -> Iterator[str]:
    """Yield the result of each check, which is an empty string if the check passes."""
    yield find_host_problem(route.host)
    if route.has_tls and route.host[-1:].isdecimal() and is_ipv4_address(route.host):
        # A TLS client sends no server name for an address (RFC 6066, section 3), so no certificate could be selected.
        yield "an IP address cannot be served over HTTPS: use a host name, or add tls=off"
    yield find_path_problem(route.path)
    yield from _check_redirect(route) if route.redirect else _check_backend(route)
    if route.auth:
        yield from (f"auth: {problem}" for problem in find_file_name_problems(FileKind.SECRET, route.auth))
    if route.auth_number < 0:
        yield f"the version of the auth secret is {route.auth_number}; it cannot be negative"
    if len(route.allow) > RANGES_PER_ROUTE_MAX:
        yield f"allow has {len(route.allow)} ranges; at most {RANGES_PER_ROUTE_MAX} are allowed"
    yield from (f"allow: {problem}" for problem in map(find_address_range_problem, route.allow) if problem)


def _check_backend(route: Route) -> Iterator[str]:
    if not route.port:
        yield "the port on which the tasks listen is missing: write HOST[/PATH]:PORT, or set redirect"
    if not 0 <= route.port <= _PORT_MAX:
        yield f"port {route.port} must be between 1 and {_PORT_MAX}"
    if route.share and not SHARE_MIN <= route.share <= SHARE_MAX:
        yield f"share is {route.share}; it must be between {SHARE_MIN} and {SHARE_MAX} percent"


def _check_redirect(route: Route) -> Iterator[str]:
    if route.port or route.share or route.protocol is not RouteProtocol.HTTP:
        yield "a redirect reaches no task, so it cannot have a port, protocol or share"
    if "/" in route.redirect or ":" in route.redirect or route.redirect.startswith(WILDCARD_PREFIX):
        yield f"redirect {quote_input(route.redirect)} must be a plain host name; the path and query are kept"
    if problem := find_host_problem(route.redirect):
        yield f"redirect: {problem}"
    if route.redirect == route.host:
        yield "the host redirects to itself; plain HTTP is redirected to HTTPS without a redirect route"


def find_route_conflicts(routes: Sequence[Route]) -> Iterator[str]:
    """Yield a message for each contradiction between the routes of one service."""
    by_address: dict[tuple[str, str], Route] = {}
    host_settings: dict[tuple[str, str], object] = {}
    for route in routes:
        if (route.host, route.path) in by_address:
            yield f"route {quote_input(route.address)} is given twice"
        by_address[route.host, route.path] = route
        # `auth` and `allow` cover the whole host, so it is enough for one of its routes to set them.
        for key, value in (
            ("tls", route.has_tls),
            ("auth", route.auth.casefold() or None),
            ("allow", frozenset(route.allow) or None),
        ):
            if value is not None and host_settings.setdefault((route.host, key), value) != value:
                yield f"the routes of {quote_input(route.host)} differ in {key}, which applies to the whole host"
    yield from _find_redirect_cycles(by_address)


def _find_redirect_cycles(routes: Mapping[tuple[str, str], Route]) -> Iterator[str]:
    """Yield a message for each cycle of redirects with the same path. `routes` is keyed by host and path."""
    first_host_of_walk: dict[tuple[str, str], str] = {}
    for start, path in routes:
        host = start
        if (host, path) in first_host_of_walk:
            continue
        while (route := routes.get((host, path))) and route.redirect not in ("", host):
            if (host, path) in first_host_of_walk:
                if first_host_of_walk[host, path] == start:
                    yield f"the redirects from {quote_input(route.address)} lead back to it"
                break
            first_host_of_walk[host, path] = start
            host = route.redirect
