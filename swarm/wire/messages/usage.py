"""Messages about the resource usage of tasks. Nodes sample and report usage only while a service is autoscaled or a
client is watching its usage.
"""

from __future__ import annotations

from typing import ClassVar

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.ids import ServiceId
from swarm.model.objects import TaskLease
from swarm.model.specs import ScaleMetric
from swarm.model.usage import MetricFailure, TaskUsage
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import NODES, OPERATORS, At, Lane, wire_message


@frozen
class UsageSamplingTarget:
    """A service whose tasks the node must sample, with the service's current autoscaling metrics."""

    service_id: ServiceId
    metrics: tuple[ScaleMetric, ...] = ()


@wire_message("dispatcher.usage", to="dispatcher", at=At.LEADER, roles=NODES)
@frozen
class ReportUsage(Request[None]):
    """Report the resource usage of the calling node's tasks, which the leader keeps in memory.

    Fails with NOT_FOUND if the session is unknown.
    """

    session_id: str
    usages: tuple[TaskUsage, ...]
    failures: tuple[MetricFailure, ...] = ()


@wire_message("dispatcher.renew_lease", to="dispatcher", at=At.LEADER, roles=NODES, lane=Lane.CONTROL)
@frozen
class RenewLease(Request[tuple[TaskLease, ...] | None]):
    """Renew the leases of the calling node's at-most-one tasks, and get their terms.

    A lease is measured from just before this request was sent. Without terms, it lasts `LEASE_DURATION_S`. The reply
    comes once a quorum has confirmed that the receiver is still the leader. The reply is None if there are no terms to
    report, as it always is from a leader before protocol 14. Fails with NOT_FOUND if the session is unknown.
    """

    is_urgent: ClassVar[bool] = True
    session_id: str
    leases: tuple[TaskLease, ...] = field(default=(), metadata=ungated("the leases then have the minimum duration"))
    """The node's leases, with the terms that it enforces."""


@wire_message("scaling.usage", to="scaling", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetUsage(Request[tuple[TaskUsage, ...]]):
    """Get resource usage samples for the tasks of the given services. The reply holds the samples that are available
    after a short wait. The nodes keep sampling for a while afterward.
    """

    services: tuple[ServiceId, ...]
    waits: bool = True
    """Whether to wait briefly for the first samples."""
