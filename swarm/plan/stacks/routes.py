"""Keeps a stack's hosts served and protected while a release changes its services one at a time. Pure.

A route that moves from one service to another exists in both for a while. The new service adds the route first, with
lower precedence than the old service (see `Service.route_ranks`). Once the new service has converged, the old one drops
the route, and the requests switch over.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from attrs import evolve

from swarm.model.ids import ServiceId
from swarm.model.ingress.access import copy_rule
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.model.stacks import ReleaseStep, StackDeclaration, StepVerb
from swarm.model.store.route_table import make_route_key
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole, owns_name
from swarm.plan.ingress.conflicts import DepartingRoutes, find_conflicts
from swarm.plan.ingress.ownership import HostOwnership, list_claimed_hosts
from swarm.plan.ingress.protection import is_same_rule, list_changed_rules, map_rules


def spread_access_rules(declaration: StackDeclaration) -> StackDeclaration:
    """Return the declaration with each host's `auth` and `allow` repeated on every service that routes the host.

    Otherwise a service would be unprotected if it was created before the service with the rules, or removed after it.
    """
    routes = [route for spec in declaration.services for route in spec.routes]
    rules = {(route.host, key): route for route in reversed(routes) for key in ACCESS_KEYS if getattr(route, key)}

    def protect(spec: ServiceSpec) -> ServiceSpec:
        own = map_rules(spec)

        def protect_route(route: Route) -> Route:
            for key in ACCESS_KEYS:
                if (rule := (route.host, key)) in rules and rule not in own:
                    route = evolve(copy_rule(key, rules[rule], route), auth_number=route.auth_number)
            return route

        return evolve(spec, routes=tuple(map(protect_route, spec.routes)))

    return evolve(declaration, services=tuple(map(protect, declaration.services))) if rules else declaration


def find_undeclared_followers(declared: Mapping[str, ServiceSpec], stored: Mapping[str, ServiceSpec]) -> set[str]:
    """Return the stack's services that are not declared, but share an access rule that a declared service replaces."""
    undeclared = {name: map_rules(spec) for name, spec in stored.items() if name not in declared and spec.routes}
    followers = set()
    for name in declared.keys() & stored.keys() if undeclared else ():
        old, new = map_rules(stored[name]), map_rules(declared[name])
        for rule in old.keys() & new.keys() & set(list_changed_rules(stored[name], declared[name])):
            followers |= {it for it, rules in undeclared.items() if is_same_rule(rule[1], rules.get(rule), old[rule])}
    return followers


def list_leaving_services(
    view: StoreView, steps: Iterable[ReleaseStep], declaration: StackDeclaration
) -> set[tuple[ServiceId, str]]:
    """Return a (service ID, host) pair for each host that these release steps take a service off."""
    kept = {(spec.name, route.host) for spec in declaration.services for route in spec.routes}
    names = [it.name for it in steps if it.kind == "service" and it.verb in (StepVerb.UPDATE, StepVerb.REMOVE)]
    services = filter(None, map(view.get_service_by_name, names))
    return {
        (it.id, route.host) for it in services for route in it.spec.routes if (it.spec.name, route.host) not in kept
    }


def list_departing_routes(
    view: StoreView, steps: Iterable[ReleaseStep], declaration: StackDeclaration
) -> set[tuple[ServiceId, str]]:
    """Return a (service ID, `make_route_key`) pair for each stored route that these release steps remove."""
    specs = {spec.name: spec for spec in declaration.services}
    departing = set()
    for step in steps:
        is_change = step.kind == "service" and step.verb in (StepVerb.UPDATE, StepVerb.REMOVE)
        if is_change and (service := view.get_service_by_name(step.name)) is not None:
            keys = _list_keys(service.spec) - _list_keys(specs.get(step.name))
            departing |= {(service.id, key) for key in keys}
    return departing


def list_skippable_hosts(
    view: StoreView, spec: ServiceSpec, user: User | None, departing: DepartingRoutes
) -> list[list[str]]:
    """Return the sets of hosts that a refused rollback to `spec` may leave unchanged, in the order in which to try them.

    The first has the hosts that conflict with another service, or that `user` may not route. The second has all hosts
    whose routes would change, for refusals that concern no single host, such as a limit. Empty sets are omitted.
    """
    stored = view.get_service_by_name(spec.name)
    old_spec = None if stored is None else stored.spec
    restored = Service(ServiceId(""), spec) if stored is None else evolve(stored, spec=spec)
    contested = {conflict.host for conflict in find_conflicts(view, restored, departing)}
    if user is not None and user.access is not UserRole.ADMIN:
        ownership = HostOwnership(view, restored, partial(owns_name, user))
        contested.update(filter(ownership.find_foreign_hold, list_claimed_hosts(old_spec, spec)))
    changed = {route.host for route in {*spec.routes} ^ {*(() if old_spec is None else old_spec.routes)}}
    return [sorted(hosts) for hosts in (contested, changed) if hosts]


def order_route_moves(
    steps: Sequence[ReleaseStep], declared: Mapping[str, ServiceSpec], stored: Mapping[str, ServiceSpec]
) -> tuple[ReleaseStep, ...]:
    """Return the steps with added dependencies, so that a service drops a route only after the service that takes it
    over has converged.

    `declared` and `stored` map service names to their new and current specs. A dependency is omitted if it would form a
    cycle, as when two services swap routes or their start order requires the opposite.
    """
    changes = {
        index: (_list_keys(stored.get(step.name)), _list_keys(declared.get(step.name)))
        for index, step in enumerate(steps)
        if step.kind == "service" and step.verb in (StepVerb.CREATE, StepVerb.UPDATE)
    }
    takers = {key: index for index, (old, new) in changes.items() for key in new - old}
    waits = {
        index: {takers[key] for key in old - new if key in takers and steps[takers[key]].stage is steps[index].stage}
        for index, (old, new) in changes.items()
    }

    def waits_for(start: int, goal: int) -> bool:
        seen, pending = {start}, [start]
        while pending and goal not in seen:
            current = pending.pop()
            found = {*steps[current].after, *waits.get(current, ())} - seen
            seen |= found
            pending += found
        return goal in seen

    added = {index: {taker for taker in found if not waits_for(taker, index)} for index, found in waits.items()}
    return tuple(
        evolve(step, after=tuple(sorted({*step.after, *added[index]}))) if added.get(index) else step
        for index, step in enumerate(steps)
    )


def _list_keys(spec: ServiceSpec | None) -> set[str]:
    return set() if spec is None else set(map(make_route_key, spec.routes))
