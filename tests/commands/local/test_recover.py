"""Tests the errors of `swarm recover`, and how it follows and reports the recovery. No daemon runs."""

from __future__ import annotations

import itertools
import socket
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock
from typer.testing import CliRunner

from swarm.actors.backups.cluster_backup import CLUSTER_FILE_NAME, StoredClusterBackup, read_cluster_backup
from swarm.actors.manager import restore
from swarm.ca import backup
from swarm.cli import app
from swarm.commands.common import progress
from swarm.commands.common.context import Context
from swarm.commands.local import recover, recovery_site
from swarm.model.backups.recovery import RecoveryItem, RecoveryState, RecoveryStatus
from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess, TargetConnection
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant
from swarm.ports.backups import system_restic
from swarm.ports.storage.paths import NODE_FILE, RECOVERY_FILE
from swarm.testing.doubles.restic import MemoryRestic, ResticHost

URL, PASSWORD = "/backups", "correct horse battery"
ACCESS = RepositoryAccess(TargetConnection(URL), CLUSTER_REPOSITORY, PASSWORD)
RESTORED = RecoveryItem("volume", "pgdata", RecoveryState.RESTORED, Instant(1_700_000_000), "new1")


def run_recover(state: Path, *arguments: str, password: str = PASSWORD):
    words = ["recover", *arguments, "--state-dir", str(state)]
    return CliRunner().invoke(app, words, env={"SWARM_BACKUP_PASSWORD": password})


async def save_backups(restic: MemoryRestic) -> None:
    """Save backups with the times 100 and 200, and a newer one that is truncated."""
    await restic.ensure_repository(ACCESS)
    for at, end in ((100, None), (200, None), (300, -1)):
        data = backup.encode("c", at, at, b"state", "", bytes(backup.SALT_BYTES + backup.NONCE_BYTES))
        await restic.back_up_bytes(ACCESS, CLUSTER_FILE_NAME, data[:end], Instant(at + 0.7), {})


async def test_newest_intact_backup_before_the_time_is_read(autojump_clock: MockClock) -> None:
    restic = MemoryRestic("host", ResticHost())
    await save_backups(restic)
    assert (await read_cluster_backup(restic, ACCESS)).header.index == 200
    assert (await read_cluster_backup(restic, ACCESS, Instant(200))).header.index == 200
    assert (await read_cluster_backup(restic, ACCESS, Instant(199))).header.index == 100
    assert await read_cluster_backup(restic, ACCESS, Instant(99)) is None


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        ("password", "the password does not open the backups in /backups"),
        ("restic", "apt-get install restic"),
        ("down", "cannot read /backups: "),
        ("url", "/other has no backup of a cluster"),
        ("time", "no complete backup of a cluster from before 1970-01-01 00:00:50 UTC"),
    ],
)
def test_unreadable_target_leaves_nothing_behind(fault: str, words: str, tmp_path: Path, monkeypatch) -> None:
    host, run = ResticHost(), trio.run
    monkeypatch.setattr(trio, "run", lambda *call: run(*call, clock=MockClock(autojump_threshold=0)))
    monkeypatch.setattr(system_restic, "SystemRestic", lambda _: MemoryRestic("host", host))
    trio.run(partial(save_backups, MemoryRestic("host", host)))
    host.is_installed, host.storage.get_target(URL).is_down = fault != "restic", fault == "down"
    arguments = {"url": ["/other"], "time": [URL, "--at", "1970-01-01T00:00:50+00:00"]}.get(fault, [URL])
    result = run_recover(tmp_path / "state", *arguments, password=PASSWORD + "x" * (fault == "password"))
    assert (result.exit_code, words in result.output) == (1, True), result.output
    assert PASSWORD not in result.output and not (tmp_path / "state").exists()


def begin_recovery(state: Path) -> None:
    (state / RECOVERY_FILE).parent.mkdir()
    (state / RECOVERY_FILE).write_text(URL)
    (state / NODE_FILE).touch()


def test_state_directory_with_anything_else_is_refused(tmp_path: Path) -> None:
    (tmp_path / "photos").touch()
    assert "is not empty" in run_recover(tmp_path, URL).output
    begin_recovery(tmp_path)
    assert "holds another recovery: /backups" in run_recover(tmp_path, URL, "--read-only").output
    (tmp_path / RECOVERY_FILE).unlink()
    assert "already belongs to a node" in run_recover(tmp_path, URL).output


def resume_with(state: Path, monkeypatch, *statuses: RecoveryStatus):
    """Resume a recovery whose daemon reports these statuses, and then repeats the last one. Each poll takes 10 s."""
    begin_recovery(state)
    replies, times = itertools.chain(statuses, itertools.repeat(statuses[-1])), [0.0]
    monkeypatch.setattr(recover, "_is_daemon_running", lambda _: True)
    monkeypatch.setattr(Context, "ask_or_raise", lambda *_: next(replies))
    monkeypatch.setattr(recover, "monotonic_seconds", lambda: times[-1])
    monkeypatch.setattr(progress, "sleep_blocking", lambda _: times.append(times[-1] + 10))
    return run_recover(state, URL)


def test_report_lists_backup_times_and_what_has_no_backup(tmp_path: Path, monkeypatch) -> None:
    restoring = RecoveryStatus((RecoveryItem("volume", "pgdata", RecoveryState.RESTORING),))
    done = RecoveryStatus((RESTORED, RecoveryItem("volume", "scratch", RecoveryState.NO_BACKUP)))
    result = resume_with(tmp_path, monkeypatch, *[restoring] * 10, done)
    assert result.exit_code == 0 and not (tmp_path / RECOVERY_FILE).exists()
    assert "2023-11-14 22:13:20 UTC" in result.stdout and "no backup" in result.stdout
    assert "swarm volume promote NAME NODE --empty" in result.stderr


def test_warnings_of_restored_volumes_are_printed(tmp_path: Path, monkeypatch) -> None:
    item = RecoveryItem("volume", "wal", RecoveryState.RESTORED, warning="it is older than pgdata")
    assert "warning: it is older than pgdata" in resume_with(tmp_path, monkeypatch, RecoveryStatus((item,))).stderr


def test_command_stops_waiting_for_a_node_and_stays_resumable(tmp_path: Path, monkeypatch) -> None:
    waiting = RecoveryItem("volume", "gpu", RecoveryState.WAITING_FOR_NODE, reason="no node can take volume gpu")
    result = resume_with(tmp_path, monkeypatch, RecoveryStatus((RESTORED, waiting)))
    assert result.exit_code == 3 and (tmp_path / RECOVERY_FILE).exists()
    assert "volume gpu: waiting for a node: no node can take volume gpu" in result.stderr


def test_state_from_the_future_needs_an_explicit_time(tmp_path: Path, monkeypatch) -> None:
    header = SimpleNamespace(created_at=4e9)
    monkeypatch.setattr(recover, "_read_backup", lambda *_: StoredClusterBackup(header, b"", "offsite"))
    result = run_recover(tmp_path / "state", URL)
    assert result.exit_code == 1 and "in the future" in result.output and "--at" in result.output
    assert not (tmp_path / "state").exists()


def recover_until_the_restore(state: Path, monkeypatch, *flags: str, age_s: float = 0, manager: str = ""):
    """Run the command on a backup of this age, whose cluster has a manager at this address, and create nothing."""
    header = SimpleNamespace(created_at=time.time() - age_s, index=1)
    view = SimpleNamespace(nodes=lambda: [SimpleNamespace(manager=SimpleNamespace(address=manager))])
    monkeypatch.setattr(recover, "_read_backup", lambda *_: StoredClusterBackup(header, b"", "offsite"))
    monkeypatch.setattr(restore, "load_backup_state", AsyncMock(return_value=view))
    monkeypatch.setattr(restore, "restore_state", AsyncMock(side_effect=SwarmError(ErrorCode.INVALID, "restoring")))
    return run_recover(state, URL, *flags)


@pytest.mark.parametrize("flags", [(), ("--read-only",), ("--cluster-only",)])
def test_signs_of_a_running_original_are_shown_first(flags: tuple[str, ...], tmp_path: Path, monkeypatch) -> None:
    run = partial(recover_until_the_restore, tmp_path / "state", monkeypatch, *flags)
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        assert f"port is open at {address}" in run(age_s=1e6, manager=address).stderr.partition("restoring")[0]
    assert "may still be running" in run(age_s=60, manager=address).stderr
    assert "be running" not in run(age_s=1e6, manager=address).stderr


def test_rehearsal_is_refused_on_a_node_of_a_cluster(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(recovery_site, "default_state_dir", lambda: tmp_path)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/no-engine")
    run = partial(recover_until_the_restore, tmp_path / "state", monkeypatch, "--rehearse")
    assert "error: restoring" in run().stderr
    assert run("--cluster-only").exit_code == 2
    (tmp_path / NODE_FILE).touch()
    assert "this machine is a node of a cluster" in run().stderr


@pytest.mark.parametrize(
    ("flags", "warns"), [("--at 1h", True), ("--at 1h --read-only", False), ("--at 0s", False), ("", False)]
)
def test_earlier_time_warns_that_old_data_becomes_the_newest(
    flags: str, warns: bool, tmp_path: Path, monkeypatch
) -> None:
    result = recover_until_the_restore(tmp_path / "state", monkeypatch, *flags.split(), age_s=7200)
    assert "restoring" in result.stderr and ("becomes the newest backup" in result.stderr) == warns
