"""Tests what commands do on a workstation that is not logged in to any cluster."""

from __future__ import annotations

from pathlib import Path
from typing import NoReturn

import pytest
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands import secrets
from swarm.commands.cluster import locks
from swarm.commands.common.context import ExitCode
from swarm.commands.images import images, registries
from swarm.commands.stacks import deploy
from swarm.executors.docker.connection.engine import Engine
from swarm.ports.storage import paths, user_logins


@pytest.fixture(autouse=True)
def workstation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SWARM_SOCKET", "SWARM_CONTEXT", "SWARM_ADDRESS", "SWARM_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(paths, "default_state_path", lambda: str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("line", "is_terminal"),
    [
        ("stack deploy shop --build", False),
        ("image receive", False),
        ("registry login registry.test --username anna", True),
        ("secret create key -", True),
        ("secret update key -", True),
        ("unlock", True),
    ],
)
def test_command_fails_before_it_works_or_prompts(
    line: str, is_terminal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object, **options: object) -> NoReturn:
        raise AssertionError("the command began its work")

    Path("compose.yaml").write_text("services: {web: {build: .}}")
    for module in (secrets, locks, registries):
        monkeypatch.setattr(module, "getpass", refuse)
    monkeypatch.setattr(deploy, "build_images", refuse)
    monkeypatch.setattr(Engine, "ask", refuse)
    with CliRunner().isolation():
        stdin_type = type(images.sys.stdin)
    monkeypatch.setattr(stdin_type, "isatty", lambda self: is_terminal, raising=False)
    result = CliRunner().invoke(app, line.split(), catch_exceptions=False)
    assert result.exit_code == ExitCode.UNREACHABLE


def test_advice_is_to_set_up_a_cluster_or_to_log_in() -> None:
    text = CliRunner().invoke(app, ["svc", "ls"]).output
    assert "`swarm setup " in text and "`swarm login`" in text and "swarm join" not in text


def test_advice_is_to_select_a_saved_login(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(user_logins, "list_contexts", lambda: ["production"])
    assert "`swarm context use production`" in CliRunner().invoke(app, ["svc", "ls"]).output
