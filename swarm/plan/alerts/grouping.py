"""Decides how long a webhook's alerts may wait for each other, so that one incident is one message. Pure.

Every transition is still delivered, in order. A transition that may wait is sent with the next one that may not.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.alerts import Alert, AlertKind, Webhook
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.plan.alerts.delivery import list_undelivered
from swarm.plan.alerts.transitions import AlertTransition
from swarm.plan.conditions.members import MAJORITY_LOST

OUTAGE_KINDS = frozenset({AlertKind.SERVICE_DOWN.value, MAJORITY_LOST})
"""The alerts that mean that a service does not work at all."""
EFFECT_HOLD_S = 3600.0
"""Seconds for which a further alert of a known incident waits for the next message."""
OUTAGE_SPREAD_S = 300.0
"""Seconds after a reported outage in which those of its dependents are no news. Any other outage is sent at once."""
RESOLUTION_HOLD_S = 120.0
"""Seconds for which a resolution waits for the other alerts of its incident. A node is ready before its services are."""


def find_delivery_time(view: StoreView, webhook: Webhook) -> Instant:
    """Return the time at which the webhook's pending transitions must be sent. It is NEVER if none may wait."""
    if not webhook.holds_effects or webhook.restored_on:
        return NEVER
    firing: dict[str, list[Alert]] = {}
    for alert in view.alerts.list_firing():
        firing.setdefault(alert.incident, []).append(alert)
    pending = list_undelivered(view, webhook)
    times = (_find_due_time(it, firing.get(it.alert.incident, ()), webhook) for it in pending)
    return min(times, default=NEVER)


def _find_due_time(transition: AlertTransition, firing: Iterable[Alert], webhook: Webhook) -> Instant:
    """Return the time until which a transition may wait. `firing` holds the firing alerts of its incident."""
    alert, known = transition.alert, [it for it in firing if it.fired_number <= webhook.cursor]
    # What did not fit into the last request follows at once.
    if not known or transition.at < webhook.delivered_at:
        return NEVER
    if alert.fired_number <= webhook.cursor:
        return Instant(transition.at + RESOLUTION_HOLD_S)
    follows_outage = any(it.kind in OUTAGE_KINDS and alert.fired_at - it.fired_at <= OUTAGE_SPREAD_S for it in known)
    return NEVER if alert.kind in OUTAGE_KINDS and not follows_outage else Instant(transition.at + EFFECT_HOLD_S)
