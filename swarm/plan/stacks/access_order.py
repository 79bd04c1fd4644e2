"""Ensures that a client who is denied both before and after a deploy is also denied between its steps. Pure.

A gap is possible only if the services on a host have different rules. The planner retries a refused step after the
others, so the stricter rule is added first or removed last. If the start order forbids that, validation refuses the
deploy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import chain

from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import ServiceId
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.objects import Service
from swarm.model.specs import Route
from swarm.model.stacks import StackDeclaration, StepVerb
from swarm.model.store.view import StoreView
from swarm.plan.ingress.last_rules import find_last_rules
from swarm.plan.ingress.sites import is_at_least_as_strict
from swarm.plan.stacks.access_rules import RuleLocks, map_pending_steps


def check_interim_rules(locks: RuleLocks, declaration: StackDeclaration, name: str, changes: Transaction) -> None:
    """Raise PRECONDITION unless the step of service `name` leaves each of its hosts at least as strict as it is now, or
    as it will be when the release ends. Locked rules are skipped, because no step loosens them.
    """
    view, stored = locks.view, locks.view.get_service_by_name(name)
    specs = [*(it for it in declaration.services if it.name == name), *([stored.spec] if stored else [])]
    hosts = {route.host for spec in specs for route in spec.routes}
    if not hosts:
        return
    written, declared = _map_written_routes(view, changes), {it.name: it.routes for it in declaration.services}
    pending = {
        it: declared.get(it, ())
        for it, verb in map_pending_steps(view, locks.release).items()
        if verb not in (StepVerb.WAIT, StepVerb.PROPAGATE) and not (it == name and written.get(name))
    }
    current, interim, last = (_map_routes(view, hosts, it) for it in ({}, written, written | pending))
    for host in sorted(hosts):
        before, after = current[host] or find_last_rules(view, specs[0], host) or [], interim[host]
        if not after or not _list_looser_keys(locks, host, after, before):
            continue
        final = last[host] or before
        with suppress(ValueError):  # an invalid range in a later step, which fails the validation of that step
            if keys := _list_looser_keys(locks, host, after, final):
                raise SwarmError(
                    ErrorCode.PRECONDITION,
                    f"{host} could admit denied clients between this step and a later one, because its services have "
                    f"different rules; first deploy with the same `{keys[0]}` on all of its current and new services",
                )


def _list_looser_keys(locks: RuleLocks, host: str, routes: Sequence[Route], others: Sequence[Route]) -> list[str]:
    looser = [key for key in ACCESS_KEYS if not is_at_least_as_strict(locks.view, key, routes, others)]
    return [key for key in looser if not locks.is_locked((host, key))]


def _map_written_routes(view: StoreView, changes: Transaction) -> dict[str, tuple[Route, ...]]:
    routes = {}
    for change in changes:
        match change:
            case Create(object=Service(spec=spec)) | Update(object=Service(spec=spec)):
                routes[spec.name] = spec.routes
            case Delete(kind=Kind.SERVICE) if service := view.service(ServiceId(change.id)):
                routes[service.spec.name] = ()
    return routes


def _map_routes(view: StoreView, hosts: set[str], replaced: Mapping[str, Sequence[Route]]) -> dict[str, list[Route]]:
    """Return the routes that each host has once the services named in `replaced` have those routes."""
    routes = {it: [use.route for use in view.routes.list_uses(it) if use.service_name not in replaced] for it in hosts}
    for route in chain.from_iterable(replaced.values()):
        if route.host in hosts:
            routes[route.host].append(route)
    return routes
