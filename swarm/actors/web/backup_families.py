"""Builds the metric families of backups, which only the leader reports. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from swarm.actors.web.exposition import GAUGE, MetricFamily, format_label, make_labeled_family
from swarm.actors.web.families import BYTES_UNIT, SECONDS_UNIT
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.health import assess_all_backups
from swarm.plan.backups.problems import BackupProblemKind

REPORTED_REPOSITORIES_MAX = 1_000
"""The maximum number of repositories that are reported. `swarm_alerts` counts the problems of all of them."""


def collect_backup_metrics(view: StoreView, now: Instant) -> Iterator[MetricFamily]:
    """Yield the state of the backups of each group of volumes, and of each target's cluster state and images."""
    rows = [
        (f"{format_label('name', health.name)},{format_label('target', health.target)}", health)
        for health in islice(assess_all_backups(view, now), REPORTED_REPOSITORIES_MAX)
    ]
    backups = [(labels, health.latest) for labels, health in rows if health.latest is not None]
    yield make_labeled_family(
        GAUGE,
        "swarm_backup_problem",
        "Whether backups have a problem of this kind.",
        [
            (f"{labels},{format_label('kind', kind.value)}", health.find_problem(kind) is not None)
            for labels, health in rows
            for kind in BackupProblemKind
        ],
    )
    yield make_labeled_family(
        GAUGE,
        "swarm_backup_running",
        "Whether a backup is being made.",
        [(labels, health.is_uploading) for labels, health in rows],
    )
    yield make_labeled_family(
        GAUGE,
        "swarm_backup_last_success_timestamp_seconds",
        "Time at which the data of the newest backup was captured, in seconds since the Unix epoch. Absent without a backup.",
        [(labels, backup.at) for labels, backup in backups],
        SECONDS_UNIT,
    )
    yield make_labeled_family(
        GAUGE,
        "swarm_backup_last_size_bytes",
        "Size of the files in the newest backup.",
        [(labels, backup.size_bytes) for labels, backup in backups],
        BYTES_UNIT,
    )
    yield make_labeled_family(
        GAUGE,
        "swarm_backup_last_check_timestamp_seconds",
        "Time at which a check last read data back, in seconds since the Unix epoch. Absent before the first check.",
        [(labels, health.checked_at) for labels, health in rows if health.checked_at],
        SECONDS_UNIT,
    )
