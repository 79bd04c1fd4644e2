"""Decides the state of each route and describes its problems. Pure.

The commands that wait for routes, as well as `svc why`, `route ls` and `doctor`, all display the results of
`RouteAssessor`, so they cannot disagree. A route is examined in the order in which a request travels: the ingress
nodes, the certificate, the other routes of its host, and the tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant, RevisionNumber
from swarm.model.objects import Node, Service, Task
from swarm.model.reports.routes import CertificateState, ProblemKind, RouteProblem, RouteState, RouteStatus, Severity
from swarm.model.specs import Replicated, Route, ServiceSpec
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name, format_task_name
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.route_table import RouteUse
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.formatting import format_list
from swarm.plan.ingress.certificate_health import assess_certificate
from swarm.plan.ingress.node_health import IngressHealth, assess_ingress_nodes
from swarm.plan.ingress.nodes import list_nodes_without_route_options
from swarm.plan.ingress.option_status import check_options, describe_options
from swarm.plan.ingress.proxy_state import Site
from swarm.plan.ingress.sites import build_site, choose_serving_routes
from swarm.plan.slices import Slices

LISTEN_GRACE_S = 10.0
"""Seconds that a new task has to open its port. The routing mesh keeps connections away from the task during that time."""
TASK_START_GRACE_S = 60.0
"""Seconds for which a service's first tasks may be starting before its routes count as unavailable."""
NODE_PROBLEMS_MAX = 5
"""The maximum number of nodes listed in a route's status for one kind of problem. `swarm doctor` lists all of them."""
ROUTES_PER_SLICE = 50
"""The number of routes examined before yielding to the event loop. Examining this many takes a few milliseconds."""
_SEVERITY_ORDER: dict[str, int] = {severity: index for index, severity in enumerate(Severity)}

ListPendingNodes: TypeAlias = Callable[[StoreView, str], Sequence[Node]]
"""A function that returns the reachable ingress nodes that have not confirmed the current state of a host."""


@frozen
class _HostFacts:
    """The facts that all routes of one host share."""

    site: Site
    serving: dict[str, tuple[RouteUse, RouteUse | None]]
    """The primary route and the canary of each path."""
    certificate: CertificateState
    expires_at: Instant
    has_custom_certificate: bool
    problems: list[RouteProblem]


class RouteAssessor:
    """Determines the state and the problems of routes at one point in time.

    An instance caches its results for nodes and hosts, so create a new one for each report.
    """

    def __init__(self, view: StoreView, now: Instant, list_pending_nodes: ListPendingNodes) -> None:
        self._view = view
        self._now = now
        self._list_pending_nodes = list_pending_nodes
        self._hosts: dict[str, _HostFacts] = {}
        self._is_port_served: dict[int, bool] = {}
        """Whether a task accepts requests, for the hidden port of each primary route that has a canary."""

    @cached_property
    def health(self) -> IngressHealth:
        """The state of the ingress nodes. It is computed on first use, so services without routes cost nothing."""
        return assess_ingress_nodes(self._view)

    @cached_property
    def _node_problems(self) -> list[RouteProblem]:
        return _limit_node_problems(self.health.problems)

    @cached_property
    def _outdated_nodes(self) -> list[Node]:
        return list_nodes_without_route_options(self._view)

    def assess_services(self, services: Iterable[Service]) -> Slices[list[RouteStatus]]:
        """Return the status of each route of the services, sorted by host and path.

        The generator yields periodically so that the event loop can run. Routes that are removed meanwhile may be
        omitted.
        """
        statuses: list[RouteStatus] = []
        for service in tuple(services):
            # Keyed by hidden port and fallback service. A redirect has neither, and needs no task.
            task_problems: dict[tuple[int, str], list[RouteProblem]] = {(0, ""): []}
            for route in service.spec.routes:
                facts = self._get_host_facts(route.host)
                if facts is None or route.path not in facts.serving:
                    continue
                fallback = self._find_fallback(route, *facts.serving[route.path])
                if (key := (route.hidden_port, fallback)) not in task_problems:
                    task_problems[key] = [
                        *self._check_tasks(service, route, fallback),
                        *self._check_hidden_port(service, route),
                    ]
                statuses.append(self._assess_route(service, route, facts, task_problems[key]))
                if len(statuses) % ROUTES_PER_SLICE == 0:
                    yield
        return sorted(statuses, key=lambda status: (status.host, status.path, status.share, status.service))

    def find_pending_removals(self, services: Iterable[Service]) -> list[RouteProblem]:
        """Return a problem for each host that the services' latest revisions dropped, and that some node still serves."""
        problems: list[RouteProblem] = []
        for service in services:
            previous = get_previous_spec(self._view, service)
            kept = {route.host for route in service.spec.routes}
            for host in sorted({route.host for route in (previous.routes if previous else ())} - kept):
                problems += self._check_confirmations(host)
        return problems

    def _assess_route(
        self, service: Service, route: Route, facts: _HostFacts, task_problems: list[RouteProblem]
    ) -> RouteStatus:
        role_problems = _check_role(service, route, *facts.serving[route.path])
        problems = sort_problems([*self._node_problems, *facts.problems, *role_problems, *task_problems])
        return RouteStatus(
            route.host,
            route.path,
            service.spec.name,
            self._format_url(route, has_tls=facts.site.has_tls),
            _choose_state(problems),
            facts.certificate,
            facts.expires_at,
            facts.has_custom_certificate,
            route.port,
            route.redirect,
            route.share,
            tuple(problems),
            describe_options(facts.site, facts.serving[route.path][0].route),
        )

    def _format_url(self, route: Route, *, has_tls: bool) -> str:
        settings = get_ingress_settings(self._view)
        scheme, port, default = ("https", settings.https_port, 443) if has_tls else ("http", settings.http_port, 80)
        return f"{scheme}://{route.host}{'' if port == default else f':{port}'}{route.path}"

    # --- hosts -----------------------------------------------------------------------------------------------------
    def _get_host_facts(self, host: str) -> _HostFacts | None:
        if host not in self._hosts and (site := build_site(self._view, host)) is not None:
            self._hosts[host] = self._examine_host(site)
        return self._hosts.get(host)

    def _examine_host(self, site: Site) -> _HostFacts:
        view, host = self._view, site.host
        state, problems = assess_certificate(view, host, self._now) if site.has_tls else (CertificateState.OFF, [])
        certificate = view.certificates.find_covering(host) if site.has_tls else None
        if certificate is not None:
            problems += self.health.refusals.get(certificate.host, [])[:NODE_PROBLEMS_MAX]
        problems += self.health.skipped_routes.get(host, [])[:NODE_PROBLEMS_MAX]
        if site.logins == ():
            text = (
                f"{host} admits no client: its `auth` key names no valid login, or the `auth` and `allow` keys of "
                "its routes have nothing in common"
            )
            problems.append(RouteProblem(ProblemKind.CONFLICT, Severity.WARNING, text))
        problems += [*check_options(view, site, self._outdated_nodes), *self._check_confirmations(host)]
        serving = {pair[0].route.path: pair for pair in choose_serving_routes(view.routes.list_uses(host))}
        if certificate is None:
            return _HostFacts(site, serving, state, NEVER, False, problems)
        return _HostFacts(site, serving, state, certificate.not_after, certificate.is_custom, problems)

    def _check_confirmations(self, host: str) -> Iterator[RouteProblem]:
        if names := [format_node_name(self._view, node.id) for node in self._list_pending_nodes(self._view, host)]:
            text = f"{format_list(names)} {'has' if len(names) == 1 else 'have'} not applied the latest change to {host} yet"
            yield RouteProblem(ProblemKind.NODE_PENDING, Severity.PENDING, text)

    # --- tasks -----------------------------------------------------------------------------------------------------
    def _find_fallback(self, route: Route, primary: RouteUse, canary: RouteUse | None) -> str:
        """Return the name of the service that answers the route's requests while the route has no task, or an empty string.

        Only a canary has such a service: the proxies send its share to the primary route, which must have a working task.
        """
        if canary is None or canary.route != route or (service := self._view.service(primary.service_id)) is None:
            return ""
        port = primary.route.hidden_port
        if port not in self._is_port_served:
            tasks = self._iter_serving_tasks(service, primary.route)
            self._is_port_served[port] = any(not _is_port_closed(task, node, target) for task, node, target in tasks)
        return primary.service_name if self._is_port_served[port] else ""

    def _check_tasks(self, service: Service, route: Route, fallback: str) -> Iterator[RouteProblem]:
        """Yield a problem if no running task serves the route, or if some tasks accept no connections on its target port.

        `fallback` names the service that receives a canary's requests while the canary has no task, or is empty.
        """
        serving = 0
        closed: list[tuple[Task, int]] = []
        for task, node, port in self._iter_serving_tasks(service, route):
            serving += 1
            if _is_port_closed(task, node, port):
                closed.append((task, port))
        if not serving:
            yield self._explain_missing_tasks(service, fallback)
        elif closed:
            overdue = [it for it in closed if self._is_listener_overdue(it[0], is_covered=len(closed) < serving)]
            (task, port), *others = overdue or closed
            name = format_task_name(self._view, task)
            subject = f"{name} and {pluralize(len(others), 'other task')} accept" if others else f"{name} accepts"
            text = f"{subject} no connections at port {port}"
            if not overdue:
                yield RouteProblem(ProblemKind.PORT_CLOSED, Severity.PENDING, f"{text} yet")
                return
            text += ": check the route's port, and that the program listens on 0.0.0.0"
            if (readiness := task.status.readiness) is not None and readiness.closed_ports[0] == port:
                more = f" (and {len(others)} more)" if others else ""
                text = f"{name}{more} {readiness.describe()}"
            yield RouteProblem(
                ProblemKind.PORT_CLOSED, Severity.OUTAGE if len(closed) == serving else Severity.WARNING, text
            )

    def _is_listener_overdue(self, task: Task, *, is_covered: bool) -> bool:
        """Return True if a task's closed port is a problem. `is_covered` means that other tasks serve its route."""
        readiness = task.status.readiness
        if readiness is not None and is_covered and not readiness.was_ready:
            return readiness.is_overdue  # a slow start harms nobody
        return self._now - get_start_time(task) >= LISTEN_GRACE_S

    def _check_hidden_port(self, service: Service, route: Route) -> Iterator[RouteProblem]:
        """Yield a problem for each ingress node that cannot open the route's hidden port."""
        refusals = self.health.refused_ports.get(f"{route.hidden_port}/tcp", [])
        severity = Severity.OUTAGE if len(refusals) >= self.health.serving_count else Severity.WARNING
        for name, reason in refusals[:NODE_PROBLEMS_MAX]:
            text = f"{name} cannot forward requests to {service.spec.name} through port {route.hidden_port}: {reason}"
            yield RouteProblem(ProblemKind.HIDDEN_PORT_REFUSED, severity, text, name)

    def _iter_serving_tasks(self, service: Service, route: Route) -> Iterator[tuple[Task, Node, int]]:
        """Yield (task, node, target port) for each running task to which the route's hidden port forwards requests.

        A task serves the hidden ports of its own revision. A task of an older revision may therefore have a different
        target port than the route, or may not serve the route at all.
        """
        ports: dict[RevisionNumber, int] = {}
        for task in self._view.tasks_of_service(service.id):
            node = self._view.node(task.node_id) if task.is_healthy else None
            if node is None or node.status.state is NodeState.DOWN:
                continue
            if task.revision not in ports:
                routes = (self._view.spec_of(task) or service.spec).routes
                ports[task.revision] = next((it.port for it in routes if it.hidden_port == route.hidden_port), 0)
            if ports[task.revision]:
                yield task, node, ports[task.revision]

    def _explain_missing_tasks(self, service: Service, fallback: str) -> RouteProblem:
        name = service.spec.name
        effect = f"service {fallback} gets its share of the requests" if fallback else "its requests get status 503"
        if service.spec.mode == Replicated(0):
            return RouteProblem(ProblemKind.STOPPED, Severity.NOTE, f"{name} is scaled to 0, so {effect}")
        is_new = self._now - get_revision_time(self._view, service) < TASK_START_GRACE_S
        tasks = self._view.tasks_of_service(service.id)
        has_failed = any(task.is_live and (task.restarts or task.status.error) for task in tasks)
        has_ended = bool(tasks) and all(task.status.state.is_terminal for task in tasks)
        if is_new and not has_failed and not has_ended:
            return RouteProblem(ProblemKind.NO_TASK, Severity.PENDING, f"{name} has no running task for its route yet")
        if fallback:
            text = f"{name} has no running task for its route: {effect}"
            return RouteProblem(ProblemKind.NO_TASK, Severity.WARNING, text)
        text = f"{name} has no running task for its route: requests get status 503, unless a task starts soon"
        return RouteProblem(ProblemKind.NO_TASK, Severity.OUTAGE, text)


def _is_port_closed(task: Task, node: Node, port: int) -> bool:
    if task.status.readiness is None:
        return (task.id, port) in node.description.closed_ports  # an older node
    return port in task.status.readiness.closed_ports


def list_routed_services(view: StoreView) -> list[Service]:
    """Return the services whose current spec has routes."""
    return [service for id in view.routes.list_services() if (service := view.service(id)) is not None]


def get_previous_spec(view: StoreView, service: Service) -> ServiceSpec | None:
    """Return the spec that the service had before its latest change, or None if there is none."""
    # `service.previous` is the rollback target, which stays the same across changes during an unfinished update.
    earlier = [revision for revision in view.revisions_of(service.id) if revision.number < service.revision]
    return earlier[-1].spec if earlier else None


def get_revision_time(view: StoreView, service: Service) -> Instant:
    """Return the time at which the service's spec last changed."""
    revision = view.revision(service.id, service.revision)
    return service.updated_at if revision is None else revision.created_at


def get_start_time(task: Task) -> Instant:
    """Return the time at which a running task started, by a leader's clock."""
    return task.status.running_at or task.status.applied_at


def sort_problems(problems: Iterable[RouteProblem]) -> list[RouteProblem]:
    """Return the distinct problems, most severe first."""
    return sorted(dict.fromkeys(problems), key=lambda problem: _SEVERITY_ORDER[problem.severity])


def _check_role(service: Service, route: Route, primary: RouteUse, canary: RouteUse | None) -> Iterator[RouteProblem]:
    """Yield a problem if the route does not receive its configured share of the requests. `primary` and `canary` are
    the routes that the proxies use for its path.
    """
    name, address = service.spec.name, route.address
    if primary.service_id == service.id and bool(primary.route.share) == bool(route.share):
        if route.share:
            text = (
                f"{name} gets all requests for {address} instead of {route.share}%, because no other service routes it"
            )
            yield RouteProblem(ProblemKind.CANARY, Severity.WARNING, text)
    elif not route.share or canary is None or canary.service_id != service.id:
        winner = canary if route.share and canary is not None else primary
        text = f"{name} gets no requests for {address} while service {winner.service_name} routes it: remove one of the routes"
        if route.share and canary is None and not primary.route.share:
            text = f"{name} gets no requests for {address}: service {primary.service_name} redirects it or uses another protocol"
        yield RouteProblem(ProblemKind.CONFLICT, Severity.WARNING, text)


def _limit_node_problems(problems: Iterable[RouteProblem]) -> list[RouteProblem]:
    """Return the first `NODE_PROBLEMS_MAX` problems of each kind, followed by one problem that says how many were omitted."""
    by_kind: dict[str, list[RouteProblem]] = {}
    for problem in problems:
        by_kind.setdefault(problem.kind, []).append(problem)
    limited = []
    for kind, of_kind in by_kind.items():
        limited += of_kind[:NODE_PROBLEMS_MAX]
        if rest := of_kind[NODE_PROBLEMS_MAX:]:
            text = f"`swarm doctor` lists {pluralize(len(rest), 'more node')} with this kind of problem"
            limited.append(RouteProblem(kind, rest[0].severity, text, rest[0].node))
    return limited


def _choose_state(problems: Sequence[RouteProblem]) -> RouteState:
    severities, kinds = {problem.severity for problem in problems}, {problem.kind for problem in problems}
    if ProblemKind.MAINTENANCE in kinds:
        return RouteState.MAINTENANCE
    if Severity.OUTAGE in severities:
        return RouteState.UNAVAILABLE
    if ProblemKind.STOPPED in kinds:
        return RouteState.STOPPED
    if Severity.WARNING in severities:
        return RouteState.DEGRADED
    return RouteState.PENDING if Severity.PENDING in severities or ProblemKind.NO_DNS in kinds else RouteState.ACTIVE
