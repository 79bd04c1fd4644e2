"""Defines the dependencies that a service's tasks wait for before starting: `--after db=healthy`, or Compose's
`depends_on`.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import frozen


class StartCondition(StrEnum):
    """The condition that another service must meet before a dependent task starts."""

    STARTED = "started"
    """At least one of the service's tasks is running, and is healthy if it has a health check."""
    HEALTHY = "healthy"
    """The desired number of tasks, or the number that the dependency specifies, are running and healthy."""
    COMPLETED = "completed"
    """The service is a job whose current run has completed."""


@frozen(weakref_slot=False)
class Dependency:
    """Another service that must be available whenever a task starts. A dependency never affects running tasks."""

    service: str
    """The name of the other service."""
    condition: StartCondition = StartCondition.STARTED
    healthy: int = 0
    """The number of healthy tasks that `HEALTHY` requires, or 0 for the other service's desired count."""
    is_required: bool = True
    """Whether the other service must exist. If False, a missing service satisfies the dependency."""
    is_followed: bool = False
    """Whether an update of the other service also replaces this service's tasks, following its own update config."""
