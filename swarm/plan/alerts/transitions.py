"""Describes the transitions of alerts, which become cluster events and webhook notifications. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from swarm.classes import frozen
from swarm.model.alerts import Alert, AlertKind
from swarm.model.ids import Instant

RESOLVE_ACTION: Final = "resolve"
"""The action of the event for a resolved alert. The action of the event for a firing alert is the alert's kind."""
_OBJECT_TYPES: Final[Mapping[str, str]] = {
    AlertKind.NODE_DOWN: "node",
    AlertKind.SERVICE_DOWN: "service",
    AlertKind.RELEASE_FAILED: "stack",
    AlertKind.RUN_FAILED: "service",
    AlertKind.RUN_MISSED: "service",
    AlertKind.DISK_LOW: "node",
    AlertKind.COPY_OVERDUE: "volume",
    AlertKind.INGRESS_DOWN: "node",
    AlertKind.RENEWAL_FAILED: "host",
    AlertKind.CERTIFICATE_EXPIRING: "host",
    AlertKind.BACKUP_FAILED: "backup",
    AlertKind.BACKUP_OVERDUE: "backup",
    AlertKind.BACKUP_CHECK_FAILED: "backup",
    AlertKind.BACKUP_MAINTENANCE_FAILED: "backup",
}
"""The object types of the alerts that were stored without `Alert.subject`."""


@frozen
class AlertTransition:
    """The firing or the resolution of an alert."""

    alert: Alert
    is_firing: bool

    @property
    def number(self) -> int:
        return self.alert.fired_number if self.is_firing else self.alert.resolved_number

    @property
    def at(self) -> Instant:
        return self.alert.fired_at if self.is_firing else self.alert.resolved_at

    @property
    def action(self) -> str:
        """The action of the transition's cluster event."""
        return self.alert.kind if self.is_firing else RESOLVE_ACTION

    @property
    def text(self) -> str:
        """A description of the transition that names the object."""
        alert = self.alert
        return alert.text if self.is_firing else f"{alert.kind} {alert.name}: {alert.resolution}"

    @property
    def attributes(self) -> dict[str, str]:
        """The attributes of the transition's cluster event, by which `--filter node=` and `--filter service=` find it."""
        return {
            "kind": self.alert.kind,
            self.alert.subject or _OBJECT_TYPES.get(self.alert.kind, "object"): self.alert.name,
        }


def list_transitions(alert: Alert) -> Iterator[AlertTransition]:
    """Yield the transitions that the alert has made, in order."""
    yield AlertTransition(alert, is_firing=True)
    if not alert.is_firing:
        yield AlertTransition(alert, is_firing=False)
