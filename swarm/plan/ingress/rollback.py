"""Decides which routes a service has after a rollback to its previous revision. Pure.

A rollback undoes the route changes of the failed revision. It must not undo later ones, because they may have revoked a
login or removed a host, and a deployer can make any update fail. An automatic rollback must not be refused either, so
it leaves a host as it is if another service has taken the route in the meantime, or relies on its access rules.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import evolve

from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.ingress.conflicts import find_conflicts
from swarm.plan.ingress.ownership import HostOwnership, list_claimed_hosts
from swarm.plan.ingress.protection import find_lost_rules


def keep_later_route_changes(target: ServiceSpec, failed: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
    """Return `target` with the current routes of each host that has changed since the revision `failed`."""
    if failed.routes == current.routes:
        return target
    return _keep_current_routes(target, current, {route.host for route in {*failed.routes} ^ {*current.routes}})


def keep_contested_hosts(view: StoreView, service: Service, spec: ServiceSpec) -> tuple[ServiceSpec, list[str]]:
    """Return the spec to roll back to, and the contested hosts. A host is contested if its routes in `spec` would be
    refused or would leave another service unprotected. Such a host keeps the service's current routes.
    """
    if spec.routes == service.spec.routes:
        return spec, []
    restored = evolve(service, spec=spec)
    ownership = HostOwnership(view, restored)
    hosts = {conflict.host for conflict in find_conflicts(view, restored)}
    hosts.update(host for host in list_claimed_hosts(service.spec, spec) if ownership.find_foreign_hold(host))
    hosts.update(rule.source.host for rule in find_lost_rules(view, service, spec.routes) if rule.dependents)
    return _keep_current_routes(spec, service.spec, hosts), sorted(hosts)


def _keep_current_routes(target: ServiceSpec, current: ServiceSpec, hosts: Collection[str]) -> ServiceSpec:
    kept = _restore_backends([route for route in current.routes if route.host in hosts], target)
    return evolve(target, routes=(*(route for route in target.routes if route.host not in hosts), *kept))


def _restore_backends(routes: Iterable[Route], target: ServiceSpec) -> list[Route]:
    """Return the routes, adjusted to the tasks of `target`. If `target` forwards a route's hidden port to a different
    port, the route takes that port and its protocol.
    """
    backends = {route.hidden_port: route for route in target.routes if route.hidden_port}
    return [
        evolve(route, port=old.port, protocol=old.protocol)
        if (old := backends.get(route.hidden_port)) and old.port != route.port
        else route
        for route in routes
    ]
