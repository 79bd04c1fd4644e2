"""Tests how `swarm volume ls` and `swarm volume inspect` show backups."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.backups.settings import format_schedule
from swarm.commands.volumes import local
from swarm.model.backups.policy import BackupPolicy
from swarm.model.backups.repositories import Backup
from swarm.model.ids import Instant
from swarm.model.reports.views import BackupStatus
from swarm.wire.messages.volumes import InspectVolume, ListVolumes
from tests.commands.volumes.test_local import NOW, Capture, make_leader, make_view

PROBLEM = "data, wal: the last backup is 31 hours old; offsite says: Access Denied"
FAILING = BackupStatus(
    "offsite",
    ("data", "wal"),
    (BackupPolicy("offsite"),),
    Backup("r", "1a2b3c4d", Instant(NOW - 31 * 3600), size_bytes=2048),
    Instant(NOW - 3 * 86400),
    problem_kinds=("failed", "overdue"),
    problems=(PROBLEM,),
)
VIEW = evolve(make_view(), backups=(FAILING, BackupStatus("nas", is_running=True)))


def test_list_has_a_backup_column_only_if_a_volume_is_backed_up(capsys: Capture) -> None:
    local.list_volumes(make_leader(), False, NOW)
    assert capsys.readouterr().out.split()[:6] == ["NAME", "ON", "SERVICES", "COPIES", "CREATED", "data"]
    local.list_volumes(make_leader({ListVolumes: [(VIEW, VIEW)]}), False, NOW)
    printed = capsys.readouterr()
    assert printed.out.split()[:6] == ["NAME", "ON", "SERVICES", "COPIES", "CREATED", "BACKUP"]
    assert "offsite, 31 hours old (failed, overdue); nas, no backup yet (running)" in printed.out
    assert printed.err == f"note: {PROBLEM}\n"
    local.list_volumes(make_leader(format="{{.Name}}:{{.Backup}}"), False, NOW)
    assert capsys.readouterr().out == "data:\n"


def test_inspect_shows_the_policy_the_last_backup_and_the_problem(capsys: Capture) -> None:
    local.inspect(make_leader({InspectVolume: [VIEW]}), ["data"], NOW)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    start = lines.index("Backups: to offsite daily between 03:00 and 03:59 UTC, keeping 5,7d,4w,6m")
    assert lines[start + 1 : start + 6] == [
        "Together with: wal",
        "Last backup: 1a2b3c4d, 31 hours old, 2 KiB",
        "Last check: 3 days ago",
        f"Backup problem: {PROBLEM}",
        "Last backup: none; a backup is running",
    ]


@pytest.mark.parametrize(
    ("schedule", "text"),
    [
        ("", "only on request"),
        ("H * * * *", "hourly"),
        ("@daily", "daily at 00:00 UTC"),
        ("5 4 * * 7", "every Sunday at 04:05 UTC"),
        ("H 5 * * H", "weekly between 05:00 and 05:59 UTC"),
        ("0 * * * 1", "on the schedule '0 * * * 1'"),
        ("0 */6 * * *", "on the schedule '0 */6 * * *'"),
    ],
)
def test_common_schedules_are_described_in_words(schedule: str, text: str) -> None:
    assert format_schedule(schedule) == text
