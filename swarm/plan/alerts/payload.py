"""Builds the HTTP request that notifies a webhook. Pure.

One request fits all receivers, so nobody has to choose a format. Slack, Mattermost and Discord's `/slack` endpoint show
the field `text`. ntfy would show the raw JSON, so template headers tell it to show the fields `title` and `message`
instead. Programs read `alerts`. Each receiver ignores the fields and headers that are meant for the others.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import SHORT_ID_LENGTH
from swarm.model.reports.conditions import Condition, Effect, Level
from swarm.model.reports.incidents import format_details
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


def build_alert_request(cluster_id: str, batch: AlertBatch, conditions: Mapping[str, Condition] = {}) -> WebhookRequest:
    """Return the request that delivers a batch of transitions, or that announces a restore.

    `conditions` has the current conditions of the firing alerts and of their causes, by key. Their texts must already
    be redacted, because they are sent outside the cluster.
    """
    if batch.restored_on:
        line = (
            f"The cluster was restored from a backup on {batch.restored_on}. Alerts that fired after the backup will not "
            "be resolved; they fire again if the problem persists. Run: swarm alert status"
        )
        return _build_request(cluster_id, "restored", "restored from a backup", [line], [], batch.dropped)
    firing = sum(transition.is_firing for transition in batch.transitions)
    counts = {"firing": firing, "resolved": len(batch.transitions) - firing}
    summary = ", ".join(f"{count} {status}" for status, count in counts.items() if count)
    lines = _format_lines(batch.transitions, conditions)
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


def _format_lines(transitions: Sequence[AlertTransition], conditions: Mapping[str, Condition]) -> list[str]:
    """Return an entry for each incident or resolution that fits in the message, and a line that counts the omitted alerts."""
    groups: dict[object, list[AlertTransition]] = {}
    for each in transitions:
        is_grouped = each.is_firing and each.alert.is_firing and each.alert.incident in conditions
        groups.setdefault(each.alert.incident if is_grouped else each.number, []).append(each)
    entries: dict[object, str] = {}
    size_bytes, omitted = 0, len(transitions)
    has_one_incident = sum(group[0].is_firing for group in groups.values()) == 1
    # Alerts that still fire get the space first, but the message keeps the order of the transitions.
    for key, group in sorted(groups.items(), key=lambda it: not it[1][0].alert.is_firing)[:MESSAGE_LINES_MAX]:
        forms = [f"{'FIRING' if group[0].is_firing else 'RESOLVED'} {group[0].text}"]
        if isinstance(key, str):
            forms = [
                _format_incident(conditions[key], group, conditions, has_steps=it) for it in (has_one_incident, False)
            ]
        sizes = {form: len(escape_chat_text(form).encode()) + 1 for form in forms}
        entry = next((form for form in forms if size_bytes + sizes[form] <= MESSAGE_BYTES_MAX), None)
        if entry is None:
            break
        entries[key] = entry
        size_bytes, omitted = size_bytes + sizes[entry], omitted - len(group)
    lines = [entries[key] for key in groups if key in entries]
    if omitted:
        lines.append(f"... and {omitted} more. Run: swarm alert status --all")
    return lines


def _format_incident(
    cause: Condition, group: Sequence[AlertTransition], conditions: Mapping[str, Condition], *, has_steps: bool
) -> str:
    """Return the cause, with the other alerts of the group beneath it."""
    text = next((it.text for it in group if it.alert.key == cause.key), cause.text)
    effects = []
    for alert in (it.alert for it in group if it.alert.key != cause.key):
        current = conditions.get(alert.key)
        state = current.effect.state if current is not None and current.effect is not None else alert.kind
        effects.append(Condition(alert.kind, Level.ERROR, state, effect=Effect(alert.subject, alert.name, state)))
    steps = cause.steps if has_steps and any(step.text for step in cause.steps) else ()
    lines = [f"FIRING {text}", *format_details(effects, steps)]
    return "\n".join("".join(char if char.isprintable() else " " for char in line) for line in lines)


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
