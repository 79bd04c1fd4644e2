"""Checks the routes of a service's new revision for host ownership, conflicts and limits, and builds warnings. Pure.

`authorize_changes` calls `admit_routes` for every write, dry run and release step. The only other source of changed
routes is an automatic rollback, which applies the same rules through `plan/ingress/rollback.py`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice, product

from attrs import evolve

from swarm.model.changes import Create, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import ServiceId
from swarm.model.ingress.access import get_scope, is_in_scope, merge_scopes, overlaps_route
from swarm.model.ingress.suggestions import list_proxy_ports, suggest_route
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.objects import Service
from swarm.model.published_ports import list_hidden_ports
from swarm.model.specs import IngressSettings, Route, ServiceSpec
from swarm.model.store.node_names import format_node_name
from swarm.model.store.route_checks import (
    find_proxy_port_conflicts,
    find_route_port_conflicts,
    get_ingress_settings,
    get_proxy_ports,
)
from swarm.model.store.route_table import RouteUse
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole, owns_name
from swarm.plan.formatting import format_list
from swarm.plan.holds import check_node_holds
from swarm.plan.ingress.claims import record_route_claims
from swarm.plan.ingress.conflicts import DepartingRoutes, find_conflicts, strip_assigned_numbers
from swarm.plan.ingress.hidden_ports import HIDDEN_PORT_COUNT
from swarm.plan.ingress.nodes import list_nodes_without_route_options
from swarm.plan.ingress.ownership import HostOwnership, describe_foreign_hold, get_owning_stack, list_claimed_hosts
from swarm.plan.ingress.protection import describe_lost_rules, find_lost_rules, map_rules
from swarm.plan.ingress.sites import can_split_requests
from swarm.plan.networks.stacks import find_stack
from swarm.plan.nodes.manager_addresses import list_manager_ports

HOSTS_MAX = 20_000
"""The maximum number of routed hosts in a cluster. Every ingress node keeps each of them, and its certificate, in memory."""
HOSTS_PER_DEPLOYER_MAX = HOSTS_MAX // 4
HIDDEN_PORTS_PER_DEPLOYER_MAX = HIDDEN_PORT_COUNT // 4
"""The maximum numbers of hosts and hidden ports for all stacks of one deployer, so that one user cannot exhaust them."""
WARNINGS_MAX = 10
"""The maximum number of warnings about the routes of one service."""
_OPTION_FIELDS = {
    "auth_scope": "auth_scope",
    "allow_scope": "allow_scope",
    "strip_prefix": "strips_prefix",
    "timeout": "timeout_s",
    "compress": "compresses",
}
"""The keys that older proxies ignore, with their fields in `Route`."""


def admit_routes(
    view: StoreView, transaction: Transaction, user: User | None, departing: DepartingRoutes = ()
) -> Transaction:
    """Check the routes of the services that the transaction creates or updates, and return the transaction as completed
    by `record_route_claims`.

    `user` is None for an operator on a node. Raises DENIED if a deployer routes another stack's host or exceeds a
    per-user limit, EXISTS if a route or port conflicts with another, and PRECONDITION if the cluster would route too
    many hosts, or if an ingress node is too old for a new option.
    """
    deployer = None if user is None or user.access is UserRole.ADMIN else user
    for change in transaction:
        if isinstance(change, Create | Update) and isinstance(service := change.object, Service):
            for problem in find_route_port_conflicts(view, service.id, service.spec):
                raise SwarmError(ErrorCode.EXISTS, problem, _suggest_route_instead(view, service.spec))
            if service.spec.routes:
                _check_routes(view, service, deployer, departing)
    return record_route_claims(view, transaction, None if deployer is None else partial(owns_name, deployer))


def _suggest_route_instead(view: StoreView, spec: ServiceSpec) -> dict[str, str]:
    """Return the hint for a stack's service that publishes a port of the proxies, or no hint for any other service."""
    stack, ports = find_stack(spec), list_proxy_ports(spec, get_proxy_ports(get_ingress_settings(view)))
    if not stack or not ports:
        return {}
    if spec.routes:
        return {"hint": "remove these ports: the service's routes already serve HTTP and HTTPS"}
    return {"hint": f"the cluster serves HTTP and HTTPS itself: replace these ports with {suggest_route(stack, ports)}"}


def _check_routes(view: StoreView, service: Service, deployer: User | None, departing: DepartingRoutes) -> None:
    stored = view.service(service.id)
    old_spec = None if stored is None else stored.spec
    if service.spec == old_spec:
        return
    hosts = list_claimed_hosts(old_spec, service.spec)
    ownership = HostOwnership(view, service, None if deployer is None else partial(owns_name, deployer))
    # Check ownership before conflicts, so that a deployer learns nothing about the paths of another stack's host.
    for host in hosts if deployer is not None else ():
        _authorize_host(view, ownership, host)
    for conflict in find_conflicts(view, service, departing):
        hold = ownership.find_foreign_hold(conflict.host) if deployer is None else None
        text = conflict.text
        if hold is not None and find_stack(hold.service.spec):
            text = f"{describe_foreign_hold(conflict.host, hold)}; {text}"
        raise SwarmError(ErrorCode.EXISTS, text, {"hint": conflict.hint} if conflict.hint else {})
    if old_spec is None or not old_spec.routes:
        _check_manager_ports(view, get_ingress_settings(view))
    if options := _list_new_options(view, service.spec.routes):
        require_current_proxies(view, f"`{options[0]}`")
    _check_host_limits(view, service, deployer, hosts)
    if deployer is not None:
        _check_hidden_port_limit(view, service, deployer)


def _list_new_options(view: StoreView, routes: Sequence[Route]) -> list[str]:
    """Return the keys that need `Feature.ROUTE_OPTIONS`, and that no stored revision has used on the same host.

    A rollback or an inherited rule therefore never has a new one.
    """

    def list_options(routes: Iterable[Route]) -> set[tuple[str, str]]:
        return {(it.host, key) for it in routes for key, name in _OPTION_FIELDS.items() if getattr(it, name)}

    options = list_options(routes)
    revisions = {it.id: it for host in {host for host, _ in options} for it in view.routes.list_revisions(host)}
    return sorted({key for _, key in options - list_options(r for it in revisions.values() for r in it.spec.routes)})


def restore_route_options(spec: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Return an older client's spec with the options that the client dropped when it read the `stored` one.

    A route that the client has changed gets none, so a new rule covers the whole host, as its author expects.
    """
    defaults = {name: getattr(Route(""), name) for name in _OPTION_FIELDS.values()}
    originals = {strip_assigned_numbers(evolve(route, **defaults)): route for route in stored.routes}

    def restore(route: Route) -> Route:
        original = originals.get(strip_assigned_numbers(route), route)
        return evolve(route, **{name: getattr(original, name) for name in defaults})

    return evolve(spec, routes=tuple(map(restore, spec.routes)))


def require_current_proxies(view: StoreView, feature: str) -> None:
    """Raise PRECONDITION if a reachable ingress node would ignore `feature`, which needs `Feature.ROUTE_OPTIONS`."""
    outdated = list_nodes_without_route_options(view)
    check_node_holds(outdated, Feature.ROUTE_OPTIONS, f"support for {feature}")
    if names := [format_node_name(view, node.id) for node in outdated]:
        text = f"an older version of swarm, which does not support {feature}, serves routes on {format_list(names)}"
        hint = "upgrade every ingress node, or exclude the older ones with `swarm cluster update --ingress-constraint`"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def _authorize_host(view: StoreView, ownership: HostOwnership, host: str) -> None:
    if hold := ownership.find_foreign_hold(host):
        hint = "choose another host, or ask an admin to make this change; only admins may share a host between stacks"
        raise SwarmError(ErrorCode.DENIED, describe_foreign_hold(host, hold), {"hint": hint})
    # With a wildcard route, a deployer would immediately serve and reserve every unrouted host that the admin's
    # wildcard certificate covers.
    if host.startswith("*.") and view.certificates.find_custom(host) is not None and not ownership.is_held(host):
        text = f"only an admin may route {host}, because an admin has set its certificate"
        hint = "route single hosts instead, or ask an admin to add the route; you may then keep it in later deploys"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": hint})


def _check_host_limits(view: StoreView, service: Service, deployer: User | None, claimed_hosts: list[str]) -> None:
    routed = view.routes.list_hosts()
    added = sum(host not in routed for host in claimed_hosts)
    stored = view.service(service.id)
    own = {route.host for route in service.spec.routes}
    dropped = set() if stored is None else {route.host for route in stored.spec.routes} - own
    # A dropped host still counts toward the limits if another service routes it.
    removed = sum(all(use.service_id == service.id for use in view.routes.list_uses(host)) for host in dropped)
    total = len(routed) + added - removed
    if added <= removed or total <= HOSTS_PER_DEPLOYER_MAX:
        return
    hint = {"hint": "remove routes that are no longer needed, or use a wildcard"}
    if total > HOSTS_MAX:
        raise SwarmError(
            ErrorCode.PRECONDITION, f"the cluster would route {total} hosts; the limit is {HOSTS_MAX}", hint
        )
    if deployer is None:
        return
    for other in filter(None, map(view.service, view.routes.list_services())):
        if other.id != service.id and owns_name(deployer, other.spec.name):
            own.update(route.host for route in other.spec.routes)
    if len(own) > HOSTS_PER_DEPLOYER_MAX:
        text = f"the stacks of {deployer.name} would route {len(own)} hosts; the limit is {HOSTS_PER_DEPLOYER_MAX}"
        raise SwarmError(ErrorCode.DENIED, text, hint)


def _check_hidden_port_limit(view: StoreView, service: Service, deployer: User) -> None:
    used = view.routes.list_hidden_port_numbers()
    count = sum(port.published not in used for port in list_hidden_ports(service.spec))
    if not count or len(used) + count <= HIDDEN_PORTS_PER_DEPLOYER_MAX:
        return
    # Earlier revisions and removed services count too, because their hidden ports are not free yet.
    owners = [*filter(None, map(view.routes.get_hidden_port_owner, used))]
    owned = {id for id in set(owners) if owns_name(deployer, next(iter(view.revisions_of(id))).spec.name)}
    count += sum(id in owned for id in owners)
    if count > HIDDEN_PORTS_PER_DEPLOYER_MAX:
        text = (
            f"the stacks of {deployer.name} would have {count} routed ports, including those of earlier revisions; "
            f"the limit is {HIDDEN_PORTS_PER_DEPLOYER_MAX}"
        )
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "remove services that are no longer needed"})


# --- the proxies' ports --------------------------------------------------------------------------------------------
def check_ingress_ports(view: StoreView, settings: IngressSettings) -> None:
    """Raise EXISTS if new settings would move the proxies to a port that a service or a manager uses."""
    for problem in find_proxy_port_conflicts(view, settings):
        raise SwarmError(ErrorCode.EXISTS, problem)
    if get_proxy_ports(settings) != get_proxy_ports(get_ingress_settings(view)):
        _check_manager_ports(view, settings)


def _check_manager_ports(view: StoreView, settings: IngressSettings) -> None:
    for number in sorted(list_manager_ports(view).intersection(get_proxy_ports(settings))):
        hint = "choose other ports with `swarm cluster update --ingress-ports HTTP,HTTPS`"
        raise SwarmError(ErrorCode.EXISTS, f"routes need port {number}, on which the managers listen", {"hint": hint})


# --- warnings ------------------------------------------------------------------------------------------------------
def warn_about_routes(view: StoreView, spec: ServiceSpec) -> list[str]:
    """Return up to `WARNINGS_MAX` warnings about the hosts whose routes `spec` changes.

    The warnings cover removed or widened `auth` and `allow` rules, hosts that become shared with another stack, settings that
    differ from those of other services on the host, and canaries that would receive all requests or none.
    """
    stored = view.get_service_by_name(spec.name)
    old_routes = () if stored is None else stored.spec.routes
    if not spec.routes and not old_routes:
        return []
    old, new = ({strip_assigned_numbers(route) for route in routes} for routes in (old_routes, spec.routes))
    routes_by_host: dict[str, list[Route]] = {host: [] for host in sorted({route.host for route in old ^ new})}
    for route in spec.routes:
        routes_by_host.get(route.host, []).append(route)
    service = Service(ServiceId(""), spec) if stored is None else evolve(stored, spec=spec)
    ownership, claimed = HostOwnership(view, service), {route.host for route in old_routes}

    def warn() -> Iterator[str]:
        lost = [] if stored is None else find_lost_rules(view, stored, spec.routes)
        yield from describe_lost_rules([rule for rule in lost if not rule.is_abandoned])
        yield from () if stored is None else _warn_about_dropped_scopes(stored.spec, spec)
        for host, routes in routes_by_host.items():
            hold = ownership.find_foreign_hold(host) if routes and host not in claimed else None
            if hold is not None and get_owning_stack(hold.service.spec) != spec.name.casefold():
                yield f"{describe_foreign_hold(host, hold)}; service {spec.name} now shares it"
            others = [use for use in view.routes.list_uses(host) if use.service_id != service.id]
            yield from _warn_about_host_settings(spec.name, routes, others)
            yield from _warn_about_canaries(routes, others)

    return list(islice(warn(), WARNINGS_MAX))


def warn_about_rules_on_paths(
    view: StoreView, specs: Sequence[ServiceSpec], is_new: Callable[[Route], bool] = lambda route: True
) -> list[str]:
    """Return a warning for each rule that is written on a route with a path, but covers the whole host, or has a scope
    that seems to lack that path.

    `specs` are as the user wrote them, and replace the stored services of the same names. A rule that the host's root
    route has as well causes no warning.
    """
    routes, names = [route for spec in specs for route in spec.routes], {spec.name for spec in specs}
    warnings = []
    for key in ACCESS_KEYS:
        unscoped = [route for route in routes if getattr(route, key) and not get_scope(key, route)]
        deliberate = {route.host for route in unscoped if not route.path}
        for host, route in {it.host: it for it in unscoped if it.host not in deliberate and is_new(it)}.items():
            others = [use.route for use in view.routes.list_uses(host) if use.service_name not in names]
            if not any(getattr(it, key) and not it.path and not get_scope(key, it) for it in others):
                warnings.append(
                    f"`{key}` covers the whole host {host}, not only {route.path}; to protect only that path, add "
                    f"{key}_scope={route.path} to the route"
                )
    return [*_warn_about_relative_scopes(view, specs, is_new), *warnings][:WARNINGS_MAX]


def _warn_about_relative_scopes(
    view: StoreView, specs: Sequence[ServiceSpec], is_new: Callable[[Route], bool]
) -> Iterator[str]:
    """Yield a warning for each host and scope path that seems to be meant relative to its route's path."""
    names, written = {spec.name for spec in specs}, defaultdict[str, list[tuple[str, Route]]](list)
    for spec in specs:
        for route in spec.routes:
            written[route.host].append((spec.name, route))
    for (host, own), key in product(written.items(), ACCESS_KEYS):
        scoped = {
            (it.path, path): (name, it) for name, it in own if it.path and is_new(it) for path in get_scope(key, it)
        }
        for (_, path), (name, route) in scoped.items():
            stored = [(it.service_name, it.route) for it in view.routes.list_uses(host) if it.service_name not in names]
            if _is_relative_scope(key, path, name, route, own + stored):
                full_path = route.path.lower() + path
                yield (
                    f"`{key}` does not protect {host}{full_path}, because {key}_scope {path} is outside the route's path "
                    f"{route.path}; a scope is the path that clients request, so write {key}_scope={full_path}"
                )


def _is_relative_scope(key: str, path: str, service: str, route: Route, uses: Sequence[tuple[str, Route]]) -> bool:
    """Return True if a path in the scope of a service's route seems to lack the route's path. `uses` are all routes of
    the host, with the names of their services.
    """
    if is_in_scope(route.path.lower() + path, merge_scopes(key, (it for _, it in uses))):
        return False
    matches = [(name, it) for name, it in uses if overlaps_route(path, it.path)]
    if not route.strips_prefix:
        return not matches  # any route may carry the host's rule
    # The root route matches every scope. It explains this one only if it has the scope too, or if it leads to the same
    # port, in which case `build_site` protects both paths.
    return not any(
        it.path or path in get_scope(key, it) or (name, it.port) == (service, route.port) for name, it in matches
    )


def _warn_about_dropped_scopes(old_spec: ServiceSpec, spec: ServiceSpec) -> Iterator[str]:
    old = map_rules(old_spec)
    for (host, key), route in map_rules(spec).items():
        before = old.get((host, key))
        if before and route and get_scope(key, before) and not get_scope(key, route):
            paths = format_list(get_scope(key, before))
            yield f"`{key}` now covers the whole host {host} instead of {paths}, because the route has no {key}_scope"


def _warn_about_host_settings(name: str, routes: list[Route], others: list[RouteUse]) -> Iterator[str]:
    if not routes:
        return
    host = routes[0].host
    for key, read in (("auth", _read_auth), ("allow", _read_allow)):
        own = next(filter(None, map(read, routes)), "")
        theirs = next((use for use in others if read(use.route) not in ("", own)), None)
        if theirs is not None and own:
            yield describe_rule_difference(name, theirs.service_name, key, host)
        elif theirs is not None and not get_scope(key, theirs.route):
            yield f"`{key}` of service {theirs.service_name} also protects the routes of {name} on {host}"
    if theirs := next((use for use in others if use.route.has_tls != routes[0].has_tls), None):
        yield f"services {name} and {theirs.service_name} differ in `tls` for {host}, which is served over HTTPS"


def _read_auth(route: Route) -> str:
    return route.auth.casefold()


def _read_allow(route: Route) -> str:
    return ",".join(sorted(route.allow))


def _warn_about_canaries(routes: list[Route], others: list[RouteUse]) -> Iterator[str]:
    primaries = {route.path: route for route in routes if not route.share}
    routed_by_others = {use.route.path for use in others if not use.route.share}
    for canary in (use for use in others if use.route.share and use.route.path not in routed_by_others):
        primary, address = primaries.get(canary.route.path), canary.route.address
        if primary is None:
            yield f"{address} has no primary route, so its canary, service {canary.service_name}, receives all requests"
        elif not can_split_requests(primary, canary.route):
            reason = "a redirect cannot have one" if primary.redirect else "it uses another protocol"
            yield f"the canary of {address}, service {canary.service_name}, receives no requests: {reason}"
    counterparts = {(use.route.path, not use.route.share): use for use in others}
    for route in routes:
        other = counterparts.get((route.path, bool(route.share)))
        if other is not None and _read_request_options(other.route) != _read_request_options(route):
            yield (
                f"service {other.service_name} has other strip_prefix, timeout or compress settings for "
                f"{route.address}; those of the primary route apply to the canary's requests too"
            )


def _read_request_options(route: Route) -> tuple[bool, float, bool]:
    return route.strips_prefix, route.timeout_s, route.compresses


def describe_rule_difference(service: str, other_service: str, key: str, host: str) -> str:
    """Return the warning that two services have different `auth` or `allow` rules for a host."""
    difference = f"services {service} and {other_service} differ in `{key}` for {host}"
    return f"{difference}; clients must satisfy both, wherever either applies"
