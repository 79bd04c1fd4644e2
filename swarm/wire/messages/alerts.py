"""The CLI's requests about alerts and webhooks. No reply contains a webhook's URL."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.alerts import Alert, is_webhook_name
from swarm.model.features import ungated
from swarm.model.ids import Instant
from swarm.model.users import UserRole
from swarm.model.visibility import Shown
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_change, describe_host_change
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class WebhookView:
    """A webhook and the state of its deliveries, without its URL."""

    name: str
    created_at: Instant
    delivered_at: Instant
    """The time of the last successful delivery, or 0."""
    pending: int
    """The number of notifications that wait to be delivered."""
    failures: int
    """The number of consecutive failed attempts."""
    error: str
    """The reason why the last attempt failed, or empty if it succeeded."""


@frozen
class WebhookTestResult:
    """The outcome of a test message to one webhook. `error` is empty if the receiver accepted the message."""

    name: str
    error: str


@frozen
class AlertList:
    """The alerts that were requested, oldest first."""

    alerts: Shown[tuple[Alert, ...]]
    older_managers: Shown[tuple[str, ...]] = ()
    """The names of the managers that are too old to store alerts. No alert fires while there are any."""
    failing_webhooks: Shown[int] = 0
    """The number of webhooks whose last delivery failed."""


@wire_message("alerts.add_webhook", to="alerts", at=At.LEADER, roles=OPERATORS)
# An invalid name may be a URL, which is a secret.
@audited(lambda m: describe_change("webhook.create", *filter(is_webhook_name, [m.name])))
@frozen
class AddWebhook(Request[WebhookView]):
    """Add a webhook. If `name` is empty, the leader chooses one."""

    url: str = field(repr=False)
    name: str = ""
    is_immediate: bool = field(default=False, metadata=ungated("an older leader posts every alert at once"))


@wire_message("alerts.list_webhooks", to="alerts", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class ListWebhooks(Request[tuple[WebhookView, ...]]):
    """List the webhooks."""


@wire_message("alerts.remove_webhooks", to="alerts", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("webhook.remove", *filter(is_webhook_name, m.names)))
@frozen
class RemoveWebhooks(Request[tuple[WebhookView, ...]]):
    """Remove webhooks by name, all or nothing, and return them."""

    names: tuple[str, ...]


@wire_message("alerts.test_webhooks", to="alerts", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_host_change("webhook.test", *filter(is_webhook_name, m.names)))
@frozen
class SendTestAlert(Request[tuple[WebhookTestResult, ...]]):
    """Post a test message to the named webhooks, or to all of them if `names` is empty. It is not retried."""

    names: tuple[str, ...] = ()


@wire_message("alerts.list", to="alerts", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListAlerts(Request[AlertList]):
    """List the firing alerts, and optionally the recently resolved ones."""

    includes_resolved: bool = False
