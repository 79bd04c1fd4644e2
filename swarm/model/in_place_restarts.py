"""Defines a task's record of the restarts that its node has performed while it could reach no leader."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant
from swarm.model.visibility import Shown


@frozen(weakref_slot=False)
class InPlaceRestarts:
    """The restarts of one task on its node. They count toward the restart policy as replacement tasks do."""

    count: Shown[int]
    attempts: Shown[int]
    """The value that `Task.restarts` would have if each of these restarts had created a task."""
    delay_s: Shown[float] = 0.0
    """The delay before the latest restart."""
    failed_at: Shown[tuple[Instant, ...]] = ()
    """The times of the latest failures that counted as restart attempts, by the node's clock."""
    running_at: Shown[Instant] = NEVER
    """The time at which the latest restart succeeded, by the node's clock, or `NEVER` if it has not."""
    was_stable: Shown[bool] = False
    """Whether the task was stable before one of these restarts. Set only if its service could otherwise complete."""
