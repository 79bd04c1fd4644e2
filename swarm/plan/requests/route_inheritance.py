"""Copies a host's `auth` and `allow` rules to its remaining services when the service that set them stops routing it.
Pure.

See `plan/ingress/protection.py` for the reason.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from attrs import evolve

from swarm.model.changes import Change, Delete, Kind, Transaction, Update
from swarm.model.ids import Instant, ServiceId
from swarm.model.ingress.access import get_scope, merge_scopes, replace_scope
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.model.states import UpdateState
from swarm.model.store.view import StoreView
from swarm.plan.ingress.conflicts import strip_assigned_numbers
from swarm.plan.ingress.last_rules import record_last_rules
from swarm.plan.ingress.protection import (
    AccessRules,
    LostRule,
    RuleKey,
    describe_lost_rules,
    find_lost_rules,
    map_rules,
    replace_rules,
)
from swarm.plan.ingress.revocations import describe_kept_rules, find_heirs
from swarm.plan.requests.routes import WARNINGS_MAX, warn_about_rules_on_paths
from swarm.plan.services.revise import revise_service


def pass_on_access_rules(
    view: StoreView,
    transaction: Transaction,
    author: str,
    now: Instant,
    declared: Iterable[ServiceSpec] = (),
    is_locked: Callable[[RuleKey], bool] = lambda rule: False,
) -> tuple[Transaction, list[str]]:
    """Extend the transaction so that a host keeps its `auth` and `allow` rules when the service that set them stops
    routing it.

    Return the transaction with a new revision of each remaining service that inherits a rule, and warnings about the
    rules that no service inherits.

    Call this after `authorize_changes`. The author needs no permission to change the inheriting services, because their
    clients notice no change. `declared` holds the specs of a stack release. A service whose declared spec routes the
    host without a rule does not inherit that rule. A rule that `is_locked` selects, or that a service gives up in a
    rollback, is inherited regardless, even by a service with a looser one. Raises PRECONDITION if that is impossible.
    """
    route_changes = [*_iter_route_changes(view, transaction)]
    exempt = _list_declared_without_rules(declared if route_changes else ())
    inherited: dict[ServiceId, AccessRules] = {}
    warnings, departures = [], []
    for service, routes, is_rollback in route_changes:
        left = {route.host for route in service.spec.routes} - {route.host for route in routes}
        locked = [rule for rule in map_rules(service.spec) if rule[0] in left and (is_rollback or is_locked(rule))]
        heirs, of_service = _choose_heirs(view, service, routes, locked, exempt)
        warnings += of_service
        for rule, of_rule in heirs.items():
            for id, route in of_rule.items():
                inherited.setdefault(id, {})[rule] = route
        departures.append((service, left))
    changes = [*_revise_heirs(view, inherited, author, now)]
    # If two services that set the same rule dropped it concurrently, each request would assume that the other service
    # still protects the host. A no-op update of the service that keeps the rule makes the two transactions conflict, so
    # the store refuses the later one and the leader evaluates that request again.
    holders = {id for service, routes, _ in route_changes for id in _find_other_holders(view, service, routes)}
    unchanged = holders - inherited.keys() - {service.id for service, *_ in route_changes}
    changes += map(Update, filter(None, map(view.service, sorted(unchanged))))
    transaction = (*transaction, *changes)
    for service, left in departures:
        transaction = record_last_rules(view, transaction, service, left, is_locked)
    return transaction, warnings


def _choose_heirs(
    view: StoreView,
    service: Service,
    routes: tuple[Route, ...],
    locked: list[RuleKey],
    exempt: set[tuple[str, str, str]],
) -> tuple[dict[RuleKey, dict[ServiceId, Route]], list[str]]:
    """Return the rules that other services inherit if `service` gets these routes, and warnings."""
    heirs = {rule: find_heirs(view, service, rule) for rule in locked}
    ended = []
    for lost in find_lost_rules(view, service, routes):
        if lost.is_abandoned and (rule := (lost.source.host, lost.key)) not in heirs:
            services = filter(None, map(view.service, lost.dependents))
            heirs[rule] = {it.id: _extend_rule(it.spec, lost) for it in services if (it.spec.name, *rule) not in exempt}
            if not heirs[rule]:
                ended.append(lost)
    kept: AccessRules = {rule: None for rule in locked if heirs[rule]}
    return heirs, [*describe_kept_rules(service.spec, kept), *describe_lost_rules(ended)]


def _extend_rule(heir: ServiceSpec, lost: LostRule) -> Route:
    """Return the rule that a service inherits. If it has one of its own, that rule takes over the lost paths."""
    own = map_rules(heir).get((lost.source.host, lost.key))
    return lost.source if own is None else replace_scope(lost.key, own, merge_scopes(lost.key, [own, lost.source]))


def _revise_heirs(
    view: StoreView, inherited: dict[ServiceId, AccessRules], author: str, now: Instant
) -> Iterator[Change]:
    for service in filter(None, map(view.service, inherited)):
        rules = inherited[service.id]
        keys = " and ".join(dict.fromkeys(f"`{key}`" for _, key in rules))
        note = f"inherited {keys} from a service that no longer routes {min(rules)[0]}"
        spec = replace_rules(service.spec, rules)
        yield from revise_service(view, service, spec, now, author=author, note=note, keeps_previous=True)


def _find_other_holders(view: StoreView, service: Service, routes: tuple[Route, ...]) -> Iterator[ServiceId]:
    """Yield the services that set a rule which `service` drops, if a third service could be left on that host."""
    for host, key in map_rules(service.spec).keys() - map_rules(evolve(service.spec, routes=routes)).keys():
        others = [use for use in view.routes.list_uses(host) if use.service_id != service.id]
        if len({use.service_id for use in others}) > 1:
            yield from (use.service_id for use in others if getattr(use.route, key))


def warn_about_shared_rules(view: StoreView, spec: ServiceSpec) -> list[str]:
    """Return warnings about the other services that would be covered by an `auth` or `allow` rule of `spec`, or that
    would inherit a rule from a host that `spec` no longer routes.

    A stack release needs no such warnings, because it gives every service the rules that the Compose file declares.
    """
    stored = view.get_service_by_name(spec.name)
    warnings = [
        f"{rule.source.host} stays protected, because service {heir.spec.name} inherits `{rule.key}`"
        for rule in ([] if stored is None else find_lost_rules(view, stored, spec.routes))
        for heir in filter(None, map(view.service, rule.dependents if rule.is_abandoned else ()))
    ]
    old = set() if stored is None else set(map(strip_assigned_numbers, stored.spec.routes))
    warnings += warn_about_rules_on_paths(view, [spec], lambda route: strip_assigned_numbers(route) not in old)
    for key in ACCESS_KEYS:
        roots = [route for route in spec.routes if not route.path]
        for host in sorted({route.host for route in roots if getattr(route, key) and not get_scope(key, route)}):
            uses = view.routes.list_uses(host)
            others = [use.service_name for use in uses if use.service_name != spec.name]
            if others and not any(getattr(use.route, key) for use in uses):
                warnings.append(f"`{key}` covers all of {host}, including the routes of service {others[0]}")
    return warnings[:WARNINGS_MAX]


def _iter_route_changes(view: StoreView, transaction: Transaction) -> Iterator[tuple[Service, tuple[Route, ...], bool]]:
    """Yield each stored service whose routes the transaction changes, its new routes, and whether a rollback begins."""
    for change in transaction:
        match change:
            case Update(object=Service() as service):
                stored, routes, status = view.service(service.id), service.spec.routes, service.update_status
            case Delete(kind=Kind.SERVICE):
                stored, routes, status = view.service(ServiceId(change.id)), (), None
            case _:
                continue
        if stored is not None and stored.spec.routes != routes:
            is_rolling_back = status is not None and status.state is UpdateState.ROLLBACK_STARTED
            yield stored, routes, is_rolling_back and status != stored.update_status


def _list_declared_without_rules(specs: Iterable[ServiceSpec]) -> set[tuple[str, str, str]]:
    """Return (service name, host, "auth" or "allow") for each host that one of the specs routes without setting that
    rule for the whole host.
    """
    rules = [
        ((spec.name, route.host, key), bool(getattr(route, key)) and not get_scope(key, route))
        for spec in specs
        for route in spec.routes
        for key in ACCESS_KEYS
    ]
    return {rule for rule, _ in rules} - {rule for rule, is_set in rules if is_set}
