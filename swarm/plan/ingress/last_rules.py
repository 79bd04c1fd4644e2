"""Remembers the access rules that a host had before it lost its routes. Pure.

A stack keeps them in `Stack.last_rules`, and a service without a stack has only its revisions. Either may fall behind,
because both are trimmed, and because another service may use the host later. The rules are then *lost*, and a rollback
leaves the host without routes. Another owner's rules are not copied instead, since they may name that owner's secret.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import product

from attrs import evolve

from swarm.model.changes import Delete, Kind, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import RevisionNumber, ServiceId, Version
from swarm.model.ingress.access import copy_rule
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Revision, Service
from swarm.model.specs import LATEST_FILE_NUMBER, Route, ServiceSpec
from swarm.model.stacks import LastAccessRule, Stack
from swarm.model.store.view import StoreView
from swarm.plan.ingress.ownership import get_owning_stack
from swarm.plan.ingress.protection import RuleKey, map_rules
from swarm.plan.ingress.sites import is_at_least_as_strict

LAST_RULES_MAX = 200
"""The maximum number of a stack's `last_rules`. Every step of a release rewrites them."""
LAST_RANGES_MAX = 2_000
"""The maximum number of address ranges in `last_rules`. It keeps a stack far below the size limit of a log entry."""
_EVICTED_HOSTS = ""
"""The host name of the placeholder record that replaces the records evicted from `last_rules`."""


def find_last_rules(view: StoreView, spec: ServiceSpec, host: str) -> list[Route] | None:
    """Return the `auth` and `allow` rules that an unrouted host last had, as routes, or None if they are lost.

    The rules come only from the records and revisions that have the same owning stack as `spec`.
    """
    service = view.get_service_by_name(spec.name)
    sources: list[tuple[int, list[Route] | None]] = []  # the newest one counts, or the first of equally new ones
    is_outdated = service is not None and host in service.outdated_hosts
    if service is not None and is_outdated:
        sources.append((service.outdated_hosts[host], None))
    revisions = [it for it in _list_last_revisions(view, host) if get_owning_stack(it.spec) == get_owning_stack(spec)]
    own = [it for it in revisions if service is not None and it.service_id == service.id]
    records = list_rule_records(view.stacks.get(spec.labels.get(STACK_LABEL, "")), host)
    if records and not any(_outlasts_evicted_records(view, it, records[-1]) for it in own):
        sources.append((records[-1].version, None if records[-1].is_lost else [it.route for it in records]))
    if newest := max(revisions, key=lambda it: it.version, default=None):
        routes = [route for it in (newest, *own) for route in it.spec.routes if route.host == host]
        is_lost = any(_has_deleted_successor(view, it) for it in own) and (
            is_outdated or not view.versions.supports(Feature.LAST_ACCESS_RULES)
        )
        sources.append((newest.version, None if is_lost else routes))
    return max(sources, key=lambda source: source[0])[1] if sources else []


def list_rule_records(stack: Stack | None, host: str) -> list[LastAccessRule]:
    """Return the stack's records of a host. If they may have been evicted, return a record that says they are lost."""
    records = stack.last_rules if stack else ()
    return [it for it in records if it.route.host == host] or [it for it in records if it.route.host == _EVICTED_HOSTS]


def _list_last_revisions(view: StoreView, host: str) -> Iterable[Revision]:
    """Return each service's newest revision that routes the host."""
    revisions = sorted(view.routes.list_revisions(host), key=lambda it: it.number)
    return {it.service_id: it for it in revisions}.values()


def _outlasts_evicted_records(view: StoreView, revision: Revision, record: LastAccessRule) -> bool:
    """Return True if `record` replaces evicted records that were all written before `revision` was superseded."""
    successor = view.revision(revision.service_id, RevisionNumber(revision.number + 1))
    return record.route.host == _EVICTED_HOSTS and successor is not None and successor.version > record.version


def _has_deleted_successor(view: StoreView, revision: Revision) -> bool:
    numbers = [it.number for it in view.revisions_of(revision.service_id) if it.number >= revision.number]
    return max(numbers) - revision.number >= len(numbers)


def record_last_rules(
    view: StoreView, transaction: Transaction, service: Service, hosts: set[str], is_locked: Callable[[RuleKey], bool]
) -> Transaction:
    """Extend a transaction that takes `service` off these hosts, so that no rollback restores them with looser rules."""
    if not hosts or not view.versions.supports(Feature.LAST_ACCESS_RULES):
        return transaction
    updated = [change.object for change in transaction if isinstance(change, Update)]
    stacks = {it.name: it for it in updated if isinstance(it, Stack)}
    services = {it.id: it for it in updated if isinstance(it, Service)}
    if own := view.stacks.get(service.spec.labels.get(STACK_LABEL, "")):
        stacks[own.name] = _add_records(view, stacks.get(own.name, own), hosts, is_locked)
    for stack, host in _iter_outdated_stacks(view, hosts):
        if stack is not own:
            kept = [it for it in stacks.setdefault(stack.name, stack).last_rules if it.route.host != host]
            lost = LastAccessRule(Route(host), view.version, is_lost=True)
            stacks[stack.name] = evolve(stacks[stack.name], last_rules=(*kept, lost))
    deleted = {it.id for it in transaction if isinstance(it, Delete) and it.kind is Kind.SERVICE}
    outdated: dict[ServiceId, dict[str, Version]] = {}
    if own is None and service.id not in deleted:
        outdated[service.id] = _map_tightened_hosts(view, service, hosts)
    for other, host in _iter_outdated_services(view, hosts):
        if other.id not in deleted and (own is None or other.spec.labels.get(STACK_LABEL) != own.name):
            outdated.setdefault(other.id, {})[host] = view.version
    for other in filter(None, map(view.service, outdated)):
        services[other.id] = _mark_outdated(view, services.get(other.id, other), outdated[other.id])
    changes = [*transaction]
    for index, change in enumerate(changes):  # a transaction may update an object only once
        match change:
            case Update(object=Stack(name=name)):
                changes[index] = evolve(change, object=stacks.pop(name))
            case Update(object=Service(id=id)):
                changes[index] = evolve(change, object=services.pop(id))
    return (*changes, *map(Update, stacks.values()), *map(Update, services.values()))


def _iter_outdated_stacks(view: StoreView, hosts: set[str]) -> Iterator[tuple[Stack, str]]:
    """Yield each stack whose records admit a client that one of the hosts denies, with that host."""
    for stack in sorted(view.stacks.all(), key=lambda it: it.name):
        for host in sorted(hosts.intersection(it.route.host for it in stack.last_rules)):
            if _admits_denied_client(view, host, [it.route for it in stack.last_rules]):
                yield stack, host


def _iter_outdated_services(view: StoreView, hosts: set[str]) -> Iterator[tuple[Service, str]]:
    """Yield (service, host) for each service that has left a host, if its rules were looser than the host's are now."""
    for host in sorted(hosts):
        for revision in _list_last_revisions(view, host):
            service = view.service(revision.service_id)
            has_left = service is not None and service.revision != revision.number
            if service is not None and has_left and _admits_denied_client(view, host, revision.spec.routes):
                yield service, host


def _map_tightened_hosts(view: StoreView, service: Service, hosts: set[str]) -> dict[str, Version]:
    """Return the hosts on which the service once had looser rules, each with the version of the newest such revision."""
    current = {rule: route for rule, route in map_rules(service.spec).items() if route and rule[0] in hosts}
    tightened = {}
    for revision in view.revisions_of(service.id) if current else ():
        for route, key in product(revision.spec.routes, ACCESS_KEYS):
            last = current.get((route.host, key))
            is_earlier = revision.number != service.revision
            if last and is_earlier and route != last and not is_at_least_as_strict(view, key, [route], [last]):
                tightened[route.host] = revision.version
    return {host: max(version, service.outdated_hosts.get(host, version)) for host, version in tightened.items()}


def _admits_denied_client(view: StoreView, host: str, routes: Iterable[Route]) -> bool:
    known, current = [it for it in routes if it.host == host], [use.route for use in view.routes.list_uses(host)]
    return not all(is_at_least_as_strict(view, key, known, current) for key in ACCESS_KEYS)


def _mark_outdated(view: StoreView, service: Service, hosts: dict[str, Version]) -> Service:
    restorable = {route.host for revision in view.revisions_of(service.id) for route in revision.spec.routes}
    kept = {it: version for it, version in service.outdated_hosts.items() if it in restorable}
    return evolve(service, outdated_hosts=kept | hosts)


def _add_records(view: StoreView, stack: Stack, hosts: set[str], is_locked: Callable[[RuleKey], bool]) -> Stack:
    """Return the stack with the current rules of these hosts in its `last_rules`."""
    # A release takes its services off a host one by one, and the last one may not have had the strictest rule.
    running = view.stacks.get_running_release(stack.name)
    records = [
        it for it in stack.last_rules if it.route.host not in hosts or (running and it.version >= running.version)
    ]
    for host in sorted(hosts):
        added = []
        for key in ACCESS_KEYS:
            release = stack.release if is_locked((host, key)) else 0
            routes = [use.route for use in view.routes.list_uses(host) if getattr(use.route, key)]
            rules = [evolve(copy_rule(key, it, Route(host)), auth_number=LATEST_FILE_NUMBER) for it in routes]
            added += [LastAccessRule(it, view.version, release) for it in dict.fromkeys(rules)]
        records += added or [LastAccessRule(Route(host), view.version)]
    return evolve(stack, last_rules=_evict_records(records))


def _evict_records(records: list[LastAccessRule]) -> tuple[LastAccessRule, ...]:
    """Evict the oldest hosts' records until the rest fit the limits, and return the rest.

    Unless all evicted hosts were public, the result starts with a placeholder record that marks their rules as lost.
    """
    overflow = {_EVICTED_HOSTS, *(it.route.host for it in records[:-LAST_RULES_MAX])}
    kept = [it for it in records if it.route.host not in overflow]
    while sum(len(it.route.allow) for it in kept) > LAST_RANGES_MAX:
        kept = [it for it in kept if it.route.host != kept[0].route.host]
    hosts = {it.route.host for it in kept}
    lost = [it for it in records if it.route.host not in hosts and (it.is_lost or it.route.auth or it.route.allow)]
    if not lost:
        return tuple(kept)
    version, release = max(it.version for it in lost), max(it.locked_release for it in lost)
    return LastAccessRule(Route(_EVICTED_HOSTS), version, release, is_lost=True), *kept
