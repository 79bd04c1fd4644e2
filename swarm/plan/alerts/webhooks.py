"""Validates the requests that add and remove webhooks, and prepares webhooks for a restored cluster. Pure.

No error may repeat any part of a URL. That includes an invalid name, which may be a URL in the wrong place.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count
from urllib.parse import urlsplit

from attrs import evolve

from swarm.model.alerts import Webhook, is_webhook_name
from swarm.model.changes import Delete, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.plan.alerts.planner import ALERT_NAME_BYTES_MAX, sanitize_alert_text

WEBHOOKS_MAX = 16
"""The maximum number of webhooks. Each has its own delivery loop on the leader."""
URL_LENGTH_MAX = 2_048
_LIST_HINT = {"hint": "run `swarm alert ls` to list the webhooks"}


def build_webhook(view: StoreView, name: str, url: str, now: Instant, *, is_immediate: bool = False) -> Webhook:
    """Return a new webhook, which is first told of the alerts that are firing. An empty `name` selects a free one."""
    _check_url(url)
    table = view.alerts
    name = name or next(free for number in count(1) if table.get_webhook(free := f"webhook-{number}") is None)
    _check_name(name)
    if duplicate := next((webhook for webhook in table.list_webhooks() if webhook.url == url), None):
        raise SwarmError(ErrorCode.EXISTS, f"webhook {duplicate.name} already has this URL", _LIST_HINT)
    if table.get_webhook(name) is not None:
        hint = f"choose another --name, or run `swarm alert rm {name}` first"
        raise SwarmError(ErrorCode.EXISTS, f"webhook {name} already exists", {"hint": hint})
    if len(table.list_webhooks()) >= WEBHOOKS_MAX:
        text = f"the cluster already has {WEBHOOKS_MAX} webhooks, which is the maximum"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "remove one with `swarm alert rm NAME`"})
    cursor = min((alert.fired_number - 1 for alert in table.list_firing()), default=table.last_number)
    holds_effects = not is_immediate and view.versions.supports(Feature.ALERT_CAUSES)
    return Webhook(name, url, now, created_after=table.last_number, cursor=cursor, holds_effects=holds_effects)


def find_webhooks(view: StoreView, names: Iterable[str]) -> list[Webhook]:
    """Return the webhooks with these names. Raises NOT_FOUND or INVALID."""
    webhooks = []
    for name in dict.fromkeys(names):
        _check_name(name)
        webhook = view.alerts.get_webhook(name)
        if webhook is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"there is no webhook {name}", _LIST_HINT)
        webhooks.append(webhook)
    return webhooks


def restore_webhooks(view: StoreView, hostname: str, *, keeps_webhooks: bool) -> Transaction:
    """Return the changes that make each webhook announce a restore on `hostname`, or that remove all webhooks.

    A receiver may have seen alerts that are newer than the backup, and must learn that they will never be resolved.
    """
    webhooks = view.alerts.list_webhooks()
    if not keeps_webhooks:
        return tuple([Delete(Kind.WEBHOOK, webhook.name) for webhook in webhooks])
    hostname = sanitize_alert_text(hostname, ALERT_NAME_BYTES_MAX)
    # A backoff from the time of the backup must not delay the announcement.
    return tuple([Update(evolve(webhook, restored_on=hostname, attempted_at=NEVER)) for webhook in webhooks])


def _check_name(name: str) -> None:
    if not is_webhook_name(name):
        text = "invalid webhook name: use up to 40 lowercase letters, digits, - and _, starting with a letter or digit"
        raise SwarmError(ErrorCode.INVALID, text)


def _check_url(url: str) -> None:
    if problem := _find_url_problem(url):
        raise SwarmError(ErrorCode.INVALID, f"invalid webhook URL: {problem}")


def _find_url_problem(url: str) -> str:
    if len(url) > URL_LENGTH_MAX:
        return f"it is longer than {URL_LENGTH_MAX} characters"
    if not all("!" <= char <= "~" for char in url):
        return "percent-encode its spaces and non-ASCII characters"
    try:
        parts = urlsplit(url)
        if parts.scheme not in ("https", "http"):
            return "it must start with https:// or http://"
        # Encoding fails for an empty or overlong label, as it would in the resolver.
        if (parts.hostname or "").encode("idna") and parts.port != 0:
            return ""
    except ValueError:
        pass
    return "its host or port is missing or malformed"
