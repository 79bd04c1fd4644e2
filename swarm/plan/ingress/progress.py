"""Decides how long a command waits for routes, and whether it fails. Pure.

A command waits for routes only after their services have converged, and the leader's updates and releases look only at
the readiness of tasks. So no problem of a node or a certificate can fail or roll back a release.

1. While no request can reach a service, a node has not applied a route yet, or a task is still starting, the command
   waits. It fails after a grace period.
2. While a host's first certificate is being ordered, the command waits, but only until a minute after the service
   changed.
3. Every other problem is reported, and the command succeeds.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.reports.routes import ProblemKind, RouteProblem, RouteProgress, RouteStatus, Severity
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec
from swarm.model.specs.routes import LETS_ENCRYPT_URL
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.ingress.status import (
    get_previous_spec,
    get_revision_time,
    get_start_time,
    list_routed_services,
    sort_problems,
)

CERTIFICATE_WAIT_S = 60.0
"""Seconds after a service's change during which commands wait for its certificates. Counting from the stored time of
the change means that neither a new leader nor an unchanged redeploy starts the wait over.
"""
PORT_REPORT_DELAY_S = 2.5
"""The maximum time, in seconds, from a task's start until its node reports a closed port. After that time, a port that
has not been reported is assumed to be open.
"""
NODE_FAILURE_GRACE_S = 5.0
"""Seconds for which a command waits before it fails if no ingress node can serve a route. The period is short because
the cause rarely goes away by itself.
"""
STARTUP_WAIT_S = 120.0
"""Seconds after a task's start during which a command does not fail just because the task accepts no connections.

Until then, a wrong port cannot be distinguished from a program that starts slowly. This does not apply to a task that
has a health check.
"""
URLS_MAX = 10
PROBLEMS_MAX = 20
LETS_ENCRYPT_TERMS_URL = "https://letsencrypt.org/repository/"
"""The page with Let's Encrypt's terms of service. It is shown until the leader has fetched the current URL from the CA."""
_TASK_PROBLEM_KINDS = (ProblemKind.NO_TASK, ProblemKind.PORT_CLOSED)
_UNSERVED_SEVERITIES = (Severity.OUTAGE, Severity.PENDING)


class RouteWait:
    """The state of one command's wait for routes. The wait fails once a single cause has blocked the routes for its
    grace period.

    The usual grace period is `patience_s` seconds. If that is 0, the wait never fails.
    """

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._blocked_since_s: dict[str, float] = {}
        """The time since which each current cause has blocked the routes, keyed by `_identify_cause`."""
        self._unblocked_since_s: float | None = None

    def evaluate(
        self,
        view: StoreView,
        services: Sequence[Service],
        routes: Sequence[RouteStatus],
        removals: Sequence[RouteProblem],
        now: Instant,
        now_s: float,
    ) -> RouteProgress:
        """Return the progress of `routes`, which belong to `services`.

        `removals` is the result of `RouteAssessor.find_pending_removals`, and `now_s` is the current monotonic time.
        """
        problems = sort_problems([*(problem for route in routes for problem in route.problems), *removals])
        urls = list(dict.fromkeys(route.url for route in routes))
        progress = RouteProgress(
            urls=tuple(urls[:URLS_MAX]),
            omitted_urls=len(urls[URLS_MAX:]),
            problems=tuple(problems[:PROBLEMS_MAX]),
            omitted_problems=len(problems[PROBLEMS_MAX:]),
            terms=_describe_terms(view, services),
        )
        blockers = [it for it in problems if it.severity in _UNSERVED_SEVERITIES and it.kind != ProblemKind.CERTIFICATE]
        causes = map(_identify_cause, blockers)
        self._blocked_since_s = {cause: self._blocked_since_s.get(cause, now_s) for cause in causes}
        if blockers:
            self._unblocked_since_s = None
            starting = {service.spec.name for service in services if _may_be_starting(view, service, now)}
            of_starting = {it for route in routes if route.service in starting for it in route.problems}
            overdue = (it.text for it in blockers if self._is_overdue(it, now_s, may_be_starting=it in of_starting))
            return evolve(progress, waits_for=_summarize(blockers), failure=next(overdue, ""))
        if self._unblocked_since_s is None:
            self._unblocked_since_s = now_s
        # Wait briefly for the nodes to report closed ports of new tasks. The time limit keeps a service whose tasks are
        # constantly replaced from blocking the command forever.
        may_check = now_s - self._unblocked_since_s < PORT_REPORT_DELAY_S
        if may_check and any(_has_unverified_port(view, service, now) for service in services):
            return evolve(progress, waits_for="checking that the tasks accept connections")
        recent = {it.spec.name for it in services if 0 <= now - get_revision_time(view, it) < CERTIFICATE_WAIT_S}
        orders = [
            it
            for route in routes
            if route.service in recent
            for it in route.problems
            if it.severity == Severity.PENDING
        ]
        return evolve(progress, is_serving=True, waits_for=_summarize(sort_problems(orders)))

    def _is_overdue(self, blocker: RouteProblem, now_s: float, *, may_be_starting: bool) -> bool:
        grace_s = self._patience_s
        if blocker.kind == ProblemKind.PORT_CLOSED and may_be_starting:
            grace_s = max(grace_s, STARTUP_WAIT_S)  # still a limit, since a task that keeps restarting is always new
        elif blocker.severity == Severity.OUTAGE and blocker.kind not in _TASK_PROBLEM_KINDS:
            grace_s = min(grace_s, NODE_FAILURE_GRACE_S)
        return self._patience_s > 0 and now_s - self._blocked_since_s[_identify_cause(blocker)] >= grace_s


def _identify_cause(blocker: RouteProblem) -> str:
    """Return the key that identifies a problem's cause. Problems with the same key share one grace period."""
    if blocker.kind in _TASK_PROBLEM_KINDS:
        return "tasks"  # a task that keeps crashing alternates between the two kinds
    # Each host has its own grace period for unconfirmed changes. Every new certificate is briefly unconfirmed, so with
    # many hosts a shared timer would never be reset.
    return blocker.text if blocker.kind == ProblemKind.NODE_PENDING else blocker.kind


def _may_be_starting(view: StoreView, service: Service, now: Instant) -> bool:
    """Return True if the service has a new task, and no health check that would have proved that the task is ready."""
    runtime = service.spec.task.runtime
    health = runtime.health if isinstance(runtime, ContainerSpec | ProcessSpec) else None
    has_check = health is not None and health.test not in ((), ("NONE",))
    return not has_check and _has_new_task(view, service, now, STARTUP_WAIT_S)


def _has_new_task(view: StoreView, service: Service, now: Instant, age_s_max: float) -> bool:
    tasks = (task for task in view.tasks_of_service(service.id) if task.is_up)
    return any(0 <= now - get_start_time(task) < age_s_max for task in tasks)


def _summarize(problems: Sequence[RouteProblem]) -> str:
    if len(problems) <= 1:
        return problems[0].text if problems else ""
    return f"{problems[0].text} (and {pluralize(len(problems) - 1, 'other')})"


def _has_unverified_port(view: StoreView, service: Service, now: Instant) -> bool:
    """Return True if a task behind a route started so recently that its node may still report a closed port."""
    has_port = any(route.hidden_port for route in service.spec.routes)
    return has_port and _has_new_task(view, service, now, PORT_REPORT_DELAY_S)


def _describe_terms(view: StoreView, services: Sequence[Service]) -> str:
    """Return a notice about the CA's terms of service if the latest change to `services` added the cluster's first
    route that needs an automatic certificate. Otherwise return an empty string.
    """
    ids = {service.id for service in services}
    if not any(_needs_automatic_certificate(view, service.spec) for service in services):
        return ""
    for service in list_routed_services(view):
        spec = get_previous_spec(view, service) if service.id in ids else service.spec
        if spec is not None and _needs_automatic_certificate(view, spec):
            return ""
    url = get_ingress_settings(view).acme_url
    account = view.certificates.get_account(url)
    terms = (account.terms_url if account else "") or (LETS_ENCRYPT_TERMS_URL if url == LETS_ENCRYPT_URL else "")
    issuer = "Let's Encrypt" if url == LETS_ENCRYPT_URL else f"the CA at {url}"
    return f"certificates are ordered from {issuer}, which means accepting its terms of service" + (
        terms and f": {terms}"
    )


def _needs_automatic_certificate(view: StoreView, spec: ServiceSpec) -> bool:
    return any(route.has_tls and view.certificates.is_automatic(route.host) for route in spec.routes)
