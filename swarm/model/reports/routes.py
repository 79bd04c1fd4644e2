"""Defines the reports on routes that are sent to clients.

These classes are serialized as is, so new fields must be added at the end and have defaults. Their enums travel as
strings, so that a client can display a value that a later release adds.
"""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant
from swarm.model.visibility import Redacted, Shown


class RouteState(StrEnum):
    """The overall state of a route, which follows from its most severe problem."""

    ACTIVE = "active"
    PENDING = "pending"
    """The route is waiting for nodes, for its tasks, for DNS or for its first certificate."""
    DEGRADED = "degraded"
    """Some requests fail, or the certificate needs attention."""
    UNAVAILABLE = "unavailable"
    """No request reaches the service."""
    STOPPED = "stopped"
    """The service is scaled to 0."""
    MAINTENANCE = "maintenance"
    """The proxies answer the host's requests with a maintenance page."""


class CertificateState(StrEnum):
    """The state of the certificate that the proxies present for a route's host."""

    OFF = "off"
    """The host is served over plain HTTP."""
    PENDING = "pending"
    MISSING = "missing"
    """The host has no certificate, and a problem explains why."""
    VALID = "valid"
    EXPIRING = "expiring"
    EXPIRED = "expired"


class Severity(StrEnum):
    """The effect of a problem on a route. The members are in descending order of severity."""

    OUTAGE = "outage"
    WARNING = "warning"
    PENDING = "pending"
    """A step that normally finishes without intervention. Commands wait for it."""
    NOTE = "note"


class ProblemKind(StrEnum):
    """The cause of a route's problem. The values are stable, because scripts read them."""

    NO_INGRESS_NODE = "no-ingress-node"
    NODE_FAILED = "node-failed"
    HIDDEN_PORT_REFUSED = "hidden-port-refused"
    NODE_PENDING = "node-pending"
    PROXY_OUTDATED = "proxy-outdated"
    ROUTE_SKIPPED = "route-skipped"
    CONFLICT = "conflict"
    CANARY = "canary"
    NO_TASK = "no-task"
    STOPPED = "stopped"
    PORT_CLOSED = "port-closed"
    NO_DNS = "no-dns"
    CERTIFICATE = "certificate"
    MAINTENANCE = "maintenance"
    NODE_OUTDATED = "node-outdated"
    UNUSED_SCOPE = "unused-scope"


@frozen
class RouteProblem:
    """A reason why a route does not work, or does not work yet."""

    kind: Shown[str]
    """A `ProblemKind` value."""
    severity: Shown[str]
    """A `Severity` value."""
    text: Redacted[str]
    """A sentence that names the host, task or node. Parts of it come from nodes and from the CA."""
    node: Shown[str] = ""
    """The name of the node whose proxy has the problem, or empty."""


@frozen
class RouteOptions:
    """The access rules of a route's host, as merged from all of its services, and the options of the route's path."""

    has_auth: Shown[bool] = False
    auth_scope: Shown[tuple[str, ...]] = ()
    """The path prefixes that need a login. If empty, `has_auth` applies to the whole host."""
    allow: Shown[tuple[str, ...]] = ()
    allow_scope: Shown[tuple[str, ...]] = ()
    strips_prefix: Shown[bool] = False
    timeout_s: Shown[float] = 0.0
    compresses: Shown[bool] = False


@frozen
class RouteStatus:
    """One route of one service, and its current state."""

    host: Shown[str]
    path: Shown[str]
    service: Shown[str]
    url: Shown[str]
    """The address at which clients reach the route."""
    state: Shown[str]
    """A `RouteState` value."""
    certificate: Shown[str]
    """A `CertificateState` value."""
    certificate_expires_at: Shown[Instant] = NEVER
    has_custom_certificate: Shown[bool] = False
    port: Shown[int] = 0
    redirect: Shown[str] = ""
    share: Shown[int] = 0
    problems: Shown[tuple[RouteProblem, ...]] = ()
    """The problems, most severe first."""
    options: Shown[RouteOptions] = RouteOptions()


@frozen
class RouteProgress:
    """A report to a command that waits for routes. Its size does not depend on the number of routes."""

    waits_for: Redacted[str] = ""
    """A description of the condition that the command is waiting for, or empty if the wait is over."""
    is_serving: Shown[bool] = False
    """Whether the nodes have the routes and the tasks accept connections, so that only certificates may be pending."""
    failure: Redacted[str] = ""
    """The reason why the command should give up. It is set only after a grace period."""
    urls: Shown[tuple[str, ...]] = ()
    omitted_urls: Shown[int] = 0
    problems: Shown[tuple[RouteProblem, ...]] = ()
    """The distinct problems of the routes, most severe first."""
    omitted_problems: Shown[int] = 0
    terms: Redacted[str] = ""
    """A sentence that names the CA's terms of service, if these are the cluster's first routes with automatic certificates."""


@frozen
class MaintenanceResult:
    """The result of starting or ending the maintenance of hosts."""

    hosts: Shown[tuple[str, ...]]
    is_on: Shown[bool]
    pending_nodes: Shown[tuple[str, ...]] = ()
    """The names of the reachable ingress nodes that have not applied the change yet."""


@frozen(weakref_slot=False)
class RouteOutcomes:
    """One proxy's counters for one route. They start at 0 with the proxy's process."""

    node: Shown[str]
    host: Shown[str]
    path: Shown[str]
    requests: Shown[int]
    failed: Shown[int]
    """The number of responses with a 5xx status, from the task or from the proxy."""
    held: Shown[int | None]
    """The number of requests that have had to wait for a task, or None if the node is too old to count them."""
    unanswered: Shown[int] = 0
    """The number of held requests that are still waiting, or whose clients have given up."""


@frozen
class OutcomeSample:
    """The counters of a stack's routes at one moment. A route without requests may be missing."""

    has_routes: Shown[bool] = False
    routes: Shown[tuple[RouteOutcomes, ...]] = ()
    silent_nodes: Shown[tuple[str, ...]] = ()
    """The names of the ingress nodes that did not respond."""
