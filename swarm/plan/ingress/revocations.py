"""Changes a service's routes without admitting a client that the host denies. Pure.

Every rollback is held to this, and so is a release on a host whose rule an operator has set since it began. Rules are
compared by the clients that they admit, so it does not matter who revoked a client, when, or on which service.

A client must satisfy the rules of all services on a host, so a change can admit one in three ways:

- A service gets another rule. `keep_revocations` accepts it only if it is at least as strict.
- A service leaves the host. `find_heirs` passes its rule to the services that remain.
- A host without routes gets one. `keep_revocations` compares its rule with those that the host had last.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Container, Iterable

from attrs import evolve

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import ServiceId
from swarm.model.ingress.access import get_scope
from swarm.model.ingress.syntax import format_route
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.specs import LATEST_FILE_NUMBER, Route, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.plan.ingress.last_rules import find_last_rules
from swarm.plan.ingress.ownership import get_owning_stack
from swarm.plan.ingress.protection import AccessRules, RuleKey, format_hosts, list_rule_keys, map_rules, replace_rules
from swarm.plan.ingress.rollback import keep_current_routes
from swarm.plan.ingress.sites import admits_nobody, is_at_least_as_strict, merge_rules, pin_auth_version

_FLAGS_LENGTH_MAX = 400
"""The maximum length of the route flags that a warning spells out."""


def keep_revocations(
    view: StoreView,
    spec: ServiceSpec,
    is_locked: Callable[[RuleKey], bool] = lambda rule: True,
    leaving: Container[tuple[ServiceId, str]] = (),
) -> tuple[ServiceSpec, list[str]]:
    """Return the spec with the current rule in place of each one that would admit a denied client, and warnings.

    Only the rules that `is_locked` selects are checked. `leaving` has a (service ID, host) pair for each service that
    the same release takes off a host.
    """
    wanted = map_rules(spec)
    kept: AccessRules = {}
    closed = set()
    for rule in filter(is_locked, list_rule_keys(spec)):
        (host, key), route = rule, wanted.get(rule)
        if view.routes.list_uses(host):
            chosen = _choose_rule(view, spec.name, rule, route, leaving)
        elif (known := find_last_rules(view, spec, host)) is None:
            closed.add(host)
            continue
        else:
            last = [_drop_revoked_logins(view, key, it) for it in known if getattr(it, key)]
            chosen = route and _drop_revoked_logins(view, key, route)
            if not is_at_least_as_strict(view, key, [chosen] if chosen else [], last):
                chosen = merge_rules(view, key, last)
                if chosen is None or (key == "auth" and not view.files.get_latest(FileKind.SECRET, chosen.auth)):
                    closed.add(host)
        if chosen is not route:
            kept[rule] = chosen
    kept = {rule: route for rule, route in kept.items() if rule[0] not in closed}
    warnings = describe_kept_rules(spec, kept)
    if closed:
        warnings.append(
            f"{format_hosts(sorted(closed))} stays without routes, because its last access rules cannot be restored; "
            f"to add the routes, {_suggest_route_update(spec, closed, replaces=False)}"
        )
        spec = evolve(spec, routes=tuple([route for route in spec.routes if route.host not in closed]))
    return replace_rules(spec, kept), warnings


def _choose_rule(
    view: StoreView, name: str, rule: RuleKey, wanted: Route | None, leaving: Container[tuple[ServiceId, str]]
) -> Route | None:
    """Return the rule for a service on a routed host. With None, the service relies on the other services' rules."""
    host, key = rule
    uses = [use for use in view.routes.list_uses(host) if getattr(use.route, key)]
    own = [use.route for use in uses if use.service_name == name]
    current = max(own, key=lambda route: route.auth_number, default=None)
    if wanted is None:
        return current
    if own and is_at_least_as_strict(view, key, [wanted], own) and is_at_least_as_strict(view, key, own, [wanted]):
        return wanted
    wanted = _drop_revoked_logins(view, key, wanted)
    # A service that stays on the host goes on enforcing its own rule.
    replaced = [*own, *(use.route for use in uses if (use.service_id, host) in leaving)]
    locks_out = bool(uses) and admits_nobody(view, key, [wanted, *(use.route for use in uses)])
    return wanted if is_at_least_as_strict(view, key, [wanted], replaced) and not locks_out else current


def _drop_revoked_logins(view: StoreView, key: str, route: Route) -> Route:
    """Return the route with the latest version of its secret, if its own version has a login that has been removed."""
    if key != "auth":
        return route
    latest = pin_auth_version(view, evolve(route, auth_number=LATEST_FILE_NUMBER))
    return route if is_at_least_as_strict(view, key, [route], [latest]) else latest


def find_heirs(view: StoreView, service: Service, rule: RuleKey) -> dict[ServiceId, Route]:
    """Return the rule that each remaining service must inherit so that denied clients stay denied after `service` leaves.

    Raises PRECONDITION if no service can inherit the rule, as when each of two secrets has a login that the other lacks.
    """
    host, key = rule
    uses = view.routes.list_uses(host)
    own = [use.route for use in uses if use.service_id == service.id and getattr(use.route, key)]
    others = [use for use in uses if use.service_id != service.id]
    if not others or is_at_least_as_strict(view, key, [use.route for use in others], own):
        return {}
    heirs = {}
    for other in filter(None, map(view.service, dict.fromkeys(use.service_id for use in others))):
        theirs = [route for route in other.spec.routes if route.host == host and getattr(route, key)]
        # Replacing another stack's secret would hand the control of its logins to this stack.
        is_foreign = key == "auth" and theirs and get_owning_stack(other.spec) != get_owning_stack(service.spec)
        if not is_foreign and (merged := merge_rules(view, key, [*theirs, *own])):
            heirs[other.id] = merged
    if not heirs:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{host} would admit clients that only service {service.spec.name} denies; "
            f"first give it and service {others[0].service_name} the same `{key}`",
        )
    return heirs


def keep_guarded_hosts(
    view: StoreView, service: Service, spec: ServiceSpec, restored: Iterable[ServiceSpec] = ()
) -> tuple[ServiceSpec, list[str]]:
    """Keep a service's routes in a rollback if removing them would weaken a shared host's `auth` or `allow` rule.

    Return the spec and warnings. `restored` holds the other specs of the same rollback, which may enforce such a rule
    themselves.
    """
    name, routed = spec.name, {route.host for route in spec.routes}
    hosts = set()
    for (host, key), route in map_rules(service.spec).items():
        if route is None or host in routed:
            continue
        try:
            find_heirs(view, service, (host, key))
        except SwarmError:
            theirs = [it for other in restored for it in other.routes if it.host == host]
            if not is_at_least_as_strict(view, key, theirs, [route]):
                hosts.add(host)
    if not hosts:
        return spec, []
    flags = shlex.join(word for it in service.spec.routes if it.host in hosts for word in ("--route-rm", it.address))
    return keep_current_routes(spec, service.spec, hosts), [
        f"service {name} stays on {format_hosts(sorted(hosts))}, because it alone denies some clients; to admit them, "
        f"run `swarm svc update {name} {flags if len(flags) <= _FLAGS_LENGTH_MAX else '--route-rm ROUTE'}`"
    ]


def describe_kept_rules(spec: ServiceSpec, kept: AccessRules) -> list[str]:
    """Return warnings about the rules that are kept instead of those in `spec`, with the commands that change them."""
    wanted, groups = map_rules(spec), dict[tuple[str, str], list[str]]()
    for (host, key), route in kept.items():
        other = wanted.get((host, key))
        has_same_scope = route and other and get_scope(key, route) == get_scope(key, other)
        secret = route.auth if key == "auth" and route and other and has_same_scope and route.auth == other.auth else ""
        groups.setdefault((key, secret), []).append(host)
    return [
        f"the current `{key}` is kept for {format_hosts(hosts)}, so that no denied client regains access; to change it, "
        + (f"run `swarm secret update {secret} FILE`" if secret else _suggest_route_update(spec, set(hosts)))
        for (key, secret), hosts in groups.items()
    ]


def _suggest_route_update(spec: ServiceSpec, hosts: Container[str], *, replaces: bool = True) -> str:
    """Return the instruction that gives these hosts the routes of `spec`."""
    if stack := spec.labels.get(STACK_LABEL):  # a deploy also changes the host's other services
        return f"edit the Compose file and run `swarm stack deploy -f FILE {stack}`"

    def format_flags(address: str, route: str) -> str:
        return shlex.join([*(("--route-rm", address) if replaces else ()), "--route-add", route])

    flags = " ".join(format_flags(it.address, format_route(it)) for it in spec.routes if it.host in hosts)
    if not 0 < len(flags) <= _FLAGS_LENGTH_MAX:
        flags = format_flags("HOST", "ROUTE")
    return f"run `swarm svc update {spec.name} {flags}`"
