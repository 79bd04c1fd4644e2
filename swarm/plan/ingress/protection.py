"""Finds the hosts that a change to one service would leave without their `auth` or `allow` rule. Pure.

These access rules belong to the host, so one service may rely on a rule that another service sets. For example, a
canary may rely on the rule of the primary route. A rule must therefore not end merely because the service that sets it
stops routing the host. Instead, the services that still route the host inherit the rule. If a service removes the rule
but keeps routing the host, the removal is deliberate, and the rule ends with a warning.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.model.canonical_form import canonicalize_route
from swarm.model.ids import ServiceId
from swarm.model.ingress.access import copy_rule, get_scope, list_uncovered_paths
from swarm.model.ingress.syntax import ACCESS_KEYS
from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.model.store.view import StoreView

_LISTED_HOSTS_MAX = 3
"""The maximum number of hosts that a warning names."""

RuleKey: TypeAlias = tuple[str, str]
"""A host, and either `auth` or `allow`."""
AccessRules: TypeAlias = dict[RuleKey, Route | None]
"""For each rule, a route that sets it, or None if the rule is not set."""


@frozen
class LostRule:
    """An access rule that a host would lose, entirely or on some paths, although it is still routed."""

    key: str
    """Either `auth` or `allow`."""
    source: Route
    """The route that has the rule now."""
    dependents: tuple[ServiceId, ...]
    """The other services that route the host."""
    is_abandoned: bool
    """True if the service stops routing the host. False if it keeps routing the host and only removes the rule."""
    paths: tuple[str, ...] = ("",)
    """The paths that would lose the rule. The empty path stands for the whole host."""
    remains: bool = False
    """Whether the rule would still cover other paths of the host."""


def find_lost_rules(view: StoreView, service: Service, routes: Sequence[Route]) -> list[LostRule]:
    """Return the `auth` and `allow` rules that still-routed hosts would lose if the routes of the stored `service` were
    replaced by `routes`. For a service that is being removed, pass no routes.
    """
    if not service.spec.routes or service.spec.routes == routes:
        return []
    lost, hosts = [], {route.host for route in routes}
    for key in ACCESS_KEYS:
        kept = {route.host: [route] for route in routes if getattr(route, key)}
        sources = {it.host: it for it in service.spec.routes if list_uncovered_paths(key, it, kept.get(it.host, ()))}
        for host, source in sorted(sources.items()):
            others = [use for use in view.routes.list_uses(host) if use.service_id != service.id]
            remaining = [*kept.get(host, ()), *(use.route for use in others if getattr(use.route, key))]
            if (others or host in hosts) and (paths := list_uncovered_paths(key, source, remaining)):
                dependents = tuple(dict.fromkeys(use.service_id for use in others))
                lost.append(LostRule(key, source, dependents, host not in hosts, tuple(paths), bool(remaining)))
    return lost


def replace_rules(spec: ServiceSpec, rules: AccessRules) -> ServiceSpec:
    """Return the spec with these rules set on, or removed from, all of its routes on their hosts."""

    def replace(route: Route) -> Route:
        for key in ACCESS_KEYS:
            if (route.host, key) in rules:
                route = copy_rule(key, rules[route.host, key], route)
        return route

    return evolve(spec, routes=tuple(map(replace, spec.routes)))


def map_rules(spec: ServiceSpec) -> AccessRules:
    """Return the `auth` and `allow` rules that the spec sets."""
    return {(route.host, key): route for route in spec.routes for key in ACCESS_KEYS if getattr(route, key)}


def is_same_rule(key: str, one: Route | None, other: Route | None) -> bool:
    """Return True if both routes have the same `allow` list or version of an `auth` secret, with the same scope."""
    if one is None or other is None:
        return one is other
    if set(get_scope(key, one)) != set(get_scope(key, other)):
        return False
    one, other = canonicalize_route(one), canonicalize_route(other)
    return (
        one.allow == other.allow if key == "allow" else (one.auth, one.auth_number) == (other.auth, other.auth_number)
    )


def list_rule_keys(spec: ServiceSpec) -> list[RuleKey]:
    """Return both rules of each host that the spec routes, whether or not it sets them."""
    return [(host, key) for host in sorted({route.host for route in spec.routes}) for key in ACCESS_KEYS]


def list_changed_rules(old_spec: ServiceSpec | None, spec: ServiceSpec) -> list[RuleKey]:
    """Return the rules that `spec` adds, changes or removes on the hosts that it routes."""
    old, new = {} if old_spec is None else map_rules(old_spec), map_rules(spec)
    return [rule for rule in list_rule_keys(spec) if not is_same_rule(rule[1], old.get(rule), new.get(rule))]


def describe_lost_rules(rules: Sequence[LostRule]) -> list[str]:
    """Return one warning about the hosts that lose `auth` and one about the hosts that lose `allow`, if there are any."""
    warnings = []
    for key, effect in (("auth", "no login is required"), ("allow", "clients may connect from any address")):
        if hosts := [_name_lost_path(rule, path) for rule in rules if rule.key == key for path in rule.paths]:
            warnings.append(f"`{key}` no longer protects {format_hosts(hosts)}: {effect}")
    return warnings


def _name_lost_path(rule: LostRule, path: str) -> str:
    return f"the rest of {rule.source.host}" if rule.remains and not path else rule.source.host + path


def format_hosts(hosts: Sequence[str]) -> str:
    """Name the first few hosts, and count the others."""
    more = f" and {len(hosts) - _LISTED_HOSTS_MAX} more" if len(hosts) > _LISTED_HOSTS_MAX else ""
    return ", ".join(hosts[:_LISTED_HOSTS_MAX]) + more
