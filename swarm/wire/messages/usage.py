"""Messages about resource usage.

Nodes report the usage of single tasks only while a service is autoscaled or a client is watching it. They always record
the usage of each service and of the machine, which the leader reads on demand.
"""

from __future__ import annotations

from typing import ClassVar

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.ids import Instant, NodeId, ServiceId
from swarm.model.objects import TaskLease
from swarm.model.specs import ScaleMetric
from swarm.model.usage import (
    HISTORY_STEP_S,
    ClusterUsage,
    MetricFailure,
    NodeHistory,
    NodeSample,
    StepRange,
    TaskUsage,
    UsageHistory,
)
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import MANAGERS, NODES, OPERATORS, At, Lane, wire_message

USAGE_ACTOR_NAME = "usage"
NODE_USAGE_ACTOR_NAME = "node-usage"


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


@wire_message("usage.latest", to=USAGE_ACTOR_NAME, at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetClusterUsage(Request[ClusterUsage]):
    """Get the latest usage of all services and nodes, which the nodes sample every 10 seconds.

    The request is cheap enough to poll. A node that does not respond delays the reply by at most 3 seconds. A leader
    before `Feature.USAGE_HISTORY` fails with INVALID.
    """

    node_id: NodeId = NodeId("")
    """The only node to include, or empty for all."""


@wire_message("usage.history", to=USAGE_ACTOR_NAME, at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetUsageHistory(Request[UsageHistory]):
    """Get the usage in a time range, which is cut to the last day.

    A node that does not respond delays the reply by at most 6 seconds. A leader before `Feature.USAGE_HISTORY` fails with
    INVALID.
    """

    since: Instant
    until: Instant | None = None
    """The end of the range, or None for now."""
    services: tuple[str, ...] = ()
    """The names of the services. If there are none, the reply has all services, and also the nodes."""
    node_id: NodeId = NodeId("")
    """The only node to include, or empty for all."""
    step_s: int = HISTORY_STEP_S
    """The shortest step that is wanted. The leader chooses a longer one if the reply would be too large."""


@wire_message("usage.node.latest", to=NODE_USAGE_ACTOR_NAME, at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ReadNodeSample(Request[NodeSample]):
    """Get a node's latest sample."""


@wire_message("usage.node.history", to=NODE_USAGE_ACTOR_NAME, at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ReadNodeHistory(Request[NodeHistory]):
    """Get a node's series of the named services. Without names, get those of all services and of the machine."""

    steps: StepRange
    services: tuple[str, ...] = ()
