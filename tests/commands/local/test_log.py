"""Whose log `swarm log` and `swarm replay` read."""

from __future__ import annotations

from pathlib import Path

import pytest
from typer.testing import CliRunner

from swarm.cli import app


@pytest.mark.parametrize("command", ["log", "replay"])
def test_the_log_is_that_of_the_node_which_other_commands_talk_to(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.commands.common.context.default_state_dir", lambda: tmp_path / "usual")
    monkeypatch.setenv("SWARM_SOCKET", str(tmp_path / "m2" / "swarm.sock"))
    assert f"{tmp_path / 'm2'} has no log" in CliRunner().invoke(app, [command]).output
    named = CliRunner().invoke(app, [command, "--state-dir", str(tmp_path / "m3")])
    assert f"{tmp_path / 'm3'} has no log" in named.output
    monkeypatch.delenv("SWARM_SOCKET")
    assert f"{tmp_path / 'usual'} has no log" in CliRunner().invoke(app, [command]).output
