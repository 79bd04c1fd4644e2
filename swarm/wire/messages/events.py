"""Messages for `swarm events`, which streams the cluster's events."""

from __future__ import annotations

from typing import Annotated

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.model.users import UserRole
from swarm.model.visibility import Shown, Visibility
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.message import Subscribe
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@frozen
class EventBatch:
    """A batch of cluster events, in order."""

    events: Annotated[tuple[ClusterEvent, ...], Visibility.EVENTS]
    missed: Shown[bool] = False
    """Whether events between the reader's position and this batch are no longer retained."""
    index: Shown[int] = 0
    """The Raft log index up to which the reader has now received all events. The index advances even if there were no
    events. It is 0 if more batches follow.
    """
    number: Shown[int] = 0
    """The number of the last event within the log entry at `index`."""


@wire_message("control.events", to="control", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)  # events include the output of tasks, so this must match `FollowLogs`
@audited(AuditScope.DENIALS)
@frozen
class FollowEvents(Subscribe[EventBatch]):
    """Stream cluster events until the caller cancels. The stream starts after a given log position, at a given time, or
    with the next new event.
    """

    after_index: int | None = None
    """The log index of the last event that the caller has received."""
    after_number: int = 0
    """The position of the last event that the caller has received, within the log entry at `after_index`."""
    since: Instant | None = None
    until: Instant | None = None
    """The time at which the stream ends."""
    with_output: bool = True
    """Whether the events of failed tasks include the tasks' last output. A new event then waits briefly for it."""
