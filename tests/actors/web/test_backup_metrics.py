"""Tests the metrics of backups."""

from __future__ import annotations

from swarm.actors.web.backup_families import collect_backup_metrics
from swarm.actors.web.exposition import render_metrics
from swarm.model.backups.policy import BackupPolicy
from swarm.model.backups.repositories import Backup, BackupRepository, OperationFailure
from swarm.model.backups.targets import BackupTarget, TargetConnection, build_volume_repository_path
from swarm.model.cluster import Cluster, ClusterSettings
from swarm.model.ids import Instant
from swarm.model.objects import Volume
from swarm.model.store.store import Store


def test_metrics_report_problems_and_the_last_backup_but_no_credential() -> None:
    store, now = Store(), Instant(90_000.0)
    assert render_metrics(collect_backup_metrics(store, now), openmetrics=False).strip() == ""
    failure, path = OperationFailure("denied", now), build_volume_repository_path(["db"])
    repository = BackupRepository("off", path, ("db",), backup_failure=failure, checked_at=Instant(70.0))
    target = BackupTarget("off", TargetConnection("s3:https://canary.test", {"KEY": "canary"}), "canary")
    backup = Backup(repository.id, "1a2b3c4d", Instant(50.0), size_bytes=1024)
    store.load([Cluster("c", ClusterSettings()), target, repository, backup, Volume("db", backup=BackupPolicy("off"))])
    text = render_metrics(collect_backup_metrics(store, now), openmetrics=False)
    assert [line for line in text.splitlines() if not line.startswith("#") and not line.endswith(" 0")] == [
        'swarm_backup_problem{name="off/cluster",target="off",kind="overdue"} 1',
        'swarm_backup_problem{name="db",target="off",kind="failed"} 1',
        'swarm_backup_last_success_timestamp_seconds{name="db",target="off"} 50',
        'swarm_backup_last_size_bytes{name="db",target="off"} 1024',
        'swarm_backup_last_check_timestamp_seconds{name="db",target="off"} 70',
    ]
    assert "canary" not in text
