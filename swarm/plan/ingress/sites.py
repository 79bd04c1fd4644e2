"""Merges the routes of all services on a host into one `Site`, the configuration that the proxies use for that host.
Pure.

`auth`, `allow` and `tls` belong to the host. Where routes disagree, the strictest setting wins: a rule admits only the
clients that every route admits, it covers the paths that any route covers, and one route with TLS turns TLS on. A route
can therefore never weaken the protection of another.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from itertools import groupby

from attrs import evolve

from swarm.model.cluster_files import make_auth_reference
from swarm.model.ingress.access import is_in_scope, list_uncovered_paths, merge_scopes, replace_scope, unite_scopes
from swarm.model.ingress.validation import RANGES_PER_ROUTE_MAX
from swarm.model.specs import LATEST_FILE_NUMBER, Route
from swarm.model.states import FileKind
from swarm.model.store.route_table import RouteUse
from swarm.model.store.view import StoreView
from swarm.plan.ingress.logins import hash_logins
from swarm.plan.ingress.maintenance import DEFAULT_PAGE, find_maintenance
from swarm.plan.ingress.proxy_state import RouteTarget, Site


def build_site(view: StoreView, host: str) -> Site | None:
    """Return the merged routes and access rules of a host or wildcard, or None if no service routes it.

    The result changes only when a service that routes the host changes, a custom certificate that covers it, or its
    maintenance record. Callers need not watch secrets, because a route refers to an immutable version of its secret.
    """
    uses = view.routes.list_uses(host)
    if not uses:
        return None
    routes = [use.route for use in uses]
    has_tls = any(route.has_tls for route in routes)
    allow, logins = _intersect_allow_lists(routes), _intersect_logins(view, routes)
    allow_scope, login_scope = merge_scopes("allow", routes), merge_scopes("auth", routes)
    if allow == ():
        # The `allow` lists have no address in common, so every client must be denied. An empty `allow` list would admit
        # every client, so deny them with an empty list of logins instead.
        login_scope = allow_scope if logins is None else unite_scopes([allow_scope, login_scope])
        allow, logins = next(route.allow for route in routes if route.allow), ()
    targets = tuple([_build_target(primary, canary) for primary, canary in choose_serving_routes(uses)])
    maintenance = find_maintenance(view, host)
    return Site(
        host,
        targets,
        has_tls=has_tls,
        answers_challenges=has_tls and view.certificates.is_automatic(host),
        allow=allow or (),
        logins=logins,
        allow_scope=_add_stripped_aliases(allow_scope, targets),
        login_scope=_add_stripped_aliases(login_scope, targets),
        maintenance_page="" if maintenance is None else maintenance.page or DEFAULT_PAGE,
    )


def _add_stripped_aliases(scope: tuple[str, ...], targets: Sequence[RouteTarget]) -> tuple[str, ...]:
    """Return the scope with the other names that its paths have on the host.

    If one port serves both `/` and, without its prefix, `/v1`, then its tasks receive `/v1/admin` as `/admin`. A
    scope with either path therefore covers both.
    """
    if not scope or not any(target.strips_prefix for target in targets):
        return scope
    prefixes = {target: target.path.lower() if target.strips_prefix else "" for target in targets}
    received = {
        (target.port, path.removeprefix(prefix))
        for target, prefix in prefixes.items()
        for path in scope
        if path != prefix and is_in_scope(path, [target.path.lower()])
    }
    aliases = {
        prefix + path
        for target, prefix in prefixes.items()
        for port, path in received
        if port == target.port and is_in_scope(prefix + path, [target.path.lower()])
    }
    return tuple(sorted({*scope, *aliases}))


def choose_serving_routes(uses: Iterable[RouteUse]) -> list[tuple[RouteUse, RouteUse | None]]:
    """Return, for each path of a host, the routes that receive its requests: a (primary, canary or None) pair.

    `uses` is the result of `RouteTable.list_uses`. A canary is a route with a `share`. If a path has only canaries, the
    first one acts as the primary, so that no request fails while a canary is being promoted.
    """
    chosen = []
    for _, of_path in groupby(uses, key=lambda use: use.route.path):
        primary, *others = of_path
        canary = next((use for use in others if use.route.share), None)
        is_split = canary is not None and not primary.route.share and can_split_requests(primary.route, canary.route)
        chosen.append((primary, canary if is_split else None))
    return chosen


def can_split_requests(primary: Route, canary: Route) -> bool:
    """Return True if the proxy can divide one path's requests between these routes."""
    return not primary.redirect and not canary.redirect and primary.protocol is canary.protocol


def _build_target(primary: RouteUse, canary: RouteUse | None) -> RouteTarget:
    route = primary.route
    return RouteTarget(
        path=route.path,
        port=route.hidden_port,
        protocol=route.protocol,
        canary_port=0 if canary is None else canary.route.hidden_port,
        canary_share=0 if canary is None else canary.route.share,
        redirect=route.redirect,
        service=primary.service_name,
        strips_prefix=route.strips_prefix,
        timeout_s=route.timeout_s,
        compresses=route.compresses,
    )


def is_at_least_as_strict(view: StoreView, key: str, routes: Sequence[Route], others: Sequence[Route]) -> bool:
    """Return True if every request that satisfies all `routes` also satisfies all `others`.

    `key` selects the rule to compare, `auth` or `allow`. A secret that is not pinned is compared at its latest version.
    """
    admitted, limits = _list_clients(view, key, routes), _list_clients(view, key, others)
    if admitted is None or limits is None:
        return limits is None
    widest = replace_scope(key, next(it for it in others if getattr(it, key)), merge_scopes(key, others))
    if list_uncovered_paths(key, widest, routes):
        return False
    if key == "auth" or admitted == limits:
        return set(admitted) <= set(limits)
    inner, outer = ([ip_network(text, strict=False) for text in it] for it in (admitted, limits))
    return all(any(it.overlaps(limit) and it.prefixlen >= limit.prefixlen for limit in outer) for it in inner)


def admits_nobody(view: StoreView, key: str, routes: Sequence[Route]) -> bool:
    """Return True if no client satisfies the `auth` or `allow` rules of all these routes."""
    return _list_clients(view, key, routes) == ()


def merge_rules(view: StoreView, key: str, routes: Sequence[Route]) -> Route | None:
    """Return a route whose `auth` or `allow` admits the same requests as all `routes` together, or None if no rule does."""
    scope = merge_scopes(key, routes)
    routes = [replace_scope(key, route, scope) if getattr(route, key) else route for route in routes]
    for route in routes:
        if is_at_least_as_strict(view, key, [route], routes):
            return route
    common = _intersect_allow_lists(routes) if key == "allow" else None
    return evolve(routes[0], allow=common) if common and len(common) <= RANGES_PER_ROUTE_MAX else None


def _list_clients(view: StoreView, key: str, routes: Sequence[Route]) -> tuple[str, ...] | None:
    if key == "allow":
        return _intersect_allow_lists(routes)
    return _intersect_logins(view, [pin_auth_version(view, route) for route in routes])


def pin_auth_version(view: StoreView, route: Route) -> Route:
    """Return the route with the latest version of its `auth` secret, unless it names a version."""
    latest = view.files.get_latest(FileKind.SECRET, route.auth) if route.auth_number == LATEST_FILE_NUMBER else None
    return route if latest is None else evolve(route, auth_number=latest.number)


def _intersect_logins(view: StoreView, routes: Sequence[Route]) -> tuple[str, ...] | None:
    """Return the digests of the logins that are in all of the routes' `auth` secrets, or None if no route has `auth`."""
    accepted = []
    for reference in {make_auth_reference(route) for route in routes if route.auth}:
        secret = view.files.resolve_reference(reference)
        accepted.append(set() if secret is None else set(hash_logins(secret.data)))
    return tuple(sorted(set.intersection(*accepted))) if accepted else None


def _intersect_allow_lists(routes: Sequence[Route]) -> tuple[str, ...] | None:
    """Return the ranges that every `allow` list covers, or None if no route has such a list."""
    lists = sorted({route.allow for route in routes if route.allow})
    if len(lists) <= 1:
        return lists[0] if lists else None
    common, *others = [{ip_network(text, strict=False) for text in allow} for allow in lists]
    for other in others:
        # Two CIDR ranges are either disjoint or nested, so their intersection is the smaller one.
        common = {max(one, two, key=_get_prefix_length) for one in common for two in other if one.overlaps(two)}
    return tuple(sorted(map(str, common)))


def _get_prefix_length(network: IPv4Network | IPv6Network) -> int:
    return network.prefixlen
