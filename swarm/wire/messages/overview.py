"""The whole cluster as a stream of changes, for programs that keep a picture of it: `swarm ui` and `swarm top`."""

from __future__ import annotations

from attrs import frozen

from swarm.model.ids import Instant
from swarm.model.objects import NEVER
from swarm.model.usage import TaskUsage
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.message import Subscribe
from swarm.wire.messages.control import NodeView, ServiceView, TaskView
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@frozen
class ClusterChanges:
    """What is new or different since the last item. An entry replaces the one with its id."""

    nodes: tuple[NodeView, ...] = ()
    services: tuple[ServiceView, ...] = ()
    tasks: tuple[TaskView, ...] = ()
    gone: tuple[str, ...] = ()
    """IDs of removed nodes, services and tasks."""
    begins: bool = False
    """Everything that was sent before is void: the whole state follows."""
    more: bool = False
    """The next item continues this one. A reader shows them together."""
    events: tuple[ClusterEvent, ...] = ()
    """What has happened, in order. An item that begins has earlier events, as far as they are known."""
    now: Instant = NEVER
    """The leader's clock, to which all times refer."""
    failing: tuple[str, ...] = ()
    """IDs of those services whose tasks keep failing."""
    usages: tuple[TaskUsage, ...] = ()
    """What tasks use, as measured since the last item."""


@wire_message("control.cluster.watch", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@frozen
class WatchCluster(Subscribe[ClusterChanges]):
    """All nodes, services and tasks, then their changes, gathered for a moment. Ends when the leader changes."""
