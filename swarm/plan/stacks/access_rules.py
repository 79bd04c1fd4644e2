"""Decides which `auth` and `allow` rules a stack's hosts have while a release is running or rolling back. Pure.

A client must satisfy the rules of all services on a host, so two services with an old and a new password would lock
everyone out. The first step that changes a rule therefore changes it for the stack's other services too.

An automatic rollback undoes only the rule changes that releases have made. A change by an operator stays, because it
may have revoked a login. A deployer could otherwise revert it by making a release fail. For the same reason, a
release does not override a rule that an operator sets while it is running.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise

from attrs import evolve

from swarm.classes import frozen
from swarm.model.cluster_files import make_auth_reference
from swarm.model.errors import SwarmError
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Revision, Service, make_name_key
from swarm.model.specs import LATEST_FILE_NUMBER, Route, ServiceSpec
from swarm.model.stacks import Release, ReleasePhase, StackDeclaration, StepVerb
from swarm.model.store.view import StoreView
from swarm.plan.ingress.protection import (
    AccessRules,
    LostRule,
    RuleKey,
    is_same_rule,
    list_changed_rules,
    map_rules,
    replace_rules,
)
from swarm.plan.ingress.sites import is_at_least_as_strict
from swarm.plan.requests.secrets import pin_file_versions
from swarm.plan.stacks.declarations import load_parts
from swarm.plan.stacks.history import is_made_by_operator


@frozen
class _RuleChange:
    """An operator's change to one access rule of a service."""

    rule: RuleKey
    old_spec: ServiceSpec | None
    """The service's spec before the change, or None if it had none."""
    revision: Revision
    """The revision that has the change."""


def keep_operator_rules(view: StoreView, target: Release, declaration: StackDeclaration) -> StackDeclaration:
    """Return the declaration of an automatic rollback to `target`, with the rule changes that operators have made since."""
    if not any(spec.routes for spec in declaration.services):
        return declaration
    snapshot = _load_snapshot(view, target)
    changes = [
        change
        for service in view.stacks.list_services(target.stack)
        for change in _iter_operator_changes(view, service, target, snapshot)
    ]
    merged = _merge_changes(changes)
    return _apply_rule_changes(view, _keep_secret_contents(view, declaration, merged), merged)


def keep_concurrent_rules(
    view: StoreView, release: Release, declaration: StackDeclaration, now: Instant
) -> StackDeclaration:
    """Return the declaration of a running release, with the rules that operators have set since it began.

    Otherwise a step that comes after such a change would undo it, and for example restore a revoked login. A rule that
    an operator has removed is not exempt: if the stack file has it, the release protects the host again. Nor does
    the rotation of a secret keep a service from switching to another secret that the file names.
    """
    if not any(spec.routes for spec in declaration.services):
        return declaration
    services = view.stacks.list_services(release.stack)
    changes = [change for service in services for change in _iter_concurrent_changes(view, service, release, now)]
    kept = [change for change in _merge_changes(changes) if change.rule in map_rules(change.revision.spec)]
    if not kept:
        return declaration
    rule_changes = [change for change in kept if not _is_rotation_of_replaced_secret(change, declaration)]
    return _apply_rule_changes(view, _keep_secret_contents(view, declaration, kept), rule_changes)


def find_lost_operator_rules(
    view: StoreView, release: Release, service: Service, routes: Sequence[Route], now: Instant
) -> list[LostRule]:
    """Return an operator's revocations that would be lost if a release step gave `service` these routes.

    A revocation is lost if the service stops routing the host, and no other service of the stack has a rule that is at
    least as strict. For a service that is being removed, pass no routes.
    """
    hosts = {route.host for route in routes}
    leaving = {rule: route for rule, route in map_rules(service.spec).items() if rule[0] not in hosts}
    if not leaving:
        return []
    if release.phase is ReleasePhase.ROLLBACK and (target := view.stacks.get_release(release.stack, release.restores)):
        changes = _iter_operator_changes(view, service, target, _load_snapshot(view, target))
    else:
        changes = _iter_concurrent_changes(view, service, release, now)
    members = {it.id for it in view.stacks.list_services(release.stack)} - {service.id}
    lost = []
    for change in _merge_changes(changes):
        host, key = change.rule
        if (route := leaving.get(change.rule)) is None or not _is_revocation(view, change):
            continue
        uses = [use for use in view.routes.list_uses(host) if use.service_id in members]
        if uses and not _is_enforced(view, key, route, [use.route for use in uses]):
            lost.append(LostRule(key, route, tuple(dict.fromkeys(use.service_id for use in uses)), is_abandoned=True))
    return lost


def _load_snapshot(view: StoreView, release: Release) -> dict[str, ServiceSpec]:
    return {spec.name: spec for spec in load_parts(view, release.stack, release.parts).services}


def _merge_changes(changes: Iterable[_RuleChange]) -> list[_RuleChange]:
    """Combine the successive changes to each rule of each service into one. `changes` must list them oldest first."""
    merged: dict[tuple[str, RuleKey], _RuleChange] = {}
    for change in changes:
        key = change.revision.service_id, change.rule
        merged[key] = evolve(merged.get(key, change), revision=change.revision)
    return list(merged.values())


def _keep_secret_contents(
    view: StoreView, declaration: StackDeclaration, changes: Iterable[_RuleChange]
) -> StackDeclaration:
    """Return the declaration with the content that operators chose for the secrets of the changed `auth` rules."""
    contents: dict[str, bytes] = {}
    for change in sorted(changes, key=lambda change: change.revision.version):
        route = map_rules(change.revision.spec).get(change.rule) if change.rule[1] == "auth" else None
        if route is not None and (secret := view.files.resolve_reference(make_auth_reference(route))) is not None:
            contents[make_name_key(secret.kind, secret.name)] = secret.data
    files = [evolve(it, data=contents.get(make_name_key(it.kind, it.name), it.data)) for it in declaration.files]
    return evolve(declaration, files=tuple(files))


def _apply_rule_changes(
    view: StoreView, declaration: StackDeclaration, changes: Collection[_RuleChange]
) -> StackDeclaration:
    """Return the declaration with operators' changes, of which there is at most one for each rule of a service.

    A revocation applies to all services if its service leaves the host, and no declared rule is at least as strict.

    Otherwise it applies to the services that the declaration gives the same rule, or none, because the release may move
    the host to them. It does not apply to a service whose current rule the operator left unchanged, as long as the
    changed service stays on the host. Nor does it replace a stricter rule that the operator left on another service.

    A rule that an operator has removed is removed only from that service, because the host may still rely on another
    service's rule.
    """
    revisions = {change.revision.id: change.revision for change in changes}
    sources = {id: map_rules(revision.spec) for id, revision in revisions.items()}
    declared = {spec.name: map_rules(spec) for spec in declaration.services}
    # A running release declares only the services that it changes, so a missing one is not necessarily being removed.
    release = view.stacks.get_running_release(declaration.name)
    steps = () if release is None else release.steps
    removed = {step.name for step in steps if step.kind == "service" and step.verb is StepVerb.REMOVE}
    hosts = {spec.name: {route.host for route in spec.routes} for spec in declaration.services}
    current = {it.spec.name: map_rules(it.spec) for it in view.stacks.list_services(declaration.name)}
    own: dict[str, AccessRules] = defaultdict(dict)
    shared: dict[str, AccessRules] = defaultdict(dict)
    for change in sorted(changes, key=lambda change: change.revision.version):
        name, rule = change.revision.spec.name, change.rule
        route = sources[change.revision.id].get(rule)
        if route is not None and rule[1] == "auth":
            if (secret := view.files.resolve_reference(make_auth_reference(route))) is None:
                continue
            # As in any rollback, a secret that does not belong to the stack is used at its latest version.
            is_own = secret.labels.get(STACK_LABEL) == declaration.name
            route = route if is_own else evolve(route, auth_number=LATEST_FILE_NUMBER)
        own[name][rule] = route
        if route is None:
            continue
        replaced = _get_replaced_rule(change, declared.get(name, {}))
        stays = rule in declared.get(name, {})
        is_leaving = rule[0] not in hosts[name] if name in hosts else name in removed
        declared_routes = (it.get(rule) for it in declared.values())
        if is_leaving and _is_revocation(view, change) and not _is_enforced(view, rule[1], route, declared_routes):
            for other in declared:
                shared[other][rule] = route
            continue
        is_overruled = _is_overruled(view, change, replaced, current)
        for other, rules in declared.items():
            if is_overruled and rule in rules:
                continue
            if stays and rule in rules and rule in current.get(other, {}) and not _is_rotation(change):
                continue
            if rule not in rules or _is_same_setting(rule, rules[rule], replaced):
                shared[other][rule] = route
    services = [replace_rules(spec, shared[spec.name] | own[spec.name]) for spec in declaration.services]
    return evolve(declaration, services=tuple(services))


def _is_overruled(
    view: StoreView, change: _RuleChange, replaced: Route | None, current: Mapping[str, AccessRules]
) -> bool:
    """Return True if the operator loosened one service's rule, but another service still enforces the old rule.

    `replaced` is the route with the old rule. `current` maps each service of the stack to its stored rules.
    """
    spec, rule = change.revision.spec, change.rule
    route = map_rules(spec).get(rule)
    if route is None or _is_rotation(change):
        return False
    others = (rules.get(rule) for name, rules in current.items() if name != spec.name)
    return any(
        it is not None and _is_same_setting(rule, it, replaced) and not is_at_least_as_strict(view, rule[1], route, it)
        for it in others
    )


def _is_enforced(view: StoreView, key: str, route: Route, others: Iterable[Route | None]) -> bool:
    """Return True if one of the other routes has an `auth` or `allow` rule at least as strict as that of `route`."""
    return any(it is not None and getattr(it, key) and is_at_least_as_strict(view, key, it, route) for it in others)


def _is_revocation(view: StoreView, change: _RuleChange) -> bool:
    """Return True if the change denies a client that the service's rule admitted before.

    A new version of the same secret does not count, because it already applies to every service that uses the secret.
    """
    old = None if change.old_spec is None else map_rules(change.old_spec).get(change.rule)
    new = map_rules(change.revision.spec).get(change.rule)
    return new is not None and not _is_rotation(change) and not _is_enforced(view, change.rule[1], new, [old])


def _is_rotation(change: _RuleChange) -> bool:
    """Return True if the change only selects another version of the rule's `auth` secret."""
    old, new = {} if change.old_spec is None else map_rules(change.old_spec), map_rules(change.revision.spec)
    rule = change.rule
    return rule[1] == "auth" and rule in old and rule in new and _get_secret(old, rule) == _get_secret(new, rule)


def _is_rotation_of_replaced_secret(change: _RuleChange, declaration: StackDeclaration) -> bool:
    """Return True if the change rotates an `auth` secret that the declaration replaces with another one."""
    spec, rule = change.revision.spec, change.rule
    declared = next((map_rules(it) for it in declaration.services if it.name == spec.name), {})
    return (
        _is_rotation(change) and rule in declared and _get_secret(declared, rule) != _get_secret(map_rules(spec), rule)
    )


def _get_replaced_rule(change: _RuleChange, declared: AccessRules) -> Route | None:
    """Return the route with the rule that the operator's change overrides, or None if there is no such rule.

    This is the route in `declared`, the release's rules for the service, or else the one from before the change.
    """
    if (route := declared.get(change.rule)) is not None:
        return route
    # The host may be moving to another service, which is declared with the rule that this one had before the change.
    return None if change.old_spec is None else map_rules(change.old_spec).get(change.rule)


def _is_same_setting(rule: RuleKey, one: Route | None, other: Route | None) -> bool:
    """Return True if both routes have the same `allow` list, or name the same `auth` secret.

    The secret's version is ignored because a stack file pins none, and a snapshot may pin an outdated one.
    """
    if rule[1] == "auth" and one is not None and other is not None:
        return one.auth.casefold() == other.auth.casefold()
    return is_same_rule(rule[1], one, other)


def _iter_concurrent_changes(
    view: StoreView, service: Service, release: Release, now: Instant
) -> Iterator[_RuleChange]:
    """Yield the changes that operators have made to the service's rules since the release began, oldest first."""
    for before, revision in pairwise(view.revisions_of(service.id)):
        # A time in the future is due to the clock of an earlier leader, so that revision predates the release.
        is_concurrent = release.created_at < revision.created_at <= now
        if is_concurrent and not revision.release and is_made_by_operator(view, revision):
            for rule in list_changed_rules(before.spec, revision.spec):
                yield _RuleChange(rule, before.spec, revision)


def _iter_operator_changes(
    view: StoreView, service: Service, target: Release, snapshot: Mapping[str, ServiceSpec]
) -> Iterator[_RuleChange]:
    """Yield the changes to the service's rules that were made outside a release after `target`, oldest first."""
    before = snapshot.get(service.spec.name)
    for revision in view.revisions_of(service.id):
        if revision.version <= target.version:
            continue
        # If the preceding revision has been deleted, the author of a difference is unknown. Assume an operator.
        follows_gap = revision.number > 1 and view.revision(service.id, RevisionNumber(revision.number - 1)) is None
        if follows_gap or (not revision.release and is_made_by_operator(view, revision)):
            yield from (_RuleChange(rule, before, revision) for rule in list_changed_rules(before, revision.spec))
        before = revision.spec


def iter_rule_followers(
    view: StoreView, release: Release, declaration: StackDeclaration, changed: Service
) -> Iterator[tuple[Service, AccessRules]]:
    """Yield each other service whose access rules must change in the same transaction as `changed`, with its new rules.

    `changed` has the spec that a step is about to store. A service is included only if its own step is still pending,
    and only for rules that both services set. Removing a rule is not propagated: each service drops it in its own step.
    """
    stored, new = view.service(changed.id), map_rules(changed.spec)
    rules = [rule for rule in list_changed_rules(None if stored is None else stored.spec, changed.spec) if rule in new]
    if not rules:
        return
    stack = view.stacks.get(release.stack)
    applied = set(stack.applied) if stack is not None and stack.release == release.number else set()
    pending = {it.name: it.verb for i, it in enumerate(release.steps) if it.kind == "service" and i not in applied}
    declared = {spec.name: _map_pinned_rules(view, spec) for spec in declaration.services}
    disputed = {
        rule
        for rule in rules
        for it in declared.values()
        if rule in it and not is_same_rule(rule[1], it[rule], new[rule])
    }
    for service in view.stacks.list_services(release.stack):
        verb = pending.get(service.spec.name, StepVerb.WAIT)
        if service.id == changed.id or verb is StepVerb.WAIT:
            continue
        current = map_rules(service.spec)
        shared = [rule for rule in rules if rule in current]
        if verb is StepVerb.PROPAGATE:  # it only gets new versions of the secrets that it already uses
            shared = [
                rule for rule in shared if rule[1] == "auth" and _get_secret(current, rule) == _get_secret(new, rule)
            ]
        # The file may give the service a rule of its own, which clients must satisfy as well.
        own = declared.get(service.spec.name, {})
        wanted = new | own
        if verb is not StepVerb.PROPAGATE:
            # A service that leaves the host keeps its rule if the file has different ones. Its rule may be the
            # strictest, and the service that takes it over may not exist yet.
            shared = [rule for rule in shared if rule in own or rule not in disputed]
        if updates := {rule: wanted[rule] for rule in shared if not is_same_rule(rule[1], current[rule], wanted[rule])}:
            yield service, updates


def _map_pinned_rules(view: StoreView, spec: ServiceSpec) -> AccessRules:
    """Return the spec's access rules with each `auth` secret pinned to a version, or {} if a secret is missing or invalid."""
    try:
        return map_rules(pin_file_versions(view, evolve(spec, task=evolve(spec.task, files=()))))
    except SwarmError:
        return {}  # the service's own step reports the problem


def _get_secret(rules: AccessRules, rule: RuleKey) -> str:
    route = rules[rule]
    return "" if route is None else route.auth.casefold()


def restore_follower_rules(view: StoreView, service: Service, restored: StackDeclaration, since: int) -> ServiceSpec:
    """Return the service's current spec with its access rules reset to those in `restored`, or unchanged if no release
    numbered `since` or later has revised the service.

    An automatic rollback uses this to undo the rule changes that the service received from another service's step.
    """
    if not any(revision.release >= since for revision in view.revisions_of(service.id)):
        return service.spec
    rules: AccessRules = {}
    for spec in sorted(restored.services, key=lambda spec: spec.name == service.spec.name):  # its own rules win
        rules |= map_rules(spec)
    current = map_rules(service.spec)
    changed = [rule for rule in current if rule in rules and not is_same_rule(rule[1], current[rule], rules[rule])]
    return replace_rules(service.spec, {rule: rules[rule] for rule in changed})
