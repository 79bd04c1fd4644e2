"""Decides which routes a service has after a rollback to its previous revision. Pure.

A rollback undoes the route changes of the failed revision. It must not undo later ones, such as the removal of a host,
or a user who may deploy the service could revert them by making an update fail. For access rules, see `revocations.py`.

An automatic rollback must never be refused because of a host's routes. It therefore keeps the current routes of a host
if another service has taken over the old route in the meantime, or relies on the current access rules.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import evolve

from swarm.model.cluster_files import make_auth_reference
from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.ingress.conflicts import find_conflicts
from swarm.plan.ingress.ownership import HostOwnership, list_claimed_hosts
from swarm.plan.ingress.protection import map_rules
from swarm.plan.ingress.sites import is_at_least_as_strict


def keep_later_route_changes(target: ServiceSpec, failed: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
    """Return the rollback spec `target`, adjusted so that it does not undo route changes made after the spec `failed`.

    Each host whose routes differ between `failed` and `current` keeps the routes that it has in `current`.
    """
    if failed.routes == current.routes:
        return target
    return keep_current_routes(target, current, {route.host for route in {*failed.routes} ^ {*current.routes}})


def keep_contested_hosts(view: StoreView, service: Service, spec: ServiceSpec) -> tuple[ServiceSpec, list[str]]:
    """Return the rollback spec `spec`, adjusted so that it does not affect other services, and the hosts that were
    adjusted.

    A host keeps the service's current routes if its routes in `spec` would conflict with another service's routes,
    would violate another stack's ownership, would need a removed secret, or would leave the host to a service with
    looser access rules.
    """
    if spec.routes == service.spec.routes:
        return spec, []
    restored = evolve(service, spec=spec)
    ownership = HostOwnership(view, restored)
    hosts = {conflict.host for conflict in find_conflicts(view, restored)}
    hosts.update(host for host in list_claimed_hosts(service.spec, spec) if ownership.find_foreign_hold(host))
    hosts.update(it.host for it in spec.routes if it.auth and not view.files.resolve_reference(make_auth_reference(it)))
    routed = {route.host for route in spec.routes}
    for (host, key), route in map_rules(service.spec).items():
        # Each other service is compared by itself, because the strictest one may be leaving the host too.
        others = [view.service(use.service_id) for use in view.routes.list_uses(host) if host not in routed]
        for other in filter(None, others):
            theirs = [it for it in other.spec.routes if it.host == host]
            if route is not None and not is_at_least_as_strict(view, key, theirs, [route]):
                hosts.add(host)
    return keep_current_routes(spec, service.spec, hosts), sorted(hosts)


def keep_current_routes(target: ServiceSpec, current: ServiceSpec, hosts: Collection[str]) -> ServiceSpec:
    """Return the rollback spec `target` with the routes that `current` has on these hosts, instead of its own."""
    kept = _restore_backends([route for route in current.routes if route.host in hosts], target)
    return evolve(target, routes=(*(route for route in target.routes if route.host not in hosts), *kept))


def _restore_backends(routes: Iterable[Route], target: ServiceSpec) -> list[Route]:
    """Return the routes with the target ports on which the tasks of the rollback spec `target` listen.

    If `target` forwards a route's hidden port to a different target port, the route gets that port and its protocol.
    A route that has a new hidden port is matched by its host and path instead.
    """
    by_number = {route.hidden_port: route for route in target.routes if route.hidden_port}
    by_path = {(route.host, route.path): route for route in target.routes if route.port}

    def restore(route: Route) -> Route:
        old = by_number.get(route.hidden_port)
        if old is None and route.port:
            old = by_path.get((route.host, route.path))
        return route if old is None or old.port == route.port else evolve(route, port=old.port, protocol=old.protocol)

    return list(map(restore, routes))
