"""Validates a single route. The parser and the leader apply the same checks; `rules/route_rules.py` adds the checks
that need the whole service spec.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ingress.access import get_scope
from swarm.model.ingress.names import (
    WILDCARD_PREFIX,
    find_address_range_problem,
    find_host_problem,
    find_path_problem,
    is_ipv4_address,
)
from swarm.model.specs import Route, RouteProtocol
from swarm.model.text.quote import quote_input

ROUTES_PER_SERVICE_MAX = 2_000
"""The maximum number of routes of one service. A multi-tenant application may have a host for each customer."""
RANGES_PER_ROUTE_MAX = 256
"""The maximum number of address ranges in a route's `allow` list. Each becomes a map entry on every ingress node."""
SHARE_MIN, SHARE_MAX = 1, 99
"""The range of a canary's share, in percent."""
SCOPE_PATHS_MAX = 32
"""The maximum number of paths in `auth_scope` or `allow_scope`."""
TIMEOUT_S_MIN, TIMEOUT_S_MAX = 1, 24 * 3600
"""The range of a route's timeout. The maximum frees the connections of clients that have vanished."""
TIMEOUT_RANGE_TEXT = "between 1s and 24h"
_PORT_MAX = 65_535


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
    if route.auth_number < 0:
        yield f"the auth secret's version is {route.auth_number}; it cannot be negative"
    if len(route.allow) > RANGES_PER_ROUTE_MAX:
        yield f"allow has {len(route.allow)} ranges; at most {RANGES_PER_ROUTE_MAX} are allowed"
    yield from (f"allow: {problem}" for problem in map(find_address_range_problem, route.allow) if problem)
    for key in ("auth", "allow"):
        yield from _check_scope(key, route)


def _check_scope(key: str, route: Route) -> Iterator[str]:
    scope = get_scope(key, route)
    if scope and not getattr(route, key):
        yield f"{key}_scope protects nothing by itself: add {key} to the same route"
    if len(scope) > SCOPE_PATHS_MAX:
        yield f"{key}_scope has {len(scope)} paths; at most {SCOPE_PATHS_MAX} are allowed"
    for path in scope:
        if not path:
            yield f"{key}_scope cannot be /: omit it to protect the whole host"
        # The proxy ignores case when it matches a scope, but only that of ASCII letters.
        if "%" in path or not path.isascii():
            yield f"{key}_scope {quote_input(path)} must consist of ASCII characters, without percent-encoding"
        if problem := find_path_problem(path):
            yield f"{key}_scope: {problem}"
        if path != path.lower():
            yield f"{key}_scope {quote_input(path)} must be in lowercase"


def _check_backend(route: Route) -> Iterator[str]:
    if not route.port:
        yield "the port on which the tasks listen is missing: write HOST[/PATH]:PORT, or set redirect"
    if not 0 <= route.port <= _PORT_MAX:
        yield f"port {route.port} must be between 1 and {_PORT_MAX}"
    if route.share and not SHARE_MIN <= route.share <= SHARE_MAX:
        yield f"share is {route.share}; it must be between {SHARE_MIN} and {SHARE_MAX} percent"
    if route.strips_prefix and not route.path:
        yield "strip_prefix needs a path to remove: write HOST/PATH:PORT"
    if route.compresses and route.protocol is not RouteProtocol.HTTP:
        yield "compress needs protocol http; gRPC has its own compression"
    if route.timeout_s and not TIMEOUT_S_MIN <= route.timeout_s <= TIMEOUT_S_MAX:
        yield f"timeout must be {TIMEOUT_RANGE_TEXT}"


def _check_redirect(route: Route) -> Iterator[str]:
    if route.port or route.share or route.protocol is not RouteProtocol.HTTP:
        yield "a redirect reaches no task, so it cannot have a port, protocol or share"
    if route.strips_prefix or route.timeout_s or route.compresses:
        yield "a redirect reaches no task, so it cannot have strip_prefix, timeout or compress"
    if "/" in route.redirect or ":" in route.redirect or route.redirect.startswith(WILDCARD_PREFIX):
        yield f"redirect {quote_input(route.redirect)} must be a plain host name; the path and query are kept"
    if problem := find_host_problem(route.redirect):
        yield f"redirect: {problem}"
    if route.redirect == route.host:
        yield "the host redirects to itself; plain HTTP is redirected to HTTPS without a redirect route"
