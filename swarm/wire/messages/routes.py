"""The CLI's requests about the state of routes, and about maintenance pages."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ingress.names import find_host_problem
from swarm.model.reports.routes import MaintenanceResult, OutcomeSample, RouteProgress, RouteStatus
from swarm.model.restrictions import Unrestricted
from swarm.model.users import UserRole
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditOperation, AuditScope, audited, describe_change
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@wire_message("routes.list", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListRoutes(Request[tuple[RouteStatus, ...]]):
    """List all routes with their states, sorted by host and path."""


@wire_message("routes.progress", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class WatchRoutes(Subscribe[RouteProgress]):
    """Stream the progress of the services' routes whenever it changes, until there is nothing left to wait for."""

    service_ids: tuple[str, ...]
    """The IDs of the services. Those that no longer exist are ignored."""
    patience_s: float = 0.0
    """Seconds after which routes that serve no requests are reported as failed, or 0 to wait without a limit."""


def _describe_maintenance(request: SetMaintenance) -> AuditOperation:
    hosts = [host for host in request.hosts if not find_host_problem(host)]
    return describe_change("route.maintenance", *hosts, detail="on" if request.is_on else "off")


@wire_message("routes.set_maintenance", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)  # `plan/requests/route_maintenance.py` checks who owns the hosts
@audited(_describe_maintenance)
@frozen
class SetMaintenance(Request[MaintenanceResult]):
    """Start or end the maintenance of routed hosts, and wait briefly until the ingress nodes have applied the change."""

    hosts: Unrestricted[tuple[str, ...]]
    is_on: Unrestricted[bool]
    page: Unrestricted[bytes | None] = field(default=None, repr=False)
    """An HTML file, or None for the current or default page."""


@wire_message("traffic.outcomes", to="traffic", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class CountRequestOutcomes(Request[OutcomeSample]):
    """Get each proxy's counts of held and failed requests for the routes of a stack. Replies within a second."""

    stack: str
