"""Converts the problems of routes to `swarm doctor` findings, each with a command to diagnose or fix it. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from attrs import evolve

from swarm.model.reports.conditions import Effect
from swarm.model.reports.routes import ProblemKind, RouteProblem, RouteStatus, Severity
from swarm.model.text.quantities import pluralize
from swarm.plan.conditions.phrases import LOG_COMMAND, RESTART_COMMAND, quote_for_shell
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.ingress.node_health import IngressHealth

FINDINGS_PER_KIND_MAX = 20
"""The maximum number of findings for one kind and severity of problem. A lost DNS zone can affect a thousand hosts."""
_SUGGESTION_SEVERITIES = (Severity.PENDING, Severity.NOTE)


def check_routes(health: IngressHealth, routes: Iterable[RouteStatus]) -> Iterator[Finding]:
    """Yield one finding for each distinct problem. `routes` must be all routes of the cluster."""
    for problem in health.problems:
        if problem.kind != ProblemKind.NODE_FAILED:  # that is the `ingress-down` condition
            yield _make_finding(
                Check.INGRESS, problem, RESTART_COMMAND if problem.node else "swarm cluster inspect; swarm node ls"
            )
    node_kinds = (ProblemKind.NODE_FAILED, ProblemKind.PROXY_OUTDATED)
    seen, counts = set(health.problems), Counter[tuple[str, str]]()
    for route in routes:
        for problem in route.problems:
            if problem not in seen and problem.kind not in node_kinds:
                seen.add(problem)
                counts[problem.kind, problem.severity] += 1
                if counts[problem.kind, problem.severity] <= FINDINGS_PER_KIND_MAX:
                    finding = _make_finding(Check.ROUTE, problem, _suggest_route_command(route, problem))
                    if problem.kind in (ProblemKind.NO_TASK, ProblemKind.PORT_CLOSED):
                        effect = Effect("route", route.host + route.path.rstrip("/"), route.state)
                        finding = evolve(finding, service=route.service, effect=effect)
                    yield finding
    for (kind, severity), count in counts.items():
        if count > FINDINGS_PER_KIND_MAX:
            text = f"the routes have {pluralize(count - FINDINGS_PER_KIND_MAX, 'more problem')} of the kind {kind}"
            yield _make_finding(Check.ROUTE, RouteProblem(kind, severity, text), "swarm route ls --no-trunc")


def _make_finding(check: Check, problem: RouteProblem, remedy: str) -> Finding:
    is_suggestion = problem.severity in _SUGGESTION_SEVERITIES
    return Finding(check, problem.text, remedy, problem.node, on=problem.node, is_suggestion=is_suggestion)


def _suggest_route_command(route: RouteStatus, problem: RouteProblem) -> str:
    service, host = quote_for_shell(route.service), quote_for_shell(route.host)
    if problem.kind == ProblemKind.HIDDEN_PORT_REFUSED:
        return "swarm status; ss -ltnp; ip route"
    if problem.node:
        return LOG_COMMAND
    match problem.kind:
        case ProblemKind.NO_DNS:
            return f"getent ahosts {host}"
        case ProblemKind.CERTIFICATE:
            return "swarm cert ls"
        case ProblemKind.PORT_CLOSED:
            return f"swarm svc logs {service} --tail 20; swarm svc inspect {service}"
        case ProblemKind.NO_TASK | ProblemKind.STOPPED:
            return f"swarm svc why {service}"
    return f"swarm route ls --filter host={host}"
