"""Validates a service's routes, using only its spec.

The leader applies these rules to every spec, whichever client wrote it, so no unchecked text reaches a proxy. Conflicts
between services depend on the store and are checked elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from swarm.model.ingress.access import get_scope
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.ingress.validation import find_route_problem
from swarm.model.labels import ROUTES_LABEL
from swarm.model.rules.secret_rules import find_file_name_problems
from swarm.model.specs import GlobalJob, ReplicatedJob, Route, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.text.quote import quote_input


def find_routes_problems(spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each problem with the service's routes."""
    if ROUTES_LABEL in spec.labels:
        # Every current client converts the label to routes. If the label were stored instead, its routes would be
        # silently ignored.
        yield f"the label {ROUTES_LABEL} was sent by a client or node that does not support routes: upgrade it"
    for label in spec.labels if spec.routes else ():
        # Users who know Traefik may expect a separate label for each setting. Silently ignoring a label such as
        # `swarm.routes.auth` would leave the host unprotected.
        if label.startswith(f"{ROUTES_LABEL}."):
            yield f"the label {quote_input(label)} has no effect: put the setting in the route, as in HOST:PORT,auth=SECRET"
    if spec.routes and isinstance(spec.mode, ReplicatedJob | GlobalJob):
        yield "jobs cannot have routes: use mode replicated or global"
    for route in spec.routes:
        if problem := find_route_problem(route):
            yield f"route {quote_input(route.address)}: {problem}"
        for problem in find_file_name_problems(FileKind.SECRET, route.auth) if route.auth else ():
            yield f"route {quote_input(route.address)}: auth: {problem}"
    yield from find_route_conflicts(spec.routes)


def find_route_conflicts(routes: Sequence[Route]) -> Iterator[str]:
    """Yield a message for each contradiction between the routes of one service."""
    by_address: dict[tuple[str, str], Route] = {}
    host_settings: dict[tuple[str, str], object] = {}
    for route in routes:
        if (route.host, route.path) in by_address:
            yield f"route {quote_input(route.address)} is given twice"
        by_address[route.host, route.path] = route
        # `auth` and `allow` belong to the host, so it is enough for one of its routes to set them.
        for key, value in (
            ("tls", route.has_tls),
            ("auth", route.auth.casefold() or None),
            ("allow", frozenset(route.allow) or None),
        ):
            if value is not None and host_settings.setdefault((route.host, key), value) != value:
                yield f"the routes of {quote_input(route.host)} differ in {key}, which applies to the whole host"
        for key in ACCESS_KEYS:
            scope = frozenset(get_scope(key, route))
            if getattr(route, key) and host_settings.setdefault((route.host, f"{key}_scope"), scope) != scope:
                yield (
                    f"the routes of {quote_input(route.host)} differ in {key}_scope: a host has one {key} rule, so "
                    f"write it on one route, and repeat {key}_scope for each path"
                )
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
