"""The CLI's requests about the state of routes."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.reports.routes import RouteProgress, RouteStatus
from swarm.model.users import UserRole
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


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
