"""Copies a host's `auth` and `allow` rules to its remaining services when the service that set them stops routing it.
Pure.

See `plan/ingress/protection.py` for the reason.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from swarm.model.changes import Change, Delete, Kind, Transaction, Update
from swarm.model.ids import Instant, ServiceId
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.ingress.protection import (
    LostRule,
    add_rules,
    describe_lost_rules,
    find_lost_rules,
    find_remaining_holders,
)
from swarm.plan.requests.routes import WARNINGS_MAX
from swarm.plan.services.revise import revise_service


def pass_on_access_rules(
    view: StoreView,
    transaction: Transaction,
    author: str,
    now: Instant,
    declared: Iterable[ServiceSpec] = (),
    find_required: Callable[[Service, Sequence[Route]], Iterable[LostRule]] = lambda service, routes: (),
) -> tuple[Transaction, list[str]]:
    """Extend the transaction so that a host keeps its `auth` and `allow` rules when the service that set them stops
    routing it.

    Return the transaction with a new revision of each remaining service that inherits a rule, and warnings about the
    rules that no service inherits.

    Call this after `authorize_changes`. The author needs no permission to change the inheriting services, because their
    clients notice no change. `declared` holds the specs of a stack release. A service whose declared spec routes the
    host without a rule does not inherit that rule. `find_required` takes a stored service and its new routes, and
    returns the rules that must be inherited regardless of that, because an operator has set them.
    """
    route_changes = [*_iter_route_changes(view, transaction)]
    abandoned = [rule for change in route_changes for rule in find_lost_rules(view, *change) if rule.is_abandoned]
    holders = {id for change in route_changes for id in find_remaining_holders(view, *change)}
    required = {(rule.source.host, rule.key): rule for change in route_changes for rule in find_required(*change)}
    if not abandoned and not holders and not required:
        return transaction, []
    exempt = _list_declared_without_rules(declared)
    inherited: dict[ServiceId, list[LostRule]] = {}
    ended = []
    for rule in required.values():
        for id in rule.dependents:
            inherited.setdefault(id, []).append(rule)
    for rule in abandoned:
        if (rule.source.host, rule.key) in required:
            continue
        services = filter(None, map(view.service, rule.dependents))
        heirs = [service for service in services if (service.spec.name, rule.source.host, rule.key) not in exempt]
        for service in heirs:
            inherited.setdefault(service.id, []).append(rule)
        if not heirs:
            ended.append(rule)
    changes: list[Change] = []
    for service in filter(None, map(view.service, inherited)):
        rules = inherited[service.id]
        keys = " and ".join(dict.fromkeys(f"`{rule.key}`" for rule in rules))
        note = f"inherited {keys} from a service that no longer routes {rules[0].source.host}"
        # The rollback target stays the same, so that `svc rollback` does not undo the inheritance.
        spec = add_rules(service.spec, rules)
        changes += revise_service(view, service, spec, now, author=author, note=note, keeps_previous=True)
    # If two services that set the same rule dropped it concurrently, each request would assume that the other service
    # still protects the host. A no-op update of the service that keeps the rule makes the two transactions conflict, so
    # the store refuses the later one and the leader evaluates that request again.
    unchanged = holders - inherited.keys() - {service.id for service, _ in route_changes}
    changes += map(Update, filter(None, map(view.service, sorted(unchanged))))
    return (*transaction, *changes), describe_lost_rules(ended)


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
    for key in ACCESS_KEYS:
        for host in sorted({route.host for route in spec.routes if getattr(route, key)}):
            uses = view.routes.list_uses(host)
            others = [use.service_name for use in uses if use.service_name != spec.name]
            if others and not any(getattr(use.route, key) for use in uses):
                warnings.append(f"`{key}` covers all of {host}, including the routes of service {others[0]}")
    return warnings[:WARNINGS_MAX]


def _iter_route_changes(view: StoreView, transaction: Transaction) -> Iterator[tuple[Service, tuple[Route, ...]]]:
    """Yield each stored service that the transaction updates or removes, with its new routes."""
    for change in transaction:
        match change:
            case Update(object=Service() as service):
                stored, routes = view.service(service.id), service.spec.routes
            case Delete(kind=Kind.SERVICE):
                stored, routes = view.service(ServiceId(change.id)), ()
            case _:
                continue
        if stored is not None:
            yield stored, routes


def _list_declared_without_rules(specs: Iterable[ServiceSpec]) -> set[tuple[str, str, str]]:
    """Return (service name, host, "auth" or "allow") for each host that one of the specs routes without setting that rule."""
    rules = [
        ((spec.name, route.host, key), bool(getattr(route, key)))
        for spec in specs
        for route in spec.routes
        for key in ACCESS_KEYS
    ]
    return {rule for rule, _ in rules} - {rule for rule, is_set in rules if is_set}
