"""Defines the dependencies that a service's tasks wait for before starting: `--after db=healthy`, or Compose's
`depends_on`.
"""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.visibility import Shown


class StartCondition(StrEnum):
    """The condition that another service must meet before a dependent task starts."""

    STARTED = "started"
    """At least one of the service's tasks is running, and is healthy if it has a health check."""
    HEALTHY = "healthy"
    """Enough of the service's tasks are running and healthy. The required number is set in the dependency, and defaults
    to the service's desired task count.
    """
    COMPLETED = "completed"
    """The service is a job whose current run has completed."""


@frozen(weakref_slot=False)
class Dependency:
    """Another service that must be available whenever a task starts. A dependency never affects running tasks."""

    service: Shown[str]
    """The name of the other service."""
    condition: Shown[StartCondition] = StartCondition.STARTED
    healthy: Shown[int] = 0
    """The number of healthy tasks that `HEALTHY` requires, or 0 for the other service's desired count."""
    is_required: Shown[bool] = True
    """Whether the other service must exist. If False, a missing service satisfies the dependency."""
    is_followed: Shown[bool] = False
    """Whether this service's tasks are also replaced when the dependency is updated. The replacement follows this
    service's own update config.
    """
