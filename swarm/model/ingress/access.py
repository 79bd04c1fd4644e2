"""Reads and copies the access rules of routes. Pure.

A host has two rules, `auth` and `allow`. Each names the clients that it admits, and has a *scope*: the path prefixes
that it covers, or none for the whole host. The scope belongs to the rule and not to the route on which it is written,
so any route of the host can carry the rule, and removing a route never uncovers a path.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.specs import Route


def get_scope(key: str, route: Route) -> tuple[str, ...]:
    """Return the scope of the route's `auth` or `allow` rule."""
    return route.auth_scope if key == "auth" else route.allow_scope


def replace_scope(key: str, route: Route, scope: tuple[str, ...]) -> Route:
    """Return the route with another scope for its `auth` or `allow` rule."""
    return evolve(route, auth_scope=scope) if key == "auth" else evolve(route, allow_scope=scope)


def copy_rule(key: str, source: Route | None, route: Route) -> Route:
    """Return `route` with the `auth` or `allow` rule of `source`, or without that rule if `source` is None."""
    source = source or Route(route.host)
    if key == "auth":
        return evolve(route, auth=source.auth, auth_number=source.auth_number, auth_scope=source.auth_scope)
    return evolve(route, allow=source.allow, allow_scope=source.allow_scope)


def merge_scopes(key: str, routes: Iterable[Route]) -> tuple[str, ...]:
    """Return the smallest scope that covers the scope of each route that has this rule."""
    return unite_scopes([get_scope(key, route) for route in routes if getattr(route, key)])


def unite_scopes(scopes: Sequence[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the smallest scope that covers all of these scopes, sorted."""
    return tuple(sorted({path for scope in scopes for path in scope})) if all(scopes) else ()


def is_in_scope(path: str, scope: Sequence[str]) -> bool:
    """Return True if the scope covers this path and everything below it. The empty path stands for the whole host."""
    return not scope or any(f"{path}/".startswith(f"{prefix}/") for prefix in scope)


def list_uncovered_paths(key: str, route: Route, others: Iterable[Route]) -> list[str]:
    """Return the paths that the rule of `route` covers and the rules of `others` do not. The empty path stands for the
    whole host.
    """
    scopes = [get_scope(key, other) for other in others if getattr(other, key)]
    paths = (get_scope(key, route) or ("",)) if getattr(route, key) else ()
    return [path for path in paths if not any(is_in_scope(path, scope) for scope in scopes)]


def overlaps_route(scope_path: str, route_path: str) -> bool:
    """Return True if a request can match both a path of a scope and the path of a route."""
    route_path = route_path.lower()
    # The proxy also applies the scope `/admin` to `/admin.json`.
    return is_in_scope(scope_path, [route_path]) or f"{route_path}/".startswith((f"{scope_path}/", f"{scope_path}."))
