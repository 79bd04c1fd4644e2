"""Collects the metrics that only the leader reports. They need the planners, which workers do not load."""

from __future__ import annotations

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.control.conditions import ConditionTracker
from swarm.actors.meters import Meters
from swarm.actors.store.messages import Committed
from swarm.actors.web import backup_families, condition_families, families, ingress_families
from swarm.actors.web.exposition import MetricFamily
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.progress.tally import TaskTally

CONDITIONS_TIMEOUT_S = 3.0
"""Seconds that a request spends on evaluating conditions. The next request continues with the remaining objects."""


class LeaderMetrics:
    """The task counts and the conditions, which follow the store so that a request need not scan all tasks."""

    def __init__(self, view: StoreView, now: Instant) -> None:
        self.tally = TaskTally()
        self._conditions = ConditionTracker(view, now)

    def apply(self, batch: Committed) -> None:
        self.tally.apply(batch.events, batch.index)
        self._conditions.mark_events(batch.events)

    async def collect(self, manager: ManagerContext, meters: Meters) -> list[MetricFamily]:
        """Return the cluster-wide metrics."""
        view, now = manager.view(), manager.clock.now()
        self._conditions.mark_due(view, now)
        with trio.move_on_after(CONDITIONS_TIMEOUT_S):
            for _ in self._conditions.refresh(view, now):
                await trio.lowlevel.checkpoint()
        return [
            *families.collect_cluster_metrics(view, self.tally, meters, len(manager.aside)),
            *condition_families.collect_condition_metrics(self._conditions.unhealthy.values()),
            *condition_families.collect_alert_metrics(view),
            *families.collect_usage_metrics(view, manager.usages),
            *families.collect_volume_metrics(view, now),
            *backup_families.collect_backup_metrics(view, now),
            *ingress_families.collect_certificate_metrics(view),
        ]
