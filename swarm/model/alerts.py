"""Defines the stored alerts, and the webhooks that the leader notifies of them.

An alert is one episode of a problem: it fires once and is resolved once. Each of these two transitions takes the next
number of a cluster-wide sequence, so the stored alerts also form an ordered log. A webhook has no queue of its own, only
a cursor into that log.
"""

from __future__ import annotations

import re
from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, class_since, since
from swarm.model.ids import NEVER, Instant, Version
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Redacted, Shown

_WEBHOOK_NAME_PATTERN = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}")


class AlertKind(StrEnum):
    """The kinds of alert that all versions know. A new kind is declared only with its condition, in `plan/conditions`."""

    NODE_DOWN = "node-down"
    SERVICE_DOWN = "service-down"
    RELEASE_FAILED = "release-failed"
    RUN_FAILED = "run-failed"
    RUN_MISSED = "run-missed"
    DISK_LOW = "disk-low"
    COPY_OVERDUE = "copy-overdue"
    INGRESS_DOWN = "ingress-down"
    RENEWAL_FAILED = "renewal-failed"
    CERTIFICATE_EXPIRING = "certificate-expiring"
    BACKUP_FAILED = "backup-failed"
    BACKUP_OVERDUE = "backup-overdue"
    BACKUP_CHECK_FAILED = "backup-check-failed"
    BACKUP_MAINTENANCE_FAILED = "backup-maintenance-failed"


@class_since(Feature.ALERTS)
@union_tag("Alert")
@frozen(weakref_slot=False)
class Alert:
    """One episode of a problem with one object. At most one alert per kind and object is firing at a time."""

    id: Shown[str]
    kind: Shown[str]
    """The kind of the alert's condition, which is also the action of its cluster event."""
    object_id: Shown[str]
    """The store key of the node, service, stack, volume, certificate or backup repository that has the problem."""
    name: Shown[str]
    """The object's name when the alert fired. It is stored because the alert outlives the object."""
    text: Redacted[str]
    """A description of the problem. Parts of it come from users and tasks."""
    fired_at: Shown[Instant]
    fired_number: Shown[int]
    """The sequence number of the transition to firing, starting at 1."""
    resolved_at: Shown[Instant] = NEVER
    resolved_number: Shown[int] = 0
    """The sequence number of the transition to resolved, or 0 while the alert is firing."""
    resolution: Shown[str] = ""
    """A description of how the problem ended."""
    occurrence: Shown[int] = 0
    """A number that distinguishes occurrences of the problem. An occurrence with another number replaces the alert, so
    that each one is reported.

    It is the number of the failed release, the number of the reason why backups are at risk, the time at which data
    was left behind or a token's warning began, or 1 for a full disk. For other alerts it is 0.
    """
    version: Shown[Version] = Version(0)
    subject: Shown[str] = field(default="", metadata=since(Feature.CONDITIONS))
    """The object's `SubjectType`. Empty if the alert fired while a manager was older."""
    cause: Shown[str] = field(default="", metadata=since(Feature.ALERT_CAUSES))
    """The key of the condition that explained the problem when the alert fired, or empty. See `Condition.cause`."""

    @property
    def key(self) -> str:
        """The key of the alert's condition."""
        return f"{self.kind}/{self.object_id}"

    @property
    def incident(self) -> str:
        """The key of the alert's root cause, or the alert's own key if it has no cause."""
        return self.cause or self.key

    @property
    def is_firing(self) -> bool:
        return not self.resolved_number


@class_since(Feature.ALERTS)
@union_tag("Webhook")
@frozen(weakref_slot=False)
class Webhook:
    """A URL to which the leader posts alerts, and the progress of the deliveries. Its store key is its name."""

    name: str
    url: str = field(repr=False)
    """The URL, which is a credential. No part of it may appear in a reply, an error, an event or a log."""
    created_at: Instant = NEVER
    created_after: int = 0
    """The last sequence number at the time of creation. Alerts that were resolved by then are never delivered."""
    cursor: int = 0
    """The sequence number up to which all transitions have been delivered or dropped."""
    attempted_at: Instant = NEVER
    delivered_at: Instant = NEVER
    failures: int = 0
    """The number of consecutive failed attempts."""
    error: str = ""
    """The reason why the last attempt failed, or empty if it succeeded."""
    dropped: int = 0
    """The number of transitions that the receiver rejected since the last delivery, and that are no longer retried."""
    version: Version = Version(0)
    retry_after_s: float = 0.0
    """The delay that the receiver requested in its response to the last attempt, or 0."""
    restored_on: str = ""
    """The host on which the cluster was restored from a backup, until the receiver has been notified of the restore."""
    holds_effects: bool = field(default=False, metadata=since(Feature.ALERT_CAUSES))
    """Whether further alerts of an incident that was already reported are delayed, to be sent with the next message."""

    @property
    def id(self) -> str:
        return self.name

    def is_behind(self, last_number: int) -> bool:
        """Return True if there is something to deliver, given the sequence number of the latest transition."""
        return self.cursor < last_number or bool(self.restored_on)


def is_webhook_name(text: str) -> bool:
    """Return True if `text` is a valid webhook name. Any other text may be a misplaced URL, and must not be repeated."""
    return _WEBHOOK_NAME_PATTERN.fullmatch(text) is not None
