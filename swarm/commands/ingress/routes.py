"""Implements `swarm route ls`."""

from __future__ import annotations

from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context
from swarm.commands.common.listing import Listing
from swarm.commands.ingress.waiting import print_route_problems
from swarm.model.reports.routes import CertificateState, RouteStatus
from swarm.model.text.quantities import format_span
from swarm.wire.messages.routes import ListRoutes

PROBLEMS_SHOWN_MAX = 20
"""The number of problems that are printed below the table. `--no-trunc` and `--format json` show all of them."""


def list_routes(context: Context, now: float) -> None:
    """Print the routes, followed by their distinct problems, which are too long for a column."""
    routes = context.ask(ListRoutes())
    route_listing = Listing[RouteStatus](
        ("HOST", "PATH", "SERVICE", "CERTIFICATE", "STATE"),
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
    return route.host, route.path or "/", target + share, _format_certificate(route, now), route.state


def _format_certificate(route: RouteStatus, now: float) -> str:
    """Format the certificate's state, as in `valid, 89 days left` or `expired, custom`."""
    is_usable = route.certificate in (CertificateState.VALID, CertificateState.EXPIRING)
    left = f"{format_span(route.certificate_expires_at - now)} left" if is_usable else ""
    return ", ".join(filter(None, (route.certificate, "custom" if route.has_custom_certificate else "", left)))
