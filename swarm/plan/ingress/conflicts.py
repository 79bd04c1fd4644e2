"""Finds the conflicts between a service's new routes and the routes of other services. Pure.

Only routes that are new or changed are examined, so that a conflict caused by another service never blocks an update.
For example, a canary route (one with a `share`) needs a primary route with the same host and path, but the service that
has the primary route may have removed it since.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator
from functools import cache
from typing import TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.model.certificates import to_wildcard
from swarm.model.ids import FileNumber, ServiceId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.specs import Route
from swarm.model.store.route_table import RouteUse, make_route_key
from swarm.model.store.view import StoreView
from swarm.plan.ingress.sites import can_split_requests, choose_serving_routes

REDIRECTS_MAX = 20
"""The maximum length of a chain of redirects. Browsers give up after this many."""

DepartingRoutes: TypeAlias = Collection[tuple[ServiceId, str]]
"""The routes that a stack release is about to remove, as (service ID, `make_route_key`) pairs. They cause no conflicts."""


@frozen
class RouteConflict:
    """The reason why a route on `host` cannot be stored, with an optional hint on how to resolve the conflict."""

    host: str
    text: str
    hint: str = ""


def find_conflicts(view: StoreView, service: Service, departing: DepartingRoutes = ()) -> Iterator[RouteConflict]:
    """Yield the conflicts between the routes of `service`, which has its new spec, and the stored routes of other
    services.

    The conflicts are duplicate routes, canary routes without a compatible primary route, and redirects that form a
    cycle or too long a chain. The routes in `departing` are treated as already removed.
    """
    stored = view.service(service.id)
    old_routes = () if stored is None else stored.spec.routes
    old_keys, unchanged = set(map(make_route_key, old_routes)), set(map(strip_assigned_numbers, old_routes))
    changed = [route for route in service.spec.routes if strip_assigned_numbers(route) not in unchanged]

    @cache
    def map_other_routes(host: str) -> dict[str, RouteUse]:
        uses = [(make_route_key(use.route), use) for use in reversed(view.routes.list_uses(host))]
        return {
            key: use for key, use in uses if use.service_id != service.id and (use.service_id, key) not in departing
        }

    @cache
    def list_former_canaries() -> set[str]:
        return {route.address for it in view.revisions_of(service.id) for route in it.spec.routes if route.share}

    for route in changed:
        if make_route_key(route) not in old_keys:
            # A canary is promoted by removing its `share` and the other service's primary route. A rollback may restore
            # the `share`, so it must be accepted although there is no primary route anymore.
            was_promoted = route.share > 0 and route.address in old_keys and route.address in list_former_canaries()
            others = map_other_routes(route.host)
            for conflict in _check_new_route(route, others, needs_primary=not was_promoted):
                yield _suggest_prune(view, service, others.get(make_route_key(route)), conflict)
    redirects = [route for route in changed if route.redirect]
    if redirects:
        yield from _RedirectGraph(view, service, departing).find_cycles(redirects)


def strip_assigned_numbers(route: Route) -> Route:
    """Return the route without the fields that the leader assigns: `hidden_port` and `auth_number`."""
    return evolve(route, hidden_port=0, auth_number=FileNumber(0))


def _check_new_route(route: Route, others: dict[str, RouteUse], *, needs_primary: bool) -> Iterator[RouteConflict]:
    duplicate, primary = others.get(make_route_key(route)), others.get(make_route_key(evolve(route, share=0)))
    if duplicate is not None and route.share:
        text = f"{route.address} already has a canary, service {duplicate.service_name}"
        yield RouteConflict(route.host, text, "a route can have only one canary; remove the other one first")
    elif duplicate is not None:
        text = f"{route.address} is already routed by service {duplicate.service_name}"
        hint = (
            f"choose another path, add `share` to receive a part of its requests, or run "
            f"`swarm svc update {duplicate.service_name} --route-rm {route.address}`"
        )
        yield RouteConflict(route.host, text, hint)
    elif route.share and primary is None and needs_primary:
        text = f"{route.address} has a share, but no other service routes it"
        yield RouteConflict(route.host, text, "remove `share`, or first add the same route to the primary service")
    elif route.share and primary is not None and not can_split_requests(primary.route, route):
        reason = "is a redirect" if primary.route.redirect else f"uses protocol {primary.route.protocol}"
        text = f"{route.address} cannot have this canary, because the route of service {primary.service_name} {reason}"
        yield RouteConflict(route.host, text)


def _suggest_prune(
    view: StoreView, service: Service, duplicate: RouteUse | None, conflict: RouteConflict
) -> RouteConflict:
    """Return the conflict with a hint for a renamed service, if the duplicate route is in the service's own stack."""
    stack, other = service.spec.labels.get(STACK_LABEL), duplicate and view.service(duplicate.service_id)
    if not stack or not other or other.spec.labels.get(STACK_LABEL) != stack:
        return conflict
    hint = (
        f"if {service.spec.name} replaces {other.spec.name} in the Compose file, deploy with --prune, which moves the "
        "route without downtime; otherwise choose another path"
    )
    return evolve(conflict, hint=hint if duplicate and duplicate.route.share else f"{hint}, or add `share`")


def rank_routes(view: StoreView, service: Service) -> dict[str, int]:
    """Return `Service.route_ranks` for a service's new spec.

    A new route that duplicates stored routes gets a higher rank than they have, so it receives no requests until they
    are removed.
    """
    stored = view.service(service.id)
    old_keys = set() if stored is None else set(map(make_route_key, stored.spec.routes))
    keys = set(map(make_route_key, service.spec.routes))
    ranks = {key: rank for key, rank in service.route_ranks.items() if key in keys}
    for host in sorted({route.host for route in service.spec.routes}):
        for use in view.routes.list_uses(host):
            if (key := make_route_key(use.route)) in keys and key not in old_keys:
                ranks[key] = max(ranks.get(key, 0), use.rank + 1)
    return ranks


class _RedirectGraph:
    """The routes of the cluster as they will be once a service has its new spec."""

    def __init__(self, view: StoreView, service: Service, departing: DepartingRoutes) -> None:
        self._view, self._id, self._departing = view, service.id, departing
        self._own: dict[str, dict[str, Route]] = {}
        for route in service.spec.routes:
            self._own.setdefault(route.host, {})[route.path] = route
        self._routes: dict[str, dict[str, Route]] = {}
        self._redirect_paths: dict[str, list[str]] = {}

    def find_cycles(self, redirects: Collection[Route]) -> Iterator[RouteConflict]:
        """Yield a conflict for each of these redirects that, for some request path, leads into a cycle or a chain of
        more than `REDIRECTS_MAX` redirects.
        """
        for route in {(route.redirect, route.path): route for route in redirects}.values():
            # A redirect keeps the path, but a longer path may match a different route at a later host.
            paths = [route.path]
            seen = set(paths)
            while paths:
                path = paths.pop()
                chain = self._follow(route, path)
                if len(set(chain)) < len(chain) or len(chain) > REDIRECTS_MAX + 1:
                    steps = " to ".join(f"{host}{path}" for host in chain)
                    problem = "form a cycle" if len(set(chain)) < len(chain) else "are too many for a browser"
                    yield RouteConflict(route.host, f"these redirects {problem}: {steps}", "remove one of them")
                    break
                longer = {other for host in chain[1:] for other in self._list_redirects_below(host, path)}
                paths += sorted(longer - seen)
                seen |= longer

    def _list_redirects_below(self, host: str, path: str) -> list[str]:
        """Return the paths of the host's redirects that begin with `path` and a slash."""
        if host not in self._redirect_paths:
            self._redirect_paths[host] = sorted(it.path for it in self._get_routes(host).values() if it.redirect)
        paths = self._redirect_paths[host]
        return paths[bisect_left(paths, f"{path}/") : bisect_left(paths, f"{path}0")]  # "0" sorts right after "/"

    def _follow(self, route: Route, path: str) -> list[str]:
        """Return the hosts that a request for `path` visits, up to the first repeated one."""
        chain = [route.host]
        # The first step is looked up too, because a longer path on the same host may take precedence over `route`.
        while len(chain) <= REDIRECTS_MAX + 1 and chain[-1] not in chain[:-1]:
            routes, prefix = self._get_routes(chain[-1]), path
            while prefix and prefix not in routes:
                prefix = prefix.rpartition("/")[0]
            if prefix not in routes or not routes[prefix].redirect:
                break
            chain.append(routes[prefix].redirect)
        return chain

    def _get_routes(self, host: str) -> dict[str, Route]:
        """Return the routes that serve a host, keyed by path. If the host has none, return those of the wildcard that
        covers it.
        """
        return self._get_exact_routes(host) or self._get_exact_routes(to_wildcard(host))

    def _get_exact_routes(self, host: str) -> dict[str, Route]:
        if host not in self._routes:
            uses = [
                use
                for use in self._view.routes.list_uses(host)
                if use.service_id != self._id and (use.service_id, make_route_key(use.route)) not in self._departing
            ]
            others = {primary.route.path: primary.route for primary, _ in choose_serving_routes(uses)}
            self._routes[host] = others | self._own.get(host, {})
        return self._routes[host]
