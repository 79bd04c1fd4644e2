"""Decides which `auth` and `allow` rules a stack's hosts have while a release is running or rolling back. Pure.

A client must satisfy the rules of all services on a host, so two services with an old and a new password would lock
everyone out. The first step that changes a rule therefore changes it for the stack's other services too.

A rule is *locked* during a rollback, and once an operator has set it while a release is running. A step may then only
make it stricter; see `plan/ingress/revocations.py`.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from itertools import takewhile

from attrs import evolve

from swarm.classes import frozen
from swarm.model.cluster_files import make_auth_reference
from swarm.model.errors import SwarmError
from swarm.model.ids import Instant, ServiceId
from swarm.model.objects import Service, make_name_key
from swarm.model.specs import LATEST_FILE_NUMBER, Route, ServiceSpec
from swarm.model.stacks import Release, ReleasePhase, StackDeclaration, StackFile, StepVerb
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.plan.ingress.last_rules import list_rule_records
from swarm.plan.ingress.logins import hash_logins
from swarm.plan.ingress.protection import (
    AccessRules,
    RuleKey,
    format_hosts,
    is_same_rule,
    list_changed_rules,
    map_rules,
    replace_rules,
)
from swarm.plan.ingress.revocations import keep_guarded_hosts, keep_revocations
from swarm.plan.ingress.sites import is_at_least_as_strict
from swarm.plan.requests.secrets import pin_file_versions
from swarm.plan.stacks.history import is_made_by_operator


@frozen
class RuleLocks:
    """The limits on what a release may do to access rules, in one state of the store."""

    view: StoreView
    release: Release
    now: Instant

    def is_locked(self, rule: RuleKey) -> bool:
        """Return True if the release must not admit a client that this rule of a host denies."""
        if self.release.is_restoring or any(new is not None for _, _, new in self._iter_edits(rule)):
            return True
        # The revisions with the edits are gone if the release has removed their service.
        stack, (host, key) = self.view.stacks.get(self.release.stack), rule
        records = [it for it in list_rule_records(stack, host) if it.locked_release == self.release.number]
        return any(it.is_lost or getattr(it.route, key) for it in records)

    def limit_spec(
        self, spec: ServiceSpec, leaving: Container[tuple[ServiceId, str]] = ()
    ) -> tuple[ServiceSpec, list[str]]:
        """Return the spec with the rules that the release may give it, and warnings. See `keep_revocations`."""
        if stored := self.view.get_service_by_name(spec.name):
            current, changed = map_rules(stored.spec), list_changed_rules(stored.spec, spec)
            granted = [rule for rule in changed if self._has_grant(rule, spec.name)]
            spec = replace_rules(spec, {rule: current.get(rule) for rule in granted})
        return keep_revocations(self.view, spec, self.is_locked, leaving)

    def must_keep_content(self, file: StackFile) -> bool:
        """Return True if storing the file would restore a revoked login, or remove one that an operator has added."""
        latest = self.view.files.get_latest(file.kind, file.name)
        if latest is None or file.kind is not FileKind.SECRET or latest.data == file.data:
            return False
        stack = self.view.stacks.get(self.release.stack)
        routes = [it.route for it in (stack.last_rules if stack else ())]
        routes += [
            route for it in self.view.files.find_name_consumers(file.kind, file.name) for route in it.spec.routes
        ]
        rules = {(route.host, "auth") for route in routes if route.auth.casefold() == file.name.casefold()}
        adds_login = bool(rules) and not {*hash_logins(file.data)} <= {*hash_logins(latest.data)}
        return any(map(self.is_locked if adds_login else self._has_grant, rules))

    def limit_declaration(self, declaration: StackDeclaration) -> tuple[StackDeclaration, list[str]]:
        """Return a rollback's declaration without the changes that its steps would leave out, and warnings."""
        limited = [self.limit_spec(spec) for spec in declaration.services]
        files = tuple([file for file in declaration.files if not self.must_keep_content(file)])
        warnings = [*dict.fromkeys(warning for _, of_spec in limited for warning in of_spec)]
        restored = [spec for spec, _ in limited]
        specs, left_out = {spec.name: spec for spec in restored}, set(declaration.left_out)
        for service in self.view.stacks.list_services(self.release.stack):
            if (name := service.spec.name) in left_out:
                continue
            wanted = specs.get(name) or evolve(service.spec, routes=())
            spec, kept_hosts = keep_guarded_hosts(self.view, service, wanted, restored)
            warnings += kept_hosts
            if name in specs:
                specs[name] = spec
            elif kept_hosts:
                left_out.add(name)
        services = tuple(specs.values())
        return evolve(declaration, files=files, services=services, left_out=tuple(sorted(left_out))), warnings

    def warn_about_overrides(self, declaration: StackDeclaration) -> tuple[str, ...]:
        """Return a warning if a finished deploy has left an operator's rule or logins in place of the declared ones."""
        names = {f"secret {file.name}" for file in declaration.files if self.must_keep_content(file)}
        for spec in declaration.services:
            if stored := self.view.get_service_by_name(spec.name):
                names |= {
                    rule[0]
                    for rule in list_changed_rules(_unpin_logins(stored.spec), _unpin_logins(spec))
                    if self.is_locked(rule)
                }
        text = (
            f"the access rules of {format_hosts(sorted(names))} were changed during the release, and differ from the "
            "file; update the file, because the next deploy applies it"
        )
        return (text,) if names else ()

    def _has_grant(self, rule: RuleKey, name: str = "") -> bool:
        """Return True if an operator has loosened the rule during the release. `name` limits the check to one service.

        Removing the rule counts only during an automatic rollback, so that a deploy still applies the rule in its file.
        """
        return any(
            not is_at_least_as_strict(self.view, rule[1], [new], [old])
            if new is not None
            else self.release.phase is ReleasePhase.ROLLBACK
            for service, old, new in self._iter_edits(rule)
            if old is not None and name in ("", service)
        )

    def _iter_edits(self, rule: RuleKey) -> Iterator[tuple[str, Route | None, Route | None]]:
        """Yield (service name, old route, new route) for each change that operators made to a rule during the release."""
        view, release = self.view, self.release
        # Compare store versions as well as timestamps, because a new leader's clock may be behind.
        part = view.stacks.get_part(release.parts[0]) if release.parts else None
        began = part.version if part is not None else release.version or view.version
        for revision in view.routes.find_overlapping_revisions(rule[0]):
            is_concurrent = revision.version > began or release.created_at < revision.created_at <= self.now
            if is_concurrent and not revision.release and is_made_by_operator(view, revision):
                earlier = [it.spec for it in view.revisions_of(revision.service_id) if it.number < revision.number]
                old, new = map_rules(earlier[-1]).get(rule) if earlier else None, map_rules(revision.spec).get(rule)
                if not is_same_rule(rule[1], old, new) and any(it.host == rule[0] for it in revision.spec.routes):
                    yield revision.spec.name, old, new


def _unpin_logins(spec: ServiceSpec) -> ServiceSpec:
    return evolve(spec, routes=tuple([evolve(route, auth_number=LATEST_FILE_NUMBER) for route in spec.routes]))


def iter_rule_followers(
    locks: RuleLocks, declaration: StackDeclaration, changed: Service
) -> Iterator[tuple[Service, AccessRules]]:
    """Yield each other service whose access rules must change in the same transaction as `changed`, with its new rules.

    `changed` has the spec that a step is about to store. A service is included only if its own step is still pending,
    and only for rules that both services set. Removing a rule is not propagated: each service drops it in its own step.
    """
    view, release = locks.view, locks.release
    stored, new = view.service(changed.id), map_rules(changed.spec)
    old = {} if stored is None else map_rules(stored.spec)
    rules = [rule for rule in new if not is_same_rule(rule[1], old.get(rule), new[rule]) and not locks.is_locked(rule)]
    if not rules:
        return
    pending = map_pending_steps(view, release)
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
        if verb is StepVerb.PROPAGATE:  # the file does not list it, so it follows only a rule or secret that it shares
            shared = [
                rule
                for rule in shared
                if (rule not in disputed and is_same_rule(rule[1], current[rule], old.get(rule)))
                or (rule[1] == "auth" and _get_secret(current, rule) == _get_secret(new, rule))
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


def map_pending_steps(view: StoreView, release: Release) -> dict[str, StepVerb]:
    """Return the verb of each service's pending step. A PROPAGATE step waits for no other, so it always counts."""
    stack = view.stacks.get(release.stack)
    applied = set(stack.applied) if stack is not None and stack.release == release.number else set()
    steps = [it for index, it in enumerate(release.steps) if index not in applied or it.verb is StepVerb.PROPAGATE]
    return {it.name: it.verb for it in steps if it.kind == "service"}


def _map_pinned_rules(view: StoreView, spec: ServiceSpec) -> AccessRules:
    """Return the spec's access rules with each `auth` secret pinned to a version, or {} if a secret is missing or invalid."""
    try:
        return map_rules(pin_file_versions(view, evolve(spec, task=evolve(spec.task, files=()))))
    except SwarmError:
        return {}  # the service's own step reports the problem


def _get_secret(rules: AccessRules, rule: RuleKey) -> str:
    route = rules[rule]
    return "" if route is None else route.auth.casefold()


def undo_grants(view: StoreView, release: Release, snapshot: StackDeclaration) -> StackDeclaration:
    """Return a rollback's snapshot, using the access rules from just before the failed release where those are stricter.

    If an earlier release failed too, the snapshot predates it and may admit clients that have been revoked since.
    """
    services, contents = [], {}
    for spec in snapshot.services:
        stored = view.get_service_by_name(spec.name)
        revisions = view.revisions_of(stored.id) if stored else ()
        earlier = [spec, *(it.spec for it in takewhile(lambda it: it.release != release.number, revisions))][-1]
        rules: AccessRules = {}
        for (host, key), route in map_rules(earlier).items():
            restored = [it for it in spec.routes if it.host == host]
            if route and restored and not is_at_least_as_strict(view, key, restored, [route]):
                rules[host, key] = route
                if key == "auth" and (secret := view.files.resolve_reference(make_auth_reference(route))):
                    contents[make_name_key(secret.kind, secret.name)] = secret.data
        services.append(replace_rules(spec, rules))
    files = [evolve(it, data=contents.get(make_name_key(it.kind, it.name), it.data)) for it in snapshot.files]
    return evolve(snapshot, services=tuple(services), files=tuple(files))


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
