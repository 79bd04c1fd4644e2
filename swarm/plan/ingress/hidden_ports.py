"""Assigns hidden ports, the routing mesh ports through which the proxies reach a service's tasks. Pure.

A task serves the hidden ports of its own revision, so the choice of numbers decides two things:

1. Which tasks are replaced. A new route to a target port that the service already routes reuses that port's hidden
   port, so no task is replaced.
2. Which tasks a route reaches during an update. A route whose target port changes keeps its hidden port, so it reaches
   the old tasks at the old target port and the new tasks at the new one. No other route may start using that hidden
   port, because a public host would then reach the old tasks' old target port, which may be a private one.
   A route whose protocol changes is treated like a new route, so it reaches only the tasks that have its new target
   port. If the target port stays the same, these include the old tasks.

A hidden port belongs to a service for as long as one of its stored revisions uses it, which covers all tasks and
rollback targets. A node that has lost contact with the managers may keep using the port after that. Released ports are
therefore reused only when no other port is free, starting with the one that was released first.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterator, Mapping
from itertools import chain

from attrs import evolve

from swarm.model.addresses.published_ports import HIDDEN_FIRST, HIDDEN_LAST
from swarm.model.canonical_form import has_equivalent_tasks
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.published_ports import list_hidden_ports, list_host_ports, list_ingress_ports
from swarm.model.specs import Route, ServiceSpec
from swarm.model.states import PortProtocol
from swarm.model.store.view import StoreView
from swarm.plan.nodes.manager_addresses import list_manager_ports

HIDDEN_PORT_COUNT = HIDDEN_LAST - HIDDEN_FIRST + 1


def assign_hidden_ports(view: StoreView, id: ServiceId, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with `hidden_port` set on each route that has a target port. Existing values in `spec` are
    ignored.

    A hidden port is the routing mesh port through which the proxies reach the tasks. Raises PRECONDITION if the service
    needs a new one and none is free.
    """
    if not spec.routes:
        return spec
    service = view.service(id)
    routed = [route for route in spec.routes if route.port]
    numbers = {} if service is None else _inherit_numbers(service.spec, spec, routed)
    if unassigned := [route for route in routed if route not in numbers]:
        inherited = {number: route.port for route, number in numbers.items()}
        by_port, free = _map_reusable_numbers(view, service, inherited), _iter_free_numbers(view, id, spec)
        for route in unassigned:
            if route.port not in by_port:
                by_port[route.port] = next(free)
            numbers[route] = by_port[route.port]
    routes = tuple([evolve(route, hidden_port=numbers.get(route, 0)) for route in spec.routes])
    return spec if routes == spec.routes else evolve(spec, routes=routes)


def _inherit_numbers(old_spec: ServiceSpec, spec: ServiceSpec, routes: Collection[Route]) -> dict[Route, int]:
    """Return the hidden port of each route that keeps the one that `old_spec` uses for the same host and path."""
    old_routes = {(route.host, route.path): route for route in old_spec.routes if route.hidden_port}
    pairs = [(route, old) for route in routes if (old := old_routes.get((route.host, route.path))) is not None]
    # The proxies speak one protocol to all tasks behind a route, and an old task's old target port may not understand
    # the new one.
    pairs = [(route, old) for route, old in pairs if route.protocol is old.protocol]
    numbers = {route: old.hidden_port for route, old in pairs if route.port == old.port}
    targets = {number: route.port for route, number in numbers.items()}
    moved = [(route, old) for route, old in pairs if route.port != old.port]
    old_ports = {route.port for route in old_routes.values()}
    are_ports_served = old_ports.issuperset(route.port for route in routes)
    if moved and are_ports_served and has_equivalent_tasks(evolve(old_spec, routes=()), evolve(spec, routes=())):
        return numbers  # no task is replaced, so each changed route reuses the hidden port of its new target port
    for route, old in moved:
        # Routes that shared a hidden port may now have different target ports. Only one of those target ports can keep
        # it.
        if targets.setdefault(old.hidden_port, route.port) == route.port:
            numbers[route] = old.hidden_port
    return numbers


def _map_reusable_numbers(view: StoreView, service: Service | None, inherited: Mapping[int, int]) -> dict[int, int]:
    """Map each target port to a hidden port that a new route can reuse. A hidden port qualifies if it forwards only to
    that target port in the old spec, the new spec and all running tasks.

    `inherited` maps each hidden port that is already assigned in the new spec to its target port.
    """
    if service is None:
        return {}
    running = {task.revision for task in view.tasks_of_service(service.id) if not task.status.state.is_terminal}
    specs = [*(revision.spec for revision in view.revisions_of(service.id) if revision.number in running), service.spec]
    ports = {number: {port} for number, port in inherited.items()}
    for spec in reversed(specs):
        for port in list_hidden_ports(spec):
            ports.setdefault(port.published, set()).add(port.target)
    for revision in reversed([*view.revisions_of(service.id)]):  # so that a rollback gets its old numbers back
        for port in list_hidden_ports(revision.spec):
            ports.setdefault(port.published, {port.target})
    # Later entries win, so the numbers of the newest spec take precedence.
    return {min(targets): number for number, targets in reversed(ports.items()) if len(targets) == 1}


def _iter_free_numbers(view: StoreView, id: ServiceId, spec: ServiceSpec) -> Iterator[int]:
    """Yield the free hidden ports, with the most recently released ones last. Raises PRECONDITION once they run out."""
    # Each service starts at its own offset, so that concurrent requests rarely choose the same number. The store
    # refuses the later request if they do.
    offset = zlib.crc32(id.encode())
    released = view.routes.list_released_ports()
    in_turn = (HIDDEN_FIRST + (offset + step) % HIDDEN_PORT_COUNT for step in range(HIDDEN_PORT_COUNT))
    reserved = {port.published for port in list_ingress_ports(spec)} | {number for _, number in list_host_ports(spec)}
    reserved |= list_manager_ports(view)
    for number in chain((number for number in in_turn if number not in released), released):
        key = (PortProtocol.TCP.value, number)
        is_published = view.published.get_ingress_owner(key) or view.published.get_host_port_consumers(key)
        if number not in reserved and not is_published and view.routes.get_hidden_port_owner(number) is None:
            yield number
    raise SwarmError(
        ErrorCode.PRECONDITION,
        f"service {spec.name} cannot have another routed port: all {HIDDEN_PORT_COUNT} hidden ports are in use",
        {"hint": "remove services that are no longer needed; routes to the same port of a service share a hidden port"},
    )
