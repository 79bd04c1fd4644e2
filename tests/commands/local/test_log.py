"""Tests which node's log `swarm log` and `swarm replay` read."""

from __future__ import annotations

from pathlib import Path

import pytest
from typer.testing import CliRunner

from swarm.cli import app


@pytest.mark.parametrize("command", ["log", "replay"])
def test_log_is_read_from_the_node_that_other_commands_use(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.commands.common.context.default_state_dir", lambda: tmp_path / "usual")
    monkeypatch.setenv("SWARM_SOCKET", str(tmp_path / "m2" / "swarm.sock"))
    assert f"{tmp_path / 'm2'} does not contain a Raft log" in CliRunner().invoke(app, [command]).output
    named = CliRunner().invoke(app, [command, "--state-dir", str(tmp_path / "m3")])
    assert f"{tmp_path / 'm3'} does not contain a Raft log" in named.output
    monkeypatch.delenv("SWARM_SOCKET")
    assert f"{tmp_path / 'usual'} does not contain a Raft log" in CliRunner().invoke(app, [command]).output
