"""Converts cluster events to the Docker API format. Pure.

Docker has no events for swarm tasks or settings. The cluster's volume events are omitted too, because Docker's volume
events describe mounts on a single engine.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from attrs import field

from swarm.classes import frozen
from swarm.docker_api.filters import Filters
from swarm.docker_api.ids import derive_id
from swarm.docker_api.times import to_unix_nanoseconds
from swarm.model.ids import Instant
from swarm.plan.cluster_events import ClusterEvent, EventSubject

PAST_EVENTS_MAX = 256
"""The maximum number of past events that a client receives, as in Docker."""
_OMITTED_SUBJECTS = (
    EventSubject.ALERT,
    EventSubject.WEBHOOK,
    EventSubject.RELEASE,
    EventSubject.CERTIFICATE,
    EventSubject.BACKUP,
    EventSubject.BACKUP_TARGET,
)
"""The subjects that have no counterpart in Docker."""
_SUBJECTS_WITH_DERIVED_IDS = frozenset((EventSubject.NETWORK, EventSubject.SECRET, EventSubject.CONFIG))
"""The subjects that are keyed by name in the store and have an ID only in the Docker API."""


@frozen
class ApiEvent:
    """An event in the Docker API's model."""

    type: str
    action: str
    id: str
    at: Instant
    attributes: Mapping[str, str] = field(factory=dict)

    @property
    def json(self) -> dict[str, Any]:
        """The event in Docker's format."""
        return {
            "Type": self.type,
            "Action": self.action,
            "Actor": {"ID": self.id, "Attributes": dict(self.attributes)},
            "scope": "swarm",
            "time": int(self.at),
            "timeNano": to_unix_nanoseconds(self.at),
        }

    def matches(self, filters: Filters) -> bool:
        """Return True if the event matches the filters. The event does not match if a filter selects an object of a
        different type.
        """
        actual = {"type": self.type, "event": self.action, "scope": "swarm"}
        for key, accepted in filters.values.items():
            if key in actual:
                if accepted and actual[key] not in accepted:
                    return False
            elif key == "label":
                if not filters.matches_labels(self.attributes):
                    return False
            elif key != self.type or not filters.matches_prefix(key, self.id, self.attributes.get("name", "")):
                return False
        return True


def convert_events(events: Iterable[ClusterEvent]) -> Iterator[ApiEvent]:
    """Convert cluster events to Docker API events, omitting the kinds that Docker does not have."""
    for event in events:
        if event.subject in _OMITTED_SUBJECTS:
            continue
        if event.subject not in (EventSubject.TASK, EventSubject.CLUSTER, EventSubject.JOB, EventSubject.VOLUME):
            has_derived_id = event.subject in _SUBJECTS_WITH_DERIVED_IDS
            id = derive_id(event.subject, event.name, event.born_at) if has_derived_id else event.id
            yield ApiEvent(event.subject, event.action, id, event.at, {"name": event.name, **event.attributes})
