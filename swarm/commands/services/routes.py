"""Applies `--route`, `--route-add`, `--route-rm` and the label `swarm.routes` to a service spec."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.commands.services.flag_values import Flags, apply_list_flags
from swarm.model.ingress.access import copy_rule
from swarm.model.ingress.label import apply_routes_label
from swarm.model.ingress.syntax import ACCESS_KEYS, get_route_address, parse_route, split_route
from swarm.model.labels import ROUTES_LABEL
from swarm.model.specs import Route, ServiceSpec
from swarm.model.text.quote import quote_input


def apply_route_flags(spec: ServiceSpec, flags: Flags) -> ServiceSpec:
    """Return the spec with the route flags applied. A new route replaces the stored one with the same host and path.

    The caller must already have applied `--label` and `--label-add` to `spec`. If they set the label `swarm.routes`,
    the routes in that label replace all existing routes.
    """
    if any(text.partition("=")[0] == ROUTES_LABEL for key in ("label", "label_add") for text in flags.get(key, ())):
        spec = apply_routes_label(evolve(spec, labels={}), spec.labels)
    if not flags.keys() & {"route", "route_add", "route_rm"}:
        return spec
    routes = apply_list_flags(
        flags, "route", spec.routes, parse_route, lambda route: route.address, matches_removal=_matches_route
    )
    return evolve(spec, routes=_keep_access_rules(spec.routes, routes, flags.get("route_rm", ())))


def _keep_access_rules(stored: Sequence[Route], routes: Sequence[Route], removals: Sequence[str]) -> tuple[Route, ...]:
    """Return the new `routes`, adjusted so that no host loses an `auth` or `allow` rule of the `stored` routes by
    accident. `removals` holds the values of `--route-rm`.

    A rule belongs to the host, but is written on one route. If that route is removed, the rule is copied to the
    host's remaining routes. If the route is replaced by one without the rule, raise `ValueError`, unless the same
    command also removes the route with `--route-rm`. That combination is how a user drops a rule on purpose.
    """
    by_address = {route.address: route for route in routes}
    for key in ACCESS_KEYS:
        protected_hosts = {route.host for route in routes if getattr(route, key)}
        inherited: dict[str, Route] = {}
        for old in stored:
            if not getattr(old, key) or old.host in protected_hosts:
                continue
            if old.address not in by_address:
                # The route is removed, so the host's remaining routes take over the rule.
                inherited[old.host] = old
            elif not any(_matches_route(text, old) for text in removals):
                # The route is replaced, typically to change its port, and the user may have forgotten the rule.
                raise ValueError(
                    f"--route-add would leave {old.host} without its {key} rule: repeat {key}=... in the route, or "
                    f"add --route-rm '{old.address}' to remove the rule"
                )
        routes = [copy_rule(key, inherited.get(route.host, route), route) for route in routes]
    return tuple(routes)


def _matches_route(text: str, route: Route) -> bool:
    """Return True if a `--route-rm` value has the route's host and path, and also its port if the value names one."""
    try:
        values = dict(split_route(text))
    except ValueError as error:
        raise ValueError(f"--route-rm {quote_input(text)}: {error}") from None
    return get_route_address(values) == route.address and values.get("port") in (None, str(route.port))
