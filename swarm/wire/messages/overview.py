"""Streams the whole cluster state as deltas, for clients that mirror it: `swarm ui` and `swarm top`."""

from __future__ import annotations

from attrs import frozen

from swarm.model.ids import Instant
from swarm.model.objects import NEVER
from swarm.model.stacks import Release
from swarm.model.usage import TaskUsage
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.message import Subscribe
from swarm.wire.messages.control import NodeView, ServiceView, TaskView
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@frozen
class ReleaseSummary:
    """A release as live views show it: without its parts and rollback steps, and with only its first listed changes."""

    release: Release
    by: str = ""
    """The display name of the release's author."""
    omitted_changes: int = 0


@frozen
class ClusterChanges:
    """The objects that were added or changed since the previous item. Each replaces the object with the same ID."""

    nodes: tuple[NodeView, ...] = ()
    services: tuple[ServiceView, ...] = ()
    tasks: tuple[TaskView, ...] = ()
    gone: tuple[str, ...] = ()
    """IDs of removed nodes, services, tasks and releases."""
    begins: bool = False
    """Whether this item starts a full snapshot, which replaces everything sent before."""
    more: bool = False
    """Whether this update continues in the next item. If so, the reader should wait for that item and display both
    together.
    """
    events: tuple[ClusterEvent, ...] = ()
    """The new events, in order. An item that starts a snapshot includes the earlier events that are still known."""
    now: Instant = NEVER
    """The current time on the leader's clock, which all timestamps refer to."""
    failing: tuple[str, ...] = ()
    """The IDs of the services whose tasks keep failing."""
    usages: tuple[TaskUsage, ...] = ()
    """The resource usage samples taken since the previous item."""
    releases: tuple[ReleaseSummary, ...] = ()


@wire_message("control.cluster.watch", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@frozen
class WatchCluster(Subscribe[ClusterChanges]):
    """Stream all nodes, services, tasks and releases, then their changes in short batches. The stream ends when the
    leader changes.
    """
