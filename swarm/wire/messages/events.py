"""Messages for `swarm events`, which streams the cluster's events."""

from __future__ import annotations

from attrs import frozen

from swarm.model.ids import Instant
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.message import Subscribe
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@frozen
class EventBatch:
    """A batch of cluster events, in order."""

    events: tuple[ClusterEvent, ...]
    missed: bool = False
    """Whether events between the reader's position and this batch are no longer retained."""
    index: int = 0
    """The Raft log index up to which the reader now has all events, even if there were none. It is 0 while more batches
    follow.
    """
    number: int = 0
    """The number of the last event within the log entry at `index`."""


@wire_message("control.events", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@frozen
class FollowEvents(Subscribe[EventBatch]):
    """Stream cluster events until the caller cancels, starting after a position, at a time, or from now."""

    after_index: int | None = None
    """The log index of the last event that the caller has received."""
    after_number: int = 0
    """The number of the caller's last event within its log entry."""
    since: Instant | None = None
    until: Instant | None = None
    """The time at which the stream ends."""
