"""The cluster's events, as `swarm events` shows them."""

from __future__ import annotations

from attrs import frozen

from swarm.model.ids import Instant
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.message import Subscribe
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@frozen
class EventsSeen:
    """The next events, in order."""

    events: tuple[ClusterEvent, ...]
    missed: bool = False
    """Events before the first of these, and after what the reader has, are no longer kept."""
    index: int = 0
    """The entry up to which the reader now has everything, also if none of it had events; 0 while more follow."""
    number: int = 0
    """The last event within that entry."""


@wire_message("control.events", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@frozen
class FollowEvents(Subscribe[EventsSeen]):
    """Events after a position, or since a time, or only new ones; then each new one, until the caller ends the stream."""

    after_index: int | None = None
    """The entry of the last event that the caller has."""
    after_number: int = 0
    """Its number within the entry."""
    since: Instant | None = None
    until: Instant | None = None
    """The stream ends at this time."""
