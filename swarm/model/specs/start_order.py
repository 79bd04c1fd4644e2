"""What a service's tasks wait for before they start: `--after db=healthy`, or `depends_on` of a Compose file."""

from __future__ import annotations

from enum import StrEnum

from attrs import frozen


class StartCondition(StrEnum):
    """What has to be true of another service."""

    STARTED = "started"
    """One of its tasks runs, and is healthy if it has a health check."""
    HEALTHY = "healthy"
    """As many of its tasks run and are healthy as it wants, or as the dependency says."""
    COMPLETED = "completed"
    """It is a job whose present run has completed."""


@frozen(weakref_slot=False)
class Dependency:
    """A service that has to be there whenever one of the tasks starts. Tasks that run are never touched by it."""

    service: str
    """Its name."""
    condition: StartCondition = StartCondition.STARTED
    healthy: int = 0
    """How many healthy tasks `HEALTHY` asks for. 0 for as many as the service wants."""
    is_required: bool = True
    """Without it, a service that does not exist counts as there."""
    is_followed: bool = False
    """After an update of the other service, this one's tasks are replaced too, by its own update rules."""
