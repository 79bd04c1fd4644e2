"""Implements `swarm alert`, which shows alerts and manages the webhooks that receive them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, exit_with_error, exit_with_usage_error, read_secret
from swarm.commands.common.listing import Listing
from swarm.model.alerts import Alert
from swarm.model.text.quantities import pluralize
from swarm.wire.messages.alerts import AddWebhook, ListAlerts, ListWebhooks, RemoveWebhooks, SendTestAlert, WebhookView


def add_webhook(context: Context, url_argument: str | None, name: str, *, is_immediate: bool = False) -> None:
    url = read_secret(url_argument, "SWARM_ALERT_URL", "URL")
    if not url:
        exit_with_usage_error("the URL is missing: run `swarm alert add -` and paste it, or set SWARM_ALERT_URL")
    webhook = context.ask(AddWebhook(url, name, is_immediate))
    if url.lower().startswith("http://"):
        output.warn(["the URL does not use https, so it and the alerts travel unencrypted"])
    context.show(webhook, [webhook.name])
    if not context.quiet:
        output.note(f"to try the webhook, run `swarm alert test {webhook.name}`")


def remove_webhooks(context: Context, names: Sequence[str]) -> None:
    removed = context.ask(RemoveWebhooks(tuple(names)))
    context.show(removed, [webhook.name for webhook in removed])


def list_webhooks(context: Context, now: float) -> None:
    header = ("NAME", "STATE", "PENDING", "LAST DELIVERY", "ERROR")
    rows = partial(map, partial(_build_webhook_row, now))
    keys = {"name": lambda webhook: [webhook.name], "state": lambda webhook: [_get_webhook_state(webhook)]}
    webhooks = context.ask(ListWebhooks())
    listing.show_list(context, webhooks, Listing(header, rows, lambda webhook: webhook.name, keys))


def _get_webhook_state(webhook: WebhookView) -> str:
    if webhook.failures:
        return "failing"
    return "ok" if webhook.delivered_at else "unused"


def _build_webhook_row(now: float, webhook: WebhookView) -> tuple[str, ...]:
    delivered = f"{output.format_age(now, webhook.delivered_at)} ago" if webhook.delivered_at else "never"
    error = f"{webhook.error} ({pluralize(webhook.failures, 'attempt')})" if webhook.failures else ""
    return webhook.name, _get_webhook_state(webhook), str(webhook.pending), delivered, error


def send_test_alert(context: Context, names: Sequence[str]) -> None:
    """Test the named webhooks, or all of them. Exit with 1 if any receiver did not accept the message."""
    results = context.ask(SendTestAlert(tuple(names)))
    lines = [f"{result.name}: {result.error or 'delivered'}" for result in results]
    context.show(results, [result.name for result in results if not result.error], lambda: output.print_lines(lines))
    if failed := [result.name for result in results if result.error]:
        output.flush_stdout()  # the reasons come before the summary, also in a pipe
        hint = "the leader sends the request, so every manager must be able to reach the URL"
        exit_with_error(f"the test message did not reach {', '.join(failed)}", hint=hint)


def list_alerts(context: Context, includes_resolved: bool, now: float) -> None:
    reply = context.ask(ListAlerts(includes_resolved))
    header = ("KIND", "NAME", "FIRED", "STATE", "DESCRIPTION")
    rows = partial(_build_alert_rows, now)
    keys = {"id": lambda alert: [alert.id], "kind": lambda alert: [alert.kind], "name": lambda alert: [alert.name]}
    listing.show_list(context, reply.alerts, Listing(header, rows, lambda alert: alert.id, keys))
    if reply.older_managers:
        output.warn([f"no alert fires until these managers are upgraded: {', '.join(reply.older_managers)}"])
    if reply.failing_webhooks:
        webhooks = pluralize(reply.failing_webhooks, "webhook")
        output.warn([f"deliveries to {webhooks} are failing; an admin can see why with `swarm alert ls`"])


def _build_alert_rows(now: float, alerts: Iterable[Alert]) -> Iterator[tuple[str, ...]]:
    """Yield a row for each alert. An alert that is caused by another firing alert is indented beneath it."""
    alerts = list(alerts)
    effects: dict[str, list[Alert]] = {it.key: [] for it in alerts if it.is_firing and not it.cause}
    for alert in alerts:
        if alert.is_firing and alert.cause in effects:
            effects[alert.cause].append(alert)
    for alert in (it for it in alerts if not (it.is_firing and it.cause in effects)):
        yield _build_alert_row(now, alert)
        for effect in effects.get(alert.key, ()) if alert.is_firing else ():
            kind, *cells = _build_alert_row(now, effect)
            yield f"  {kind}", *cells


def _build_alert_row(now: float, alert: Alert) -> tuple[str, ...]:
    state = "firing" if alert.is_firing else f"resolved {output.format_age(now, alert.resolved_at)} ago"
    return alert.kind, alert.name, f"{output.format_age(now, alert.fired_at)} ago", state, alert.text
