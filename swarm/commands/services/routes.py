"""Applies `--route`, `--route-add`, `--route-rm` and the label `swarm.routes` to a service spec."""

from __future__ import annotations

from attrs import evolve

from swarm.commands.services.flag_values import Flags, apply_list_flags
from swarm.model.ingress.label import apply_routes_label
from swarm.model.ingress.syntax import get_route_address, parse_route, split_route
from swarm.model.labels import ROUTES_LABEL
from swarm.model.specs import Route, ServiceSpec
from swarm.model.text.quote import quote_input


def apply_route_flags(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    """Return the spec with the route flags applied. A new route replaces the stored one with the same host and path.

    `spec` already has the result of the label flags. If they set `swarm.routes`, that label replaces all routes.
    """
    if ROUTES_LABEL in spec.labels:
        spec = apply_routes_label(spec, spec.labels)
    if not flags.keys() & {"route", "route_add", "route_rm"}:
        return spec
    routes = apply_list_flags(
        flags, "route", spec.routes, parse_route, lambda route: route.address, matches_removal=_matches_route
    )
    return evolve(spec, routes=routes)


def _matches_route(text: str, route: Route) -> bool:
    """Return True if a `--route-rm` value has the route's host and path, and also its port if the value names one."""
    try:
        values = dict(split_route(text))
    except ValueError as error:
        raise ValueError(f"--route-rm {quote_input(text)}: {error}") from None
    return get_route_address(values) == route.address and values.get("port") in (None, str(route.port))
