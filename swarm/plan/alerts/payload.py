"""Builds the HTTP request that notifies a webhook. Pure.

One request fits all receivers, so nobody has to choose a format. Slack, Mattermost and Discord's `/slack` endpoint show
the field `text`. ntfy would show the raw JSON, so template headers tell it to show the fields `title` and `message`
instead. Programs read `alerts`. Each receiver ignores the fields and headers that are meant for the others.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import SHORT_ID_LENGTH
from swarm.plan.alerts.delivery import AlertBatch
from swarm.plan.alerts.transitions import AlertTransition

MESSAGE_BYTES_MAX = 1_700
"""The maximum size of the escaped lines that describe transitions. Discord accepts messages of 2,000 characters."""
MESSAGE_LINES_MAX = 10
_ZERO_WIDTH_SPACE = "\u200b"
_CHAT_ESCAPES = str.maketrans(
    {
        # Slack's control characters, as in `<!channel>` and `<https://example.com|a disguised link>`.
        "&": "&amp;",
        "<": "&lt;",
        ">": "&gt;",
        # Mattermost and Discord have no escape for `@channel` or `@everyone`, and they render `[text](url)`.
        "@": f"@{_ZERO_WIDTH_SPACE}",
        "]": f"]{_ZERO_WIDTH_SPACE}",
    }
)
_NTFY_HEADERS = (("X-Template", "yes"), ("X-Title", "{{.title}}"), ("X-Message", "{{.message}}"))


@frozen
class WebhookRequest:
    """The headers and the JSON body of a POST request."""

    headers: tuple[tuple[str, str], ...]
    body: bytes = field(repr=False)


def build_alert_request(cluster_id: str, batch: AlertBatch) -> WebhookRequest:
    """Return the request that delivers a batch of transitions, or that announces a restore."""
    if batch.restored_on:
        line = (
            f"The cluster was restored from a backup on {batch.restored_on}. Alerts that fired after the backup will not "
            "be resolved; they fire again if the problem persists. Run: swarm alert status"
        )
        return _build_request(cluster_id, "restored", "restored from a backup", [line], [], batch.dropped)
    firing = sum(transition.is_firing for transition in batch.transitions)
    counts = {"firing": firing, "resolved": len(batch.transitions) - firing}
    summary = ", ".join(f"{count} {status}" for status, count in counts.items() if count)
    lines = _format_lines(batch.transitions)
    if batch.dropped:
        lines.append(f"Earlier notifications that were dropped: {batch.dropped}. Run: swarm alert status --all")
    alerts = [_convert_transition(transition) for transition in batch.transitions]
    return _build_request(cluster_id, "firing" if firing else "resolved", summary, lines, alerts, batch.dropped)


def build_test_request(cluster_id: str, webhook_name: str) -> WebhookRequest:
    """Return the request that `swarm alert test` sends."""
    return _build_request(
        cluster_id, "test", "test", [f"Alerts reach webhook {webhook_name}. Nothing is wrong."], [], 0
    )


def escape_chat_text(text: str) -> str:
    """Escape text so that Slack, Mattermost and Discord show it without notifying anyone or hiding a link's target."""
    return text.translate(_CHAT_ESCAPES)


def _format_lines(transitions: Sequence[AlertTransition]) -> list[str]:
    """Return one line per transition while the message is short enough, and then one line that counts the rest."""
    lines: list[str] = []
    size_bytes = 0
    for transition in transitions[:MESSAGE_LINES_MAX]:
        line = f"{'FIRING' if transition.is_firing else 'RESOLVED'} {transition.text}"
        size_bytes += len(escape_chat_text(line).encode()) + 1
        if size_bytes > MESSAGE_BYTES_MAX:
            break
        lines.append(line)
    if omitted := len(transitions) - len(lines):
        lines.append(f"... and {omitted} more. Run: swarm alert status --all")
    return lines


def _convert_transition(transition: AlertTransition) -> dict[str, object]:
    alert = transition.alert
    return {
        "id": alert.id,
        "status": "firing" if transition.is_firing else "resolved",
        "kind": alert.kind,
        "name": alert.name,
        "description": transition.text,
        "fired_at": alert.fired_at,
        "resolved_at": None if transition.is_firing else alert.resolved_at,
    }


def _build_request(
    cluster_id: str, status: str, summary: str, lines: Sequence[str], alerts: Sequence[object], dropped: int
) -> WebhookRequest:
    title, message = f"swarm {cluster_id[:SHORT_ID_LENGTH]}: {summary}", "\n".join(lines)
    document = {
        "text": escape_chat_text(f"{title}\n{message}"),
        "title": title,
        "message": message,
        "status": status,
        "cluster": cluster_id,
        "alerts": alerts,
        "dropped": dropped,
    }
    priority = ("X-Priority", "high" if status == "firing" else "default")
    headers = (("Content-Type", "application/json"), *_NTFY_HEADERS, priority)
    return WebhookRequest(headers, json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode())
