"""Validates the requests that add and remove webhooks. Pure.

No error may repeat any part of a URL. That includes an invalid name, which may be a URL in the wrong place.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count
from urllib.parse import urlsplit

from swarm.model.alerts import Webhook, is_webhook_name
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView

WEBHOOKS_MAX = 16
"""The maximum number of webhooks. Each has its own delivery loop on the leader."""
URL_LENGTH_MAX = 2_048
_LIST_HINT = {"hint": "run `swarm alert ls` to list the webhooks"}


def build_webhook(view: StoreView, name: str, url: str, now: Instant) -> Webhook:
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
    return Webhook(name, url, now, created_after=table.last_number, cursor=cursor)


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
