"""Runs every command that can lose data on a terminal, in a script, with `--yes`, and against an older leader."""

from __future__ import annotations

import io
import os
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import typer

from swarm.actors.manager import restore
from swarm.cli import app
from swarm.commands.common.confirmation import is_interactive
from swarm.commands.local import recover, stopping
from swarm.commands.volumes import archives
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import NodeStatus, Service
from swarm.model.reports.losses import DataLoss, LossKind
from swarm.model.reports.views import FileView
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, Mount, NodeDescription, Route, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, NodeState
from swarm.model.store.store import Store
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.local import Volume
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire import client
from swarm.wire.messages import backups, control, losses, node, stacks, volumes, what_if
from tests.released.sample_daemon import SampleDaemon

LOSS = "the data is lost"
LABELS = {STACK_LABEL: "x"}
SAMPLE_VALUES = {
    (DataLoss, "kind"): LossKind.LEFT_BEHIND,
    (DataLoss, "name"): "x",
    (DataLoss, "text"): LOSS,
    (DataLoss, "needs_confirmation"): True,
    (stacks.DeployResult, "problems"): (),
    (stacks.DeployResult, "warnings"): (LOSS,),
    (stacks.DeployResult, "release"): 0,
    (control.ServiceWriteResult, "warnings"): (LOSS,),
    (Service, "spec"): ServiceSpec("x", TaskSpec(ContainerSpec("x", mounts=(Mount("/a", "a"),))), labels=LABELS),
    (FileView, "kind"): FileKind.SECRET,
    (FileView, "labels"): LABELS,
    (FileView, "driver"): "",
    (volumes.VolumeView, "services"): (),
    (CsiVolume, "handle"): "created-by-the-driver",
    (CsiVolumeSpec, "handle"): "",
    (backups.BackupTargetView, "volumes"): (),
    (Volume, "replacements"): (),
    (NodeStatus, "state"): NodeState.DOWN,
}
COMMANDS = [
    # The command line, the request that makes the change, words of the warning, and a script's exit code.
    ("stack deploy x -d --prune --resolve-image never", stacks.DeployStack, LOSS, 0),
    ("stack rollback x -d", stacks.RollbackStack, LOSS, 0),
    ("stack rm x", stacks.RemoveStack, "deletes its secrets", 0),
    ("svc create -d --name x --image x --no-resolve-image", control.CreateService, LOSS, 0),
    ("svc update x -d --mount-rm /a", control.UpdateService, LOSS, 0),
    ("svc rollback x -d", control.RollbackService, LOSS, 0),
    ("svc rm x -d", control.RemoveService, LOSS, 0),
    ("volume update x --keep 1", backups.SetBackupPolicy, LOSS, 0),
    ("volume create x --backup x --keep 1", backups.SetBackupPolicy, LOSS, 0),
    ("volume rm x", volumes.RemoveVolumes, "and all its data", 0),
    ("volume export x -o file", None, "existing file", 0),
    ("backup-target update x --cluster-keep 1", backups.UpdateBackupTarget, LOSS, 0),
    ("backup-target rm x", backups.RemoveBackupTarget, "stored password", 0),
    ("node rm x --force", control.RemoveNode, "abandons the data of volume x", 0),
    ("node rm x -f", control.RemoveNode, LOSS, 0),
    ("leave", node.LeaveCluster, "warning: x", 0),
    ("recover /backups --password @file --state-dir state --advertise 127.0.0.1:1", None, "--rehearse", 0),
    ("recover /backups --password @file --state-dir state --read-only", None, "--rehearse", 0),
    ("backup file", control.TakeBackup, "existing file", 1),
    ("node fence x", control.FenceNode, "volume data on this node", 2),
    ("volume promote x x -d", volumes.PromoteDirectory, "will continue from", 2),
    ("volume prune x -d", volumes.PruneDirectories, "exists nowhere else", 2),
]
STACK_CHANGES = stacks.DeployStack, stacks.RollbackStack
REPLIES_WITH_WARNINGS = *STACK_CHANGES, control.CreateService, control.UpdateService, control.RollbackService


class Stream(io.StringIO):
    def __init__(self, is_terminal, text=""):
        super().__init__(text)
        self.isatty = lambda: is_terminal


class Daemon(SampleDaemon):
    """A daemon that notes the change. It then ends the command, unless the reply may have warnings to print."""

    def __init__(self, change, preview_error=None, values=()):
        super().__init__(0, SAMPLE_VALUES | dict(values))
        self.change, self.preview_error, self.is_changed = change, preview_error, False

    def ask(self, request, **options):
        if self.preview_error and type(request).__module__ in (losses.__name__, what_if.__name__):
            raise SwarmError(self.preview_error, "no preview")
        if type(request) is self.change and not any(getattr(request, it, False) for it in ("plan_only", "is_dry_run")):
            self.is_changed, self.request = True, request
            if not isinstance(request, REPLIES_WITH_WARNINGS):
                self.change_and_exit()
        return super().ask(request)

    def change_and_exit(self, *arguments):
        self.is_changed = True
        raise SystemExit(0)


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs a command, and returns its exit code and stderr. Without an answer, it is a script."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SWARM_SOCKET", str(tmp_path / "socket"))
    (tmp_path / "file").write_text("a long enough password")
    (tmp_path / "compose.yaml").write_text("services: {x: {image: x}}")
    stored = SimpleNamespace(header=SimpleNamespace(created_at=1, index=1), target="x", body=b"")
    monkeypatch.setattr(recover, "_read_backup", lambda *_: stored)
    monkeypatch.setattr(restore, "load_backup_state", AsyncMock(return_value=Store()))
    monkeypatch.setattr(stopping, "_get_daemon_pid", lambda _: 0)

    def run_command(line, daemon, answer):
        stderr = Stream(answer is not None)
        with monkeypatch.context() as patch, pytest.raises(SystemExit) as end:
            patch.setattr(client, "LocalClient", lambda _: daemon)
            patch.setattr(archives, "_open_session", daemon.change_and_exit)
            patch.setattr(restore, "restore_state", daemon.change_and_exit)
            patch.setattr(sys, "stdin", Stream(answer is not None, answer or ""))
            patch.setattr(sys, "stderr", stderr)
            typer.main.get_command(app).main(line.split())
        return end.value.code, stderr.getvalue()

    return run_command


@pytest.mark.parametrize("mode", ["yes", "no", "script", "--yes"])
@pytest.mark.parametrize(("line", "change", "words", "script_code"), COMMANDS, ids=[it[0] for it in COMMANDS])
def test_loss_is_shown_once_and_happens_only_if_allowed(line, change, words, script_code, mode, run):
    daemon, answer = Daemon(change), {"yes": "y\n", "script": None}.get(mode, "n\n")
    code, stderr = run(f"{line} --yes" if mode == "--yes" else line, daemon, answer)
    expected = {"no": 1, "script": script_code}.get(mode, 0)
    assert (code, daemon.is_changed) == (expected, expected == 0), stderr
    preview, prompt, _ = stderr.partition("[y/N]")
    assert bool(prompt) == (mode in ("yes", "no"))
    if prompt or script_code == 0:
        (shown,) = [text for text in preview.splitlines() if words in text]
        assert stderr.count(words) == 1 and (script_code or shown.startswith("warning: "))


WRITES = [it[:2] for it in COMMANDS if it[1] in REPLIES_WITH_WARNINGS]


@pytest.mark.parametrize(("flag", "answer"), [("", None), ("", "y\n"), ("--yes", None)])
@pytest.mark.parametrize(("line", "change"), WRITES)
def test_only_the_flag_gives_up_a_database(line, change, flag, answer, run):
    """A question may be about other data, and does not list what only a node can find out."""
    daemon = Daemon(change)
    run(f"{line} {flag}", daemon, answer)
    assert daemon.request.allows_any_data is bool(flag)


@pytest.mark.parametrize("answer", [None, "y\n"])
@pytest.mark.parametrize(("line", "change"), [*WRITES, ("svc rm x -d", control.RemoveService)])
def test_strict_fails_exactly_where_a_terminal_would_ask(line, change, answer, run):
    has_plan = not line.startswith(("svc rollback", "svc rm"))
    for flags in ("--strict", "--strict --plan") if has_plan else ("--strict",):
        daemon = Daemon(change)
        code, stderr = run(f"{line} {flags}", daemon, answer)
        assert (code, daemon.is_changed, stderr.count(LOSS), "[y/N]" in stderr) == (1, False, 1, False), stderr
    confirmed, harmless = Daemon(change), Daemon(change, values={(DataLoss, "needs_confirmation"): False})
    assert (run(f"{line} --strict --yes", confirmed, answer)[0], confirmed.is_changed) == (0, True)
    assert (run(f"{line} --strict", harmless, answer)[0], harmless.is_changed) == (0, True)


@pytest.mark.parametrize("flags", ["--strict", "--strict --plan"])
def test_strict_fails_on_an_override_file(flags, run, tmp_path):
    (tmp_path / "compose.override.yaml").write_text("services: {x: {command: debug, ports: ['9229:9229']}}")
    daemon = Daemon(stacks.DeployStack, values={(DataLoss, "needs_confirmation"): False})
    code, stderr = run(f"{WRITES[0][0]} {flags}", daemon, None)
    assert (code, daemon.is_changed) == (1, False) and "compose.override.yaml" in stderr


PREVIEWED = [it[:2] for it in COMMANDS if it[2] == LOSS and it[1] is not control.RemoveNode]


@pytest.mark.parametrize(("line", "change"), PREVIEWED)
def test_nothing_to_lose_means_no_prompt(line, change, run):
    daemon = Daemon(change, values={(DataLoss, "needs_confirmation"): False})
    assert (run(line, daemon, "n\n")[0], daemon.is_changed) == (0, True)


@pytest.mark.parametrize(("line", "change"), [it[:2] for it in COMMANDS])
def test_leader_without_previews_still_gets_the_change(line, change, run):
    daemon = Daemon(change, ErrorCode.INVALID)
    assert (run(line, daemon, "y\n")[0], daemon.is_changed) == (0, True)


def test_unanswered_preview_is_not_taken_for_no_loss(run):
    daemon = Daemon(backups.SetBackupPolicy, ErrorCode.TIMEOUT)
    assert (run("volume update x --keep 1", daemon, "y\n")[0], daemon.is_changed) == (4, False)


def test_background_job_is_a_script(monkeypatch):
    for name in ("stdin", "stderr"):
        monkeypatch.setattr(sys, name, SimpleNamespace(isatty=lambda: True, fileno=lambda: 0))
    for offset, expected in ((0, True), (1, False)):
        monkeypatch.setattr(os, "tcgetpgrp", lambda _, offset=offset: os.getpgrp() + offset)
        assert is_interactive() is expected


def make_rollback_daemon(change, leader_version, **rules):
    spec = ServiceSpec("x", TaskSpec(ContainerSpec("x")), labels=LABELS, routes=(Route("shop.test", **rules),))
    values = {
        (Service, "spec"): spec,
        (DataLoss, "needs_confirmation"): False,
        (control.NodeView, "leader"): True,
        (NodeDescription, "version"): leader_version,
    }
    return Daemon(change, values=values)


ROLLBACKS = [it[:2] for it in COMMANDS if "rollback" in it[0]]


@pytest.mark.parametrize("rules", [{"allow": ("192.0.2.0/24",)}, {"auth": "logins"}])
@pytest.mark.parametrize(("flag", "answer", "is_changed"), [("", "n\n", False), ("", None, True), ("-y", "n\n", True)])
@pytest.mark.parametrize(("line", "change"), ROLLBACKS)
def test_rollback_by_an_older_leader_warns_of_revoked_clients(line, change, flag, answer, is_changed, rules, run):
    daemon = make_rollback_daemon(change, 12, **rules)
    _, stderr = run(f"{line} {flag}", daemon, answer)
    assert (stderr.count("revoked clients to shop.test"), daemon.is_changed) == (1, is_changed)


@pytest.mark.parametrize(("leader_version", "rules"), [(12, {}), (13, {"auth": "logins"})])
@pytest.mark.parametrize(("line", "change"), ROLLBACKS)
def test_public_host_or_upgraded_leader_needs_no_warning(line, change, leader_version, rules, run):
    daemon = make_rollback_daemon(change, leader_version, **rules)
    assert "revoked" not in run(line, daemon, "n\n")[1]
    assert daemon.is_changed


def test_fence_restores_nothing_through_a_leader_that_cannot_list_the_backups(run):
    daemon = Daemon(None, ErrorCode.INVALID)
    code, text = run("node fence x --restore --yes", daemon, None)
    assert code == 1 and "swarm volume restore NAME" in text
