"""Tests `swarm backup-target` and the backup commands of `swarm volume` against a scripted leader."""

from __future__ import annotations

import io
import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from typer.main import get_command

from swarm.cli import app
from swarm.commands.backups.waiting import format_operation_progress
from swarm.commands.common import output, progress
from swarm.commands.common.context import Context, ExitCode
from swarm.commands.local.hide_secrets import find_literal_secrets
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.policy import KEEP_ALL, BackupPolicy, Retention
from swarm.model.backups.repositories import Backup, BackupRepository, OperationFailure
from swarm.model.reports.views import BackupStatus
from swarm.model.volumes.local import Volume
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import backups as api
from swarm.wire.messages.backup_jobs import JobProgress, OperationStatus
from swarm.wire.messages.volumes import VolumeView

URL = "s3:https://s3.example/shop"
ADD = f"backup-target add offsite {URL} --env-file s3.env"
BACKUP = Backup("offsite/volumes/db", "0badcafe", 1.0, 2 << 20, 1024, 0.25)
REPOSITORY = BackupRepository("offsite", "volumes/db", ("db",), check_failure=OperationFailure("pack is damaged", 1, 2))
TARGET = api.BackupTargetView("offsite", url=URL, repositories=(api.RepositoryView(REPOSITORY, 3, BACKUP),))
OPERATION = BackupOperation("op", OperationKind.BACK_UP_VOLUMES, BACKUP.repository)
UPLOADING = OperationStatus(evolve(OPERATION, phase=OperationPhase.RUNNING), "w1", JobProgress("uploading", 256, 1024))
DONE = OperationStatus(evolve(OPERATION, phase=OperationPhase.DONE, snapshot=BACKUP.snapshot))
FAILED = OperationStatus(evolve(OPERATION, phase=OperationPhase.FAILED, error="offsite says: Access Denied"))


class Leader:
    """Runs command lines, and answers their requests from scripts. An exception in a script is raised."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys
        self.replies: list[Any] = []
        self.streams: list[list[Any]] = []
        self.requests: list[Any] = []
        self.out = self.err = ""

    def run(self, line: str, *replies: Any) -> int:
        self.replies, code = list(replies), 0
        try:
            code = _COMMAND.main(shlex.split(line), standalone_mode=False) or 0
        except SystemExit as end:
            code = end.code
        self.out, self.err = self._capsys.readouterr()
        assert "canary" not in self.out + self.err
        return code

    def ask(self, request: Any, timeout_s: float) -> Any:
        self.requests.append(request)
        return _raise_if_error(self.replies.pop(0))

    def stream(self, request: Any, **options: Any) -> Iterator[Any]:
        return map(_raise_if_error, self.streams.pop(0))


def _raise_if_error(item: Any) -> Any:
    if isinstance(item, BaseException):
        raise item
    return item


_COMMAND = get_command(app)


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Leader:
    leader = Leader(capsys)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SWARM_SOCKET", str(tmp_path / "absent.sock"))
    monkeypatch.delenv("SWARM_BACKUP_PASSWORD", raising=False)
    monkeypatch.setattr(Context, "ask_or_raise", leader.ask)
    monkeypatch.setattr(Context, "stream", leader.stream)
    monkeypatch.setattr(progress, "sleep_blocking", lambda seconds: None)
    Path("s3.env").write_text("AWS_ACCESS_KEY_ID=canary-id\nAWS_SECRET_ACCESS_KEY=canary-key\n")
    Path("password").write_text("canary-password\n")
    return leader


@pytest.mark.parametrize("last_reply", [TARGET, SwarmError(ErrorCode.TIMEOUT, "no reply"), KeyboardInterrupt()])
def test_generated_password_is_shown_even_if_the_add_is_interrupted(leader: Leader, last_reply: Any) -> None:
    assert (leader.run(ADD, TARGET, last_reply) == 0) == (last_reply is TARGET)
    dry_run, real = leader.requests
    assert (dry_run.plan_only, dry_run.password, real.plan_only) == (True, "", False)
    assert leader.out == f"{real.password}\n" and len(real.password) == 32 and real.password not in leader.err


def test_no_password_is_generated_for_a_target_that_fails_its_test(leader: Leader) -> None:
    assert leader.run(ADD, SwarmError(ErrorCode.PRECONDITION, "Access Denied")) == ExitCode.FAILED
    assert leader.out == "" and "Access Denied" in leader.err


def test_target_is_not_added_if_nobody_reads_the_password(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "flush_stdout", lambda: False)
    assert leader.run(ADD, TARGET) == ExitCode.FAILED
    assert [request.plan_only for request in leader.requests] == [True]


def test_generated_new_password_is_shown_after_a_dry_run_and_before_the_change(leader: Leader) -> None:
    line = "backup-target update offsite --generate-password"
    assert leader.run(line, SwarmError(ErrorCode.PRECONDITION, "read-only")) == ExitCode.FAILED and leader.out == ""
    assert leader.run(line, TARGET, KeyboardInterrupt()) != 0
    assert [request.plan_only for request in leader.requests] == [True, True, False]
    assert leader.out == f"{leader.requests[-1].new_password}\n" and "Keep the old password" in leader.err


@pytest.mark.parametrize("last", [DONE, FAILED])
def test_password_change_succeeds_only_when_no_repository_is_left(leader: Leader, last: OperationStatus) -> None:
    leader.streams = [[DONE], [last]]
    replies = evolve(TARGET, warnings=("restic is old",)), (OPERATION,), (OPERATION,), (), (TARGET,)
    code = leader.run("backup-target update offsite --new-password @password", *replies)
    assert leader.requests[0].new_password == "canary-password" and "warning: restic is old" in leader.err
    assert (code == 0) == ("the new password now opens" in leader.err) == (last is DONE)
    assert ("the cluster continues the change" in leader.err) == (last is FAILED)


@pytest.mark.parametrize("flag", ["--password @password", "--password -", ""])
def test_given_password_is_sent_and_not_shown(leader: Leader, monkeypatch: pytest.MonkeyPatch, flag: str) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"canary-password\n")))
    monkeypatch.setenv("SWARM_BACKUP_PASSWORD", "is-not-the-one" if flag else "canary-password")
    assert leader.run(f"{ADD} {flag} --cluster-keep all --check-schedule none --format json", TARGET) == 0
    (request,) = leader.requests
    assert (request.password, request.cluster_keep, request.check_schedule) == ("canary-password", KEEP_ALL, "")
    assert json.loads(leader.out) == {"name": "offsite", "url": URL, "password": None}


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (f"{ADD} --password canary-password", "does not accept the password itself"),
        (f"{ADD} --read-only", "needs the password"),
        (f"{ADD} --cacert - --password -", "only one option"),
        (f"backup-target add x {URL} --env-file AWS_SECRET_ACCESS_KEY=canary", "cannot read the file"),
        (f"backup-target add x {URL} --env-file password", "line 1 is not NAME=VALUE"),
        ("backup-target add x s3:https://id:canary@host/b", "may not contain credentials"),
        ("backup-target update x --url sftp:u:canary@host:/b", "may not contain a password"),
        ("backup-target update x --new-password canary-password", "does not accept the password itself"),
        ("backup-target update x --new-password @password --generate-password", "use either"),
        ("backup-target update x", "nothing to change"),
        ("backup-target update x --read-only --force", "--force applies only"),
        ("volume update db --backup ''", "--backup is empty"),
        ("volume update db --backup-schedule ''", "--backup-schedule is empty"),
        ("volume update db --backup-schedule nightly", "--backup-schedule: schedule"),
        ("volume update db --keep 7days", "not a retention rule"),
        ("volume update db --no-backup --keep all", "cannot be used with"),
        ("volume create db --driver disk --backup offsite", "cannot be used with --driver"),
    ],
    ids=range(17),
)
def test_usage_error_sends_no_request(leader: Leader, line: str, error: str) -> None:
    assert leader.run(line) == ExitCode.USAGE
    assert error in leader.err and not leader.requests


def test_rejected_secrets_are_hidden_from_the_process_list() -> None:
    arguments = ["backup-target", "add", "x", "s3:https://id:key@host/b", "--password", "secret"]
    assert find_literal_secrets(arguments) == ["s3:https://id:key@host/b", "secret"]
    assert find_literal_secrets(["recover", "sftp:user@host:/b", "--password", "@file"]) == []


def test_update_sends_only_what_was_given(leader: Leader) -> None:
    assert leader.run("backup-target update offsite --read-write --cluster-schedule @daily", TARGET) == 0
    assert leader.requests == [api.UpdateBackupTarget("offsite", cluster_schedule="@daily", is_read_only=False)]


def test_ls_and_inspect_show_failures(leader: Leader) -> None:
    leader.run("backup-target ls", (TARGET,), ())
    assert URL in leader.out and "pack is damaged" in leader.out
    leader.run("backup-target inspect offsite", (TARGET,))
    assert "volumes/db (db): 3 backups, the latest" in leader.out and "(2 times in a row): pack is" in leader.out
    leader.run("backup-target inspect offsite", (api.BackupTargetView("offsite"),))
    assert leader.out == "Name: offsite\nMode: read-write\n", "a withheld schedule must not read as none"


def test_ls_tells_a_deployer_what_is_backed_up(leader: Leader) -> None:
    status = BackupStatus("offsite", ("db",), latest=BACKUP, problems=("db: the last backup is empty",))
    volumes = VolumeView(Volume("db", backup=BackupPolicy("offsite")), backups=(status,)), VolumeView(Volume("cache"))
    leader.run("backup-target ls --filter volume=db", (api.BackupTargetView("offsite"),), volumes)
    assert re.search(r"offsite +\(admins only\) +read-write +1 +.+ ago +db: the last backup is empty", leader.out)


def test_policy_flags_become_one_request(leader: Leader) -> None:
    view = VolumeView(Volume("db", backup=BackupPolicy("offsite", "", Retention(last=3))), ("w1",), ())
    leader.run("volume create db --backup offsite --backup-schedule none --keep 3", (), view)
    assert leader.out == "db is on w1\ndb is backed up to offsite only on request, keeping 3\n"
    leader.run("volume update db --no-backup", VolumeView(Volume("db"), ("w1",), ()))
    assert leader.requests[1:] == [
        api.SetBackupPolicy("db", "offsite", "", Retention(last=3), may_create=True),
        api.SetBackupPolicy("db", ""),
    ]


def test_backup_waits_across_a_leader_change(leader: Leader) -> None:
    leader.streams = [[UPLOADING, SwarmError(ErrorCode.UNAVAILABLE, "the leader changed")], [DONE]]
    listed = [api.VolumeBackupView(it, "offsite", ("db",)) for it in (BACKUP, evolve(BACKUP, snapshot="older"))]
    view = VolumeView(Volume("db"), backups=(BackupStatus("offsite", problems=("db: the last backup is empty",)),))
    assert leader.run("volume backup db", (OPERATION,), listed, view) == 0
    assert "warning: db: the last backup is empty" in leader.err
    assert "backup of db to offsite: uploading on w1, 256 B of 1 KiB (25%)" in leader.err
    assert leader.out == "backup 0badcafe of db is in offsite: 2 MiB, 1 KiB new; paused for 0.25 s\n"


@pytest.mark.parametrize(
    ("stream", "code", "text"),
    [
        ([FAILED], ExitCode.FAILED, "failed: offsite says: Access Denied"),
        ([UPLOADING], ExitCode.FAILED, "was canceled"),
        ([UPLOADING, KeyboardInterrupt()], ExitCode.NOT_CONVERGED, "continues; run `swarm volume backups db`"),
        ([UPLOADING, TimeoutError()], ExitCode.NOT_CONVERGED, "has not finished after 60 s: uploading"),
    ],
)
def test_unfinished_backup_is_never_a_success(leader: Leader, stream: list[Any], code: ExitCode, text: str) -> None:
    leader.streams = [stream]
    assert leader.run("volume backup db --timeout 1m", (OPERATION,)) == code
    assert text in leader.err and leader.out == ""


def test_failed_check_does_not_end_the_wait_for_the_others(leader: Leader) -> None:
    leader.streams = [[FAILED], [DONE]]
    assert leader.run("backup-target check offsite", (OPERATION, OPERATION)) == ExitCode.FAILED
    assert not leader.streams and "error: the check of offsite/volumes/db failed" in leader.err


def test_progress_without_a_total_shows_no_percentage() -> None:
    assert format_operation_progress(OperationStatus(OPERATION)) == "waiting to start"
    status = OperationStatus(UPLOADING.operation, progress=JobProgress(done_bytes=5))
    assert format_operation_progress(status) == "running on the leader, 5 B"
