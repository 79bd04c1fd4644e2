"""Tests which Compose files are read by default, and that input size is limited."""

from __future__ import annotations

import io
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarm.commands.stacks.sources import load_compose_files


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("COMPOSE_FILE", raising=False)
    return tmp_path


@pytest.mark.parametrize(
    ("there", "read"),
    [
        (["compose.yml", "docker-compose.yml"], ["compose.yml"]),
        (["docker-compose.yaml", "docker-compose.yml"], ["docker-compose.yml"]),
        (
            ["compose.yaml", "compose.override.yaml", "docker-compose.override.yml"],
            ["compose.yaml", "compose.override.yaml"],
        ),
    ],
)
def test_default_compose_files_are_discovered(
    there: list[str], read: list[str], directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in there:
        (directory / name).write_text("a: b")
    assert [source.name for source in load_compose_files([])] == read
    told = capsys.readouterr().err
    assert told == (
        "" if len(read) == 1 else f"note: reading {read[0]} and {read[1]}; use -f FILE to choose other files\n"
    )


def test_compose_file_variable_overrides_the_default_files(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("a", "b", "compose.yaml"):
        (directory / name).write_text("a: b")
    (directory / ".env").write_text("COMPOSE_FILE=a;b\nCOMPOSE_PATH_SEPARATOR=;\n")
    assert [source.name for source in load_compose_files([])] == ["a", "b"]
    monkeypatch.setenv("COMPOSE_FILE", "b")
    assert [source.name for source in load_compose_files([])] == ["b"]
    assert [source.name for source in load_compose_files(["compose.yaml"])] == ["compose.yaml"]


def test_command_fails_when_no_compose_file_exists(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        load_compose_files([])
    assert "specify a Compose file with -f FILE" in capsys.readouterr().err


def test_standard_input_size_is_limited(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    class Endless(io.BytesIO):
        def read(self, size: int | None = -1) -> bytes:
            assert size is not None and size > 0, "all of it would be asked for"
            return b"\0" * size

    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=Endless()))
    with pytest.raises(SystemExit):
        load_compose_files(["-"])
    assert "the input has more than 16777216 bytes" in capsys.readouterr().err
