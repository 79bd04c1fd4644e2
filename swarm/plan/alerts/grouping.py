"""Decides how long to delay a webhook's alerts, so that one incident is reported in one message. Pure.

Every transition is still delivered, in order. As soon as one is due, the delayed ones are sent with it.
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
"""The longest delay in seconds for a further alert of an incident that was already reported."""
OUTAGE_SPREAD_S = 300.0
"""Seconds after a reported outage during which further outages of the same incident may be delayed. Any other outage is
sent at once.
"""
RESOLUTION_HOLD_S = 120.0
"""Seconds for which a resolution is delayed so that the incident's other alerts can resolve too. A node becomes ready
before its services do.
"""


def find_delivery_time(view: StoreView, webhook: Webhook) -> Instant:
    """Return the time at which the webhook's pending transitions are due. `NEVER`, which is in the past, means at once."""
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
    # Do not delay a new incident, or a transition that did not fit into the last request.
    if not known or transition.at < webhook.delivered_at:
        return NEVER
    if alert.fired_number <= webhook.cursor:
        return Instant(transition.at + RESOLUTION_HOLD_S)
    follows_outage = any(it.kind in OUTAGE_KINDS and alert.fired_at - it.fired_at <= OUTAGE_SPREAD_S for it in known)
    return NEVER if alert.kind in OUTAGE_KINDS and not follows_outage else Instant(transition.at + EFFECT_HOLD_S)
