"""Implements `swarm route ls` and `swarm route maintenance`."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, exit_with_error, exit_with_usage_error
from swarm.commands.common.input import describe_read_error, read_at_most
from swarm.commands.common.listing import Listing
from swarm.commands.ingress.waiting import print_route_problems
from swarm.model.ingress.maintenance import PAGE_BYTES_MAX
from swarm.model.ingress.names import normalize_host
from swarm.model.reports.routes import CertificateState, RouteOptions, RouteStatus
from swarm.model.text.durations import format_exact_duration
from swarm.model.text.quantities import format_span
from swarm.plan.formatting import format_list
from swarm.wire.messages.routes import ListRoutes, SetMaintenance

PROBLEMS_SHOWN_MAX = 20
"""The number of problems that are printed below the table. `--no-trunc` and `--format json` show all of them."""


def list_routes(context: Context, now: float) -> None:
    """Print the routes, followed by their distinct problems, which are too long for a column."""
    routes = context.ask(ListRoutes())
    route_listing = Listing[RouteStatus](
        ("HOST", "PATH", "SERVICE", "CERTIFICATE", "STATE", "OPTIONS"),
        partial(map, partial(_build_route_row, now)),
        lambda route: route.host + route.path,
        {
            "host": lambda route: [route.host],
            "path": lambda route: [route.path or "/"],
            "service": lambda route: [route.service],
            "certificate": lambda route: [route.certificate],
            "state": lambda route: [route.state],
            "url": lambda route: [route.url],
        },
    )
    listing.show_list(context, routes, route_listing)
    if context.json or context.quiet or context.is_template:
        return
    shown = listing.apply_filters(routes, context.filters, route_listing.keys)
    problems = list(dict.fromkeys(problem for route in shown for problem in route.problems))
    limit = len(problems) if context.whole else PROBLEMS_SHOWN_MAX
    output.flush_stdout()  # the table comes before the problems, also in a pipe
    print_route_problems(problems[:limit], len(problems[limit:]), "use --no-trunc to see all")


def _build_route_row(now: float, route: RouteStatus) -> tuple[str, ...]:
    target = f"{route.service} (to {route.redirect})" if route.redirect else f"{route.service}:{route.port}"
    share = f" ({route.share}%)" if route.share else ""
    options = "; ".join(_describe_options(route.options))
    return route.host, route.path or "/", target + share, _format_certificate(route, now), route.state, options


def _describe_options(options: RouteOptions) -> Iterator[str]:
    if options.has_auth:
        yield f"auth on {format_list(options.auth_scope) or 'the whole host'}"
    if options.allow:
        yield f"allow {format_list(options.allow)} on {format_list(options.allow_scope) or 'the whole host'}"
    if options.strips_prefix:
        yield "strip_prefix"
    if options.timeout_s:
        yield f"timeout {format_exact_duration(options.timeout_s)}"
    if options.compresses:
        yield "compress"


def _format_certificate(route: RouteStatus, now: float) -> str:
    """Format the certificate's state, as in `valid, 89 days left` or `expired, custom`."""
    is_usable = route.certificate in (CertificateState.VALID, CertificateState.EXPIRING)
    left = f"{format_span(route.certificate_expires_at - now)} left" if is_usable else ""
    return ", ".join(filter(None, (route.certificate, "custom" if route.has_custom_certificate else "", left)))


def set_maintenance(context: Context, hosts: Sequence[str], page_source: str | None, *, is_on: bool) -> None:
    """Start or end the maintenance of the hosts. Fail if an ingress node has not applied the change in time."""
    if page_source is not None and not is_on:
        exit_with_usage_error("--page applies only to `swarm route maintenance on`")
    try:
        page = None if page_source is None else read_at_most(page_source, PAGE_BYTES_MAX)
    except (OSError, ValueError) as error:
        exit_with_usage_error(f"--page: cannot read {page_source}: {describe_read_error(error)}")
    result = context.ask(SetMaintenance(tuple(dict.fromkeys(map(normalize_host, hosts))), is_on, page))
    context.show(result, result.hosts)
    if result.pending_nodes:
        text = f"the change is stored, but not yet applied on {format_list(result.pending_nodes)}"
        exit_with_error(text, ExitCode.FAILED, "the cluster keeps trying; see `swarm route ls`")
    if is_on and not context.quiet:
        command = shlex.join(["swarm", "route", "maintenance", "off", *result.hosts])
        output.note(f"visitors get the maintenance page until you run `{command}`")
