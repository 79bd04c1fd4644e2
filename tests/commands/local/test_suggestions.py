"""Tests that the commands which a command for the local node suggests go to that node, and not to a login's cluster."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands.common import context, output
from swarm.commands.diagnostics.doctor import _format_findings
from swarm.commands.local import daemon, recover
from swarm.model.backups.recovery import RecoveryItem, RecoveryState, RecoveryStatus
from swarm.plan.doctor.facts import Finding
from swarm.ports.storage.paths import SOCKET_NAME

LOCAL = "SWARM_CONTEXT=local"


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Select a login to production, and return the default state directory."""
    for name in ("SWARM_SOCKET", "SWARM_CONTEXT", "SWARM_ADDRESS", "SWARM_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "swarm/clusters").mkdir(parents=True)
    (tmp_path / "swarm/clusters/current").write_text("production")
    monkeypatch.setattr("swarm.ports.storage.paths.default_state_path", lambda: str(tmp_path / "state"))
    return tmp_path / "state"


def find_target(command: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the socket to which a command line would connect."""
    words = shlex.split(command)
    if "--state-dir" in words:
        return f"{words[words.index('--state-dir') + 1]}/{SOCKET_NAME}"
    with monkeypatch.context() as patch:
        if words[0] != "swarm":
            patch.setenv(*words[0].split("=", 1))
        return context.resolve_socket_path(None, may_renew=False)


@pytest.mark.parametrize("has_login", [True, False])
@pytest.mark.parametrize("name", ["state", "a rehearsal"])
@pytest.mark.parametrize("flag", ["--rehearse", "--read-only"])
def test_commands_that_a_recovery_suggests_go_to_the_recovered_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_login: bool, name: str, flag: str
) -> None:
    if not has_login:
        (tmp_path / "swarm/clusters/current").unlink()
    status = RecoveryStatus((RecoveryItem("volume", "scratch", RecoveryState.NO_BACKUP),))
    for function, result in {"_is_resumable": True, "_is_daemon_running": True, "_wait_for_recovery": status}.items():
        monkeypatch.setattr(recover, function, lambda *_, result=result: result)
    printed = CliRunner().invoke(app, ["recover", "/backups", flag, "--state-dir", str(tmp_path / name)]).stderr
    commands = re.findall(r"`([^`]*)`", printed)
    assert len(commands) >= 5, printed
    assert {find_target(command, monkeypatch) for command in commands} == {str(tmp_path / name / SOCKET_NAME)}
    assert ("SWARM_" in printed) == (has_login or name != "state")


def test_a_new_cluster_does_not_suggest_the_token_of_production(monkeypatch: pytest.MonkeyPatch) -> None:
    report = {"hostname": "m", "ready": "id", "role": "manager", "new_cluster": "yes", "socket_hint": ""}
    monkeypatch.setattr(daemon, "_start_detached", lambda *_, **__: daemon._announce_ready(report))
    assert f"`{LOCAL} swarm token worker`" in CliRunner().invoke(app, ["up", "--detach"]).stderr


def test_remedies_of_a_command_with_the_prefix_keep_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SWARM_CONTEXT", "local")
    context.resolve_socket_path(None)
    findings = [
        Finding("volume", "see `swarm volume ls`", "swarm svc ls; swarm volume promote data m --empty"),
        Finding("state", "it is down", "uptime; swarm status", "w1", "w1"),
    ]
    assert [line.strip() for line in _format_findings(findings) if "swarm" in line] == [
        f"the cluster: see `{LOCAL} swarm volume ls`",
        f"{LOCAL} swarm svc ls; {LOCAL} swarm volume promote data m --empty",
        "ssh -t -l root w1 'uptime; swarm status'",
    ]


@pytest.mark.parametrize(
    "text",
    ["`swarm up --detach`", "`swarm unlock --socket /a`", "`docker swarm leave`", "this swarm is old; swarm 2 is new"],
)
def test_other_text_stays_as_it_is(text: str) -> None:
    output.set_command_prefix(LOCAL)
    assert output.direct_commands(text) == text
