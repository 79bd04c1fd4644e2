"""Waits for the routes of services that have converged, and prints their addresses. The leader decides when the wait
is over; see `plan/ingress/progress.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, stream, try_wait_for
from swarm.model.objects import Service
from swarm.model.reports.routes import RouteProblem, RouteProgress, Severity
from swarm.model.text.quantities import pluralize
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.routes import WatchRoutes

DETACHED_TIMEOUT_S = 3.0
"""The longest time that a command with `--detach` waits for the first progress report, which names the CA's terms of
service.
"""
_STATUS_HINT = "see `swarm route ls`"
_GOAL = Goal("the update of the routes", "run `swarm route ls` to see the state of the routes", prefix="waiting: ")
_FAILURE_HINT = (
    f"the change was applied, and the cluster keeps trying; {_STATUS_HINT}, or wait longer with --timeout 10m"
)


def wait_for_routes(
    context: Context, services: Sequence[Service], wait: WaitOptions, *, may_be_first: bool = True
) -> None:
    """Wait until the services' routes are served, then print their problems and URLs. With `--detach`, do not wait.

    Exit with an error if the leader reports that the routes have failed, or if they are not served when the timeout
    expires. A missing certificate never causes an error, even after a timeout.

    The command that adds the cluster's first HTTPS route also prints a note about the CA's terms of service. Pass
    `may_be_first=False` to suppress that note if the cluster is known to have had HTTPS routes before.
    """
    request = WatchRoutes(
        tuple([service.id for service in services]), wait.patience_s if wait.timeout_s is None else 0.0
    )
    if wait.detach:
        if may_be_first:
            _print_terms_without_waiting(context, request)
        return
    result = try_wait_for(stream(context, request), _describe_routes, wait, _GOAL)
    last = result.state or RouteProgress()
    if last.terms and may_be_first:
        output.note(f"note: {last.terms}")
    print_route_problems([it for it in last.problems if it.text != last.failure], last.omitted_problems, _STATUS_HINT)
    if last.failure:
        exit_with_error(last.failure, ExitCode.FAILED, _FAILURE_HINT)
    if not (result.has_timed_out and last.is_serving):
        result.get_or_exit("not converged", f"{_STATUS_HINT}; the cluster keeps trying")
    if not wait.quiet:
        # Addresses go to stderr because stdout holds the service's ID or a JSON document, which scripts read.
        if last.omitted_urls:
            output.note(f"note: `swarm route ls` lists {pluralize(last.omitted_urls, 'more route')}")
        for url in last.urls:
            output.note(url)


def _describe_routes(progress: RouteProgress) -> Status:
    return Done() if progress.failure or not progress.waits_for else Pending(progress.waits_for)


def _print_terms_without_waiting(context: Context, request: WatchRoutes) -> None:
    with suppress(SwarmError):  # The change is stored, and `--detach` promises nothing more.
        first = next(context.stream(request, timeout_s=DETACHED_TIMEOUT_S), RouteProgress())
        if first.terms:
            output.note(f"note: {first.terms}")


def print_route_problems(problems: Iterable[RouteProblem], omitted: int, hint: str) -> None:
    """Print each problem as a warning or a note, depending on its severity. `omitted` is the number of further
    problems; if it is not 0, print it followed by `hint`.
    """
    for problem in problems:
        is_warning = problem.severity in (Severity.OUTAGE, Severity.WARNING)
        output.note(f"{'warning' if is_warning else 'note'}: {problem.text}")
    if omitted:
        output.note(f"note: {pluralize(omitted, 'more problem')}; {hint}")
