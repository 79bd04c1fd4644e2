"""The cluster's events in the format of Docker's API. Pure.

Docker has no events of a swarm's tasks and settings. Its volume events are about one engine's mounts, so ours are left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from attrs import field, frozen

from swarm.docker_api.filters import Filters
from swarm.docker_api.object_index import derived_id
from swarm.docker_api.times import nanoseconds_of
from swarm.model.ids import Instant
from swarm.plan.cluster_events import ClusterEvent, Subject

PAST_MAX = 256
"""Most past events that a client gets, as with Docker."""
_NAMELESS = frozenset((Subject.NETWORK, Subject.SECRET, Subject.CONFIG))
"""These have a name in the store, and an id only in Docker's API."""


@frozen
class ApiEvent:
    """One event."""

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
            "timeNano": nanoseconds_of(self.at),
        }

    def passes(self, filters: Filters) -> bool:
        """Whether the event passes the filters. One that names an object of another type excludes it."""
        known = {"type": self.type, "event": self.action, "scope": "swarm"}
        for key, wanted in filters.values.items():
            if key in known:
                if wanted and known[key] not in wanted:
                    return False
            elif key == "label":
                if not filters.labels(self.attributes):
                    return False
            elif key != self.type or not filters.begins(key, self.id, self.attributes.get("name", "")):
                return False
        return True


def api_events(events: Iterable[ClusterEvent]) -> Iterator[ApiEvent]:
    """Those events that Docker has too."""
    for event in events:
        if event.subject not in (Subject.TASK, Subject.CLUSTER, Subject.JOB, Subject.VOLUME):
            is_nameless = event.subject in _NAMELESS
            id = derived_id(event.subject, event.name, event.born_at) if is_nameless else event.id
            yield ApiEvent(event.subject, event.action, id, event.at, {"name": event.name, **event.attributes})
