"""Declares the condition of services whose routes do not work. Pure."""

from __future__ import annotations

from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.reports.conditions import Check, Level
from swarm.model.reports.routes import ProblemKind, Severity
from swarm.model.store.view import StoreView
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.services import assess_outage
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.ingress.status import LISTEN_GRACE_S, RouteAssessor, sort_problems
from swarm.plan.slices import run_to_completion

ROUTE_FAILED = "route-failed"
"""The kind of the condition. It summarizes the problems that `swarm doctor` and `svc why` list one by one."""


@condition(ROUTE_FAILED, SERVICE, Check.ROUTE)
def assess_routes(view: StoreView, service: Service, now: Instant) -> Evaluation:
    """Report the most severe problem of a service's routes, unless `ingress-down` or `service-down` covers it."""
    if not service.spec.routes:
        return None
    # The nodes' confirmations are not in the store. A missing one only makes a route pending.
    routes = run_to_completion(RouteAssessor(view, now, lambda view, host: ()).assess_services([service]))
    outage, covered = assess_outage(view, service, now), [ProblemKind.NODE_FAILED]
    if isinstance(outage, Problem) and outage.level is Level.ERROR:
        covered.append(ProblemKind.NO_TASK)
        covered.append(ProblemKind.PORT_CLOSED)
    for problem in sort_problems(it for route in routes for it in route.problems if it.kind not in covered):
        match problem.severity:
            case Severity.OUTAGE:
                return Problem(Level.ERROR, "route unavailable", problem.text)
            case Severity.WARNING:
                return Problem(Level.WARNING, "route degraded", problem.text)
            case Severity.PENDING:
                return Healthy("the routes are pending", expires_at=Instant(now + LISTEN_GRACE_S))
    return None
