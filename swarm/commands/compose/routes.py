"""Parses a service's routes from `x-routes` and from the label `swarm.routes`, and exports them as `x-routes`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from attrs import evolve

from swarm.commands.compose.scope import ComposeScope
from swarm.commands.compose.values import ComposeSection, ComposeValue
from swarm.model.ingress.label import split_routes_label
from swarm.model.ingress.syntax import (
    ACCESS_KEYS,
    LIST_KEYS,
    ROUTE_KEYS,
    build_route,
    format_route,
    list_route_options,
    parse_route,
)
from swarm.model.labels import ROUTES_LABEL
from swarm.model.specs import Route
from swarm.model.states import FileKind

ROUTES_KEY = "x-routes"
ROUTE_SECTION = f"services.NAME.{ROUTES_KEY}[]"


def parse_routes(fields: ComposeSection, deploy: ComposeSection, scope: ComposeScope) -> tuple[Route, ...]:
    """Return the service's routes from `x-routes` and from the `swarm.routes` label, without duplicates. A file that is
    also deployed with Docker's client, which ignores `x-routes`, may list the same route in both places.
    """
    _warn_about_misplaced_routes(fields, deploy)
    routes = [route for item in fields[ROUTES_KEY].items() if (route := _parse_item(item, scope)) is not None]
    label = deploy["labels"].read_pairs().get(ROUTES_LABEL)
    return tuple(dict.fromkeys([*routes, *(() if label is None else _parse_label(label, scope))]))


def _warn_about_misplaced_routes(fields: ComposeSection, deploy: ComposeSection) -> None:
    if (label := fields["labels"].read_pairs().get(ROUTES_LABEL)) is not None:
        label.warn(f"a container label creates no route: move it to deploy.labels, or use {ROUTES_KEY}")
    if isinstance(deploy.place.value, dict) and (key := deploy.place.entries().get(ROUTES_KEY)) is not None:
        key.warn(f"ignored: {ROUTES_KEY} belongs directly under the service, not under deploy")
    # Warn about likely mistakes, because unknown extension keys are otherwise ignored silently.
    for name, value in fields.place.entries().items() if isinstance(fields.place.value, dict) else ():
        if name.lower() in ("x-route", ROUTES_KEY) and name != ROUTES_KEY:
            value.warn(f"ignored: did you mean {ROUTES_KEY}?")
        elif name.startswith("x-") and name[2:] in ACCESS_KEYS and ROUTES_KEY in fields:
            value.warn(f"ignored: {name[2:]} belongs in an item of {ROUTES_KEY}")


def _parse_item(item: ComposeValue, scope: ComposeScope) -> Route | None:
    """Parse an item of `x-routes`. Record an error and return None if it is invalid."""
    route = _parse_mapping(item) if isinstance(item.value, dict) else item.read(parse_route, None)
    if route is None or not route.auth:
        return route
    if (FileKind.SECRET, route.auth) not in scope.files:
        item.refuse(f"secret {route.auth} is not declared: add it to the top-level secrets")
        return None
    return evolve(route, auth=scope.files[FileKind.SECRET, route.auth])


def _parse_mapping(item: ComposeValue) -> Route | None:
    known_problems = len(item.findings.problems)
    item.fields(ROUTE_SECTION)
    for key, element in item.entries().items():
        if key.startswith("x-") and key[2:] in ROUTE_KEYS:
            element.refuse(f"write {key[2:]} without the prefix x-")
    # Pass a key without a value to `build_route` as an empty string, which is rejected. Skipping the key would let an
    # empty `auth:` leave the host unprotected without any warning.
    pairs = [
        (key, value.text())
        for key, element in item.entries().items()
        if key in ROUTE_KEYS
        for value in ((element.items() or [element.derive("")]) if key in LIST_KEYS else [element])
    ]
    if len(item.findings.problems) > known_problems:
        return None
    try:
        return build_route(pairs)
    except ValueError as error:
        item.refuse(str(error))
        return None


def _parse_label(label: ComposeValue, scope: ComposeScope) -> Iterator[Route]:
    """Yield the routes in a `swarm.routes` label. A route's `auth` refers to the Compose file's secret of that name if
    there is one, and otherwise to a secret that exists in the cluster.
    """
    for text in label.read(split_routes_label, list[str]()):
        if (route := label.derive(text).read(parse_route, None)) is not None:
            yield evolve(route, auth=scope.files.get((FileKind.SECRET, route.auth), route.auth))


def export_route(route: Route) -> str | dict[str, Any]:
    """Return a route as an item of `x-routes`: the short form if it is sufficient, and otherwise a mapping."""
    options = dict(list_route_options(route))
    if not options:
        return format_route(route)
    item = {"host": route.host, "path": route.path, "port": route.port, **options}
    item |= {"share": route.share, "strip_prefix": route.strips_prefix, "compress": route.compresses}
    item |= {key: [*getattr(route, key)] for key in LIST_KEYS}
    return {key: value for key, value in item.items() if value}
