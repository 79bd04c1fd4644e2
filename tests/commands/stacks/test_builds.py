"""Tests what `stack deploy --build` asks of Docker Compose."""

from __future__ import annotations

from pathlib import Path

import pytest
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands.stacks import images


@pytest.fixture
def seen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file in which a builder records its platform and arguments. The build fails, which ends the deploy."""
    script = 'echo "[$DOCKER_DEFAULT_PLATFORM]" "$@" >seen; exit 1'
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DOCKER_DEFAULT_PLATFORM", raising=False)
    monkeypatch.setattr(images, "_find_compose_command", lambda: ("/bin/sh", "-c", script, "compose"))
    Path("compose.yaml").write_text("services: {web: {build: ., image: web}}")
    return tmp_path / "seen"


@pytest.mark.parametrize("flags", ["", " --no-cache", " --pull", " --no-cache --pull"])
def test_build_flags_reach_compose(seen: Path, flags: str) -> None:
    CliRunner().invoke(app, f"stack deploy shop -f compose.yaml --socket missing.sock --build{flags}".split())
    assert seen.read_text() == f"[] -p shop -f compose.yaml build{flags}\n"


@pytest.mark.parametrize("flag", ["--no-cache", "--pull"])
def test_build_flag_without_a_build_is_a_usage_error(seen: Path, flag: str) -> None:
    done = CliRunner().invoke(app, ["stack", "deploy", "shop", "--socket", "missing.sock", flag])
    assert done.exit_code == 2 and "add --build" in done.output
