"""Builds the metric families of conditions and alerts, which only the leader reports. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice

from swarm.actors.web.exposition import GAUGE, MetricFamily, format_label, make_family_by_label, make_labeled_family
from swarm.model.reports.conditions import ObjectHealth
from swarm.model.store.view import StoreView
from swarm.plan.conditions.catalog import list_alert_kinds

REPORTED_ALERTS_MAX = 1_000
"""The maximum number of firing alerts that are reported individually in the metrics."""
REPORTED_CONDITIONS_MAX = 1_000
"""The maximum number of objects that are reported for each kind of condition."""
_FAMILIES_BY_KIND = {
    "update-paused": (
        "swarm_service_update_paused",
        "1 for each service whose update or rollback is paused.",
        "service",
    ),
    "volume-blocked": (
        "swarm_volume_blocked",
        "Set to 1 for each volume that blocks new tasks because its data is missing, stale or unconfirmed.",
        "volume",
    ),
}
"""The name, description and label of the families that report a single kind of condition."""


def collect_condition_metrics(objects: Iterable[ObjectHealth]) -> Iterator[MetricFamily]:
    """Yield the conditions of the objects. If an object has several of one kind, the most severe one is reported."""
    levels: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for health in objects:
        for it in health.conditions:
            if len(levels[it.kind]) < REPORTED_CONDITIONS_MAX:
                levels[it.kind].setdefault(health.name, it.level)
    samples = [
        (f"{format_label('kind', kind)},{format_label('name', name)},{format_label('level', level)}", 1)
        for kind, by_name in levels.items()
        for name, level in by_name.items()
    ]
    yield make_labeled_family(GAUGE, "swarm_condition", "1 for each condition that an object has.", samples)
    for kind, family in _FAMILIES_BY_KIND.items():
        yield make_family_by_label(GAUGE, *family, ((name, 1) for name in levels[kind]))


def collect_alert_metrics(view: StoreView) -> Iterator[MetricFamily]:
    """Yield the firing alerts and the state of each webhook's deliveries."""
    firing = view.alerts.list_firing()
    counts = Counter(alert.kind for alert in firing)
    yield make_family_by_label(
        GAUGE, "swarm_alerts", "Firing alerts, by kind.", "kind", ((kind, counts[kind]) for kind in list_alert_kinds())
    )
    # Two alerts have the same labels if their objects had the same name, and a series must not be repeated.
    labels = {
        f"{format_label('kind', alert.kind)},{format_label('name', alert.name)}": 1
        for alert in islice(firing, REPORTED_ALERTS_MAX)
    }
    yield make_labeled_family(GAUGE, "swarm_alert_firing", "1 for each firing alert.", list(labels.items()))
    yield make_family_by_label(
        GAUGE,
        "swarm_webhook_consecutive_failures",
        "Number of failed attempts to deliver alerts to a webhook since its last delivery.",
        "webhook",
        ((webhook.name, webhook.failures) for webhook in view.alerts.list_webhooks()),
    )
