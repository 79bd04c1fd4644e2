"""Decides which transitions a webhook is sent next and when, and records the outcome. Pure.

Each webhook receives the transitions after its cursor, in order, several per request. The cursor moves only after the
receiver has accepted them, so delivery is at least once: a leader that fails between the response and the commit leaves
its successor to send the same transitions again, with the same alert IDs.
"""

from __future__ import annotations

from datetime import UTC
from email.utils import parsedate_to_datetime
from http import HTTPStatus

from attrs import evolve, field

from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.model.alerts import Webhook
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.alerts.transitions import AlertTransition, list_transitions

BATCH_TRANSITIONS_MAX = 25
"""The maximum number of transitions per request. It keeps the body below the 32 KiB that ntfy accepts for templates."""
BACKLOG_TRANSITIONS_MAX = 250
"""The maximum number of transitions that wait for one webhook. Older ones are dropped, and only their number is sent, so
a receiver that returns after a long outage gets at most ten requests.
"""
DELIVERY_INTERVAL_S = 10.0
"""The minimum number of seconds between two requests to one webhook, and the first retry delay."""
RETRY_DELAY_MAX_S = 300.0
RETRY_AFTER_MAX_S = 3600.0
"""The longest delay that a receiver can request with `Retry-After`, so that one bad response cannot silence a webhook."""
REJECTED_ATTEMPTS_MAX = 5
"""The number of failed attempts after which a batch that the receiver rejects is dropped, so that it does not block all
later ones.
"""
_REJECTION_STATUSES = (400, 413, 422)
"""The HTTP statuses that blame the request's content. After any other failure, the same content may still succeed."""


@frozen
class WebhookResponse:
    """The outcome of one POST request."""

    status: int = 0
    """The HTTP status, or 0 if there was no response."""
    error: str = ""
    """The reason why there was no response. It contains no part of the URL."""
    retry_after: str = field(default="", repr=False)
    """The unparsed value of the `Retry-After` header, or empty."""


@frozen
class AlertBatch:
    """The transitions of one request to a webhook."""

    transitions: tuple[AlertTransition, ...]
    dropped: int
    """The number of earlier transitions that this webhook will never receive."""
    cursor: int
    """The webhook's cursor once the batch has been delivered."""
    restored_on: str = ""
    """See `Webhook.restored_on`. A batch that announces a restore has no transitions."""


def list_undelivered(view: StoreView, webhook: Webhook) -> list[AlertTransition]:
    """Return the stored transitions that the webhook has not received, in order."""
    if webhook.cursor >= view.alerts.last_number:
        return []
    alerts = (alert for alert in view.alerts.all() if alert.is_firing or alert.resolved_number > webhook.created_after)
    pending = [each for alert in alerts for each in list_transitions(alert) if each.number > webhook.cursor]
    return sorted(pending, key=lambda transition: transition.number)


def select_batch(view: StoreView, webhook: Webhook) -> AlertBatch | None:
    """Return the next batch for the webhook, or None if it is up to date."""
    if webhook.restored_on:
        return AlertBatch((), webhook.dropped, webhook.cursor, webhook.restored_on)
    pending = list_undelivered(view, webhook)
    if not pending:
        return None
    skipped, backlog = pending[:-BACKLOG_TRANSITIONS_MAX], pending[-BACKLOG_TRANSITIONS_MAX:]
    batch = tuple(backlog[:BATCH_TRANSITIONS_MAX])
    # Every number since the webhook's creation was meant for it, so the gaps also reveal alerts that were pruned. Of the
    # earlier numbers, only those of the alerts that were still firing were meant for it.
    expected = max(0, batch[-1].number - max(webhook.cursor, webhook.created_after))
    dropped = expected - sum(each.number > webhook.created_after for each in batch)
    dropped += sum(each.number <= webhook.created_after for each in skipped)
    cursor = batch[-1].number if len(backlog) > len(batch) else view.alerts.last_number
    return AlertBatch(batch, webhook.dropped + dropped, cursor)


def compute_delivery_delay_s(webhook: Webhook, now: Instant) -> float:
    """Return the seconds to wait before the next request to the webhook."""
    interval_s = compute_backoff_delay_s(DELIVERY_INTERVAL_S, RETRY_DELAY_MAX_S, max(1, webhook.failures))
    interval_s = max(interval_s, webhook.retry_after_s)
    # The last attempt may lie in the future if another leader's clock was ahead.
    return min(interval_s, max(0.0, webhook.attempted_at + interval_s - now))


def record_attempt(webhook: Webhook, batch: AlertBatch, response: WebhookResponse, now: Instant) -> Webhook:
    """Return the webhook after an attempt to deliver the batch."""
    error = describe_failure(response)
    webhook = evolve(webhook, attempted_at=now, error=error, retry_after_s=0.0)
    if not error:
        return evolve(webhook, cursor=batch.cursor, delivered_at=now, failures=0, dropped=0, restored_on="")
    failed = evolve(webhook, failures=webhook.failures + 1, retry_after_s=_parse_retry_after(response.retry_after, now))
    if response.status in _REJECTION_STATUSES and failed.failures % REJECTED_ATTEMPTS_MAX == 0:
        return evolve(failed, cursor=batch.cursor, dropped=batch.dropped + len(batch.transitions), restored_on="")
    return failed


def _parse_retry_after(value: str, now: Instant) -> float:
    """Return the seconds that a `Retry-After` header asks for, or 0 if it is invalid. See RFC 9110, section 10.2.3."""
    try:
        if value.isdecimal():
            delay_s = float(value)
        else:
            date = parsedate_to_datetime(value)
            delay_s = date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now
    except (ValueError, OverflowError):
        return 0.0
    return min(max(0.0, delay_s), RETRY_AFTER_MAX_S)


def describe_failure(response: WebhookResponse) -> str:
    """Return why a request failed, or an empty string if the receiver accepted it.

    The response's body and headers are never quoted, because receivers repeat the URL in them.
    """
    if not response.status:
        return response.error
    if 200 <= response.status < 300:
        return ""
    phrase = next((f" {status.phrase}" for status in HTTPStatus if status == response.status), "")
    hint = "; redirects are not followed, so add the final URL instead" if 300 <= response.status < 400 else ""
    return f"the receiver responded with HTTP {response.status}{phrase}{hint}"
