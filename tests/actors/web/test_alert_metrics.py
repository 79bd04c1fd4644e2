"""Tests the metrics of alerts and webhooks."""

from __future__ import annotations

from swarm.actors.web.condition_families import collect_alert_metrics
from swarm.actors.web.exposition import render_metrics
from swarm.model.alerts import Alert, Webhook
from swarm.model.ids import Instant
from swarm.model.store.store import Store


def test_metrics_list_each_firing_series_once_and_no_url() -> None:
    store, now = Store(), Instant(1.0)
    store.load(
        [
            Alert("a", "run-failed", "s1", "dump", "", now, 1, now, 2),
            Alert("b", "node-down", "n1", "ubuntu", "", now, 3),
            Alert("c", "node-down", "n2", "ubuntu", "", now, 4),
            Webhook("ops", "https://canary.test", failures=3),
        ]
    )
    text = render_metrics(list(collect_alert_metrics(store)), openmetrics=False)
    assert [line for line in text.splitlines() if not line.startswith("#") and not line.endswith(" 0")] == [
        'swarm_alerts{kind="node-down"} 2',
        'swarm_alert_firing{kind="node-down",name="ubuntu"} 1',
        'swarm_webhook_consecutive_failures{webhook="ops"} 3',
    ]
    assert 'swarm_alerts{kind="run-failed"} 0' in text and "canary" not in text
