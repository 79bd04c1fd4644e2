"""Streams the whole cluster state as deltas, for clients that mirror it: `swarm ui` and `swarm top`."""

from __future__ import annotations

from typing import Annotated

from attrs import field

from swarm.classes import frozen
from swarm.model.alerts import Alert
from swarm.model.features import ungated
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import NEVER
from swarm.model.reports.conditions import ObjectHealth
from swarm.model.reports.views import BackupStatus, VolumeView
from swarm.model.stacks import Release
from swarm.model.usage import TaskUsage
from swarm.model.users import UserRole
from swarm.model.visibility import Shown, Visibility, Withheld
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.message import Subscribe
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.messages.control import NodeView, ServiceView, TaskView
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, Lane, wire_message

STORAGE_ID_PREFIX = "storage:"
"""The prefix that turns the name of a volume or repository into an ID for `ClusterChanges.gone`."""
SILENCE_TIMEOUT_S = 15.0
"""Seconds of silence after which a client treats the connection as lost, if the leader sends heartbeats."""


@frozen
class ReleaseSummary:
    """A release as live views show it: without its parts and rollback steps, and with only its first listed changes."""

    release: Shown[Release]
    by: Shown[str] = ""
    """The display name of the release's author."""
    omitted_changes: Shown[int] = 0


@frozen
class VolumeSummary:
    """A volume as live views show it, with the state of its backups and replicas."""

    view: Shown[VolumeView]
    desired_replicas: Shown[int] = 0
    """The replica count of the volume's group, or 0 if the volume is not replicated or has no data yet."""
    is_replica_overdue: Shown[bool] = False
    """True if the volume's replication is overdue: its newest available replica has missed a scheduled copy."""
    lost_nodes: Shown[tuple[NodeId, ...]] = ()
    """The nodes that hold the volume or a replica, and are down or have left the cluster."""


@frozen
class RepositorySummary:
    """The state of a target's backups of the cluster state or of images."""

    name: str
    """`TARGET/cluster` or `TARGET/images`."""
    status: BackupStatus


@frozen
class ClusterChanges:
    """The objects that were added or changed since the previous item. Each replaces the object with the same ID."""

    nodes: Shown[tuple[NodeView, ...]] = ()
    services: Shown[tuple[ServiceView, ...]] = ()
    tasks: Shown[tuple[TaskView, ...]] = ()
    gone: Shown[tuple[str, ...]] = ()
    """IDs of removed objects, and of resolved alerts."""
    begins: Shown[bool] = False
    """Whether this item starts a full snapshot, which replaces everything sent before."""
    more: Shown[bool] = False
    """Whether this update continues in the next item. If so, the reader should wait for that item and display both
    together.
    """
    events: Annotated[tuple[ClusterEvent, ...], Visibility.EVENTS] = ()
    """The new events, in order. An item that starts a snapshot includes the earlier events that are still known."""
    now: Shown[Instant] = NEVER
    """The current time on the leader's clock, which all timestamps refer to."""
    failing: Shown[tuple[str, ...]] = ()
    """The IDs of the services whose tasks keep failing."""
    usages: Shown[tuple[TaskUsage, ...]] = ()
    """The resource usage samples taken since the previous item."""
    releases: Shown[tuple[ReleaseSummary, ...]] = ()
    is_extended: Shown[bool] = False
    """Whether the leader sends the fields below, and an empty item as a heartbeat when nothing changes. Older leaders
    do neither.
    """
    down: Shown[tuple[str, ...]] = ()
    """The IDs of the services in this message that are down. Unlike the `service-down` alert, this has no grace period."""
    volumes: Shown[tuple[VolumeSummary, ...]] = ()
    repositories: Withheld[tuple[RepositorySummary, ...]] = ()
    """The status of the cluster-state and image backups in each backup target. Only admins receive this field."""
    alerts: Shown[tuple[Alert, ...]] = ()
    """The alerts that are firing."""
    has_conditions: Shown[bool] = field(
        default=False, metadata=ungated("an older client classifies the objects itself")
    )
    """Whether this leader sends `conditions`, which replace `failing`, `down` and `alerts`. Set in the first item."""
    conditions: Shown[tuple[ObjectHealth, ...]] = field(default=(), metadata=ungated("they are only displayed"))
    """The objects whose conditions have changed."""


@wire_message("control.cluster.watch", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class WatchCluster(Subscribe[ClusterChanges]):
    """Stream all nodes, services, tasks, releases, volumes and firing alerts, then their changes in short batches. The
    stream ends when the leader changes.
    """
