"""Describes a host's access rules, route options and maintenance for the status of its routes. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from swarm.model.features import Feature
from swarm.model.ingress.access import is_in_scope, overlaps_route
from swarm.model.objects import Node
from swarm.model.reports.routes import ProblemKind, RouteOptions, RouteProblem, Severity
from swarm.model.specs import Route
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list
from swarm.plan.holds import explain_hold
from swarm.plan.ingress.maintenance import find_maintenance
from swarm.plan.ingress.proxy_state import Site


def describe_options(site: Site, primary: Route) -> RouteOptions:
    """Return the rules and options that apply to the requests for the path of a primary route."""
    return RouteOptions(
        has_auth=site.logins is not None,
        auth_scope=site.login_scope,
        allow=site.allow,
        allow_scope=site.allow_scope,
        strips_prefix=primary.strips_prefix,
        timeout_s=primary.timeout_s,
        compresses=primary.compresses,
    )


def check_options(view: StoreView, site: Site, outdated_nodes: Sequence[Node]) -> Iterator[RouteProblem]:
    """Yield notes on unused scopes and maintenance, and a warning if `outdated_nodes` ignore some of the host's settings."""
    yield from _check_scopes(site)
    if maintenance := find_maintenance(view, site.host):
        since = f"{datetime.fromtimestamp(maintenance.since, UTC):%Y-%m-%d %H:%M} UTC"
        command = f"swarm route maintenance off {shlex.quote(site.host)}"
        text = f"{site.host} has been in maintenance since {since}; to serve it again, run `{command}`"
        yield RouteProblem(ProblemKind.MAINTENANCE, Severity.NOTE, text)
    if not outdated_nodes:
        return
    has_options = any(it.strips_prefix or it.timeout_s or it.compresses for it in site.targets)
    effects = {
        "applies the access rules to all paths": site.allow_scope or site.login_scope,
        "ignores strip_prefix, timeout and compress": has_options,
        "shows no maintenance page": maintenance,
    }
    if shown := [effect for effect, applies in effects.items() if applies]:
        names = format_list([format_node_name(view, node.id) for node in outdated_nodes])
        text = f"upgrade {names}: for {site.host}, an older version of swarm {' and '.join(shown)}"
        if reason := explain_hold(outdated_nodes, Feature.ROUTE_OPTIONS):
            text = f"for {site.host}, the proxy on {names} {' and '.join(shown)}: {reason}"
        yield RouteProblem(ProblemKind.NODE_OUTDATED, Severity.WARNING, text)


def _check_scopes(site: Site) -> Iterator[RouteProblem]:
    """Yield a note for each path of a scope that no route serves, unless the scope also has it below a route's path.

    A warning would mark the route as degraded, although the scope may only be left over from a removed route.
    """
    for key, scope in (("auth", site.login_scope), ("allow", site.allow_scope)):
        for path in scope:
            if any(overlaps_route(path, it.path) or is_in_scope(it.path.lower() + path, scope) for it in site.targets):
                continue
            prefix = max(site.targets, key=lambda target: target.strips_prefix).path.lower()
            text = (
                f"{key}_scope {path} protects nothing, because no route serves {site.host}{path}; a scope is the path "
                f"that clients request, such as {prefix}{path}"
            )
            yield RouteProblem(ProblemKind.UNUSED_SCOPE, Severity.NOTE, text)
