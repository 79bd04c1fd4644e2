"""Tests that invalid arguments are reported before any request is sent or anything is created."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands.common import context


@pytest.mark.parametrize(
    ("typed", "words"),
    [
        (["up", "--hostname", "bad host!"], "--hostname"),
        (["up", "--hostname", "-x"], "--hostname"),
        (["up", "--hostname", ""], "--hostname"),
        (["up", "--listen", "nope"], "--listen"),
        (["up", "--listen", "127.0.0.1:70000"], "70000"),
        (["up", "--listen", "h:²"], "--listen"),
        (["up", "--listen", "::1:4242"], "needs brackets"),
        (["up", "--advertise", ":1"], "--advertise"),
        (["up", "--executor", "rkt"], "rkt"),
        (["up", "--label", "=x"], "--label"),
        (["up", "--log-level", "loud"], "loud"),
        (["join", "nope", "--token", "-"], "nope"),
        (["join", "h:1", "--token", "@/no/such/file"], "/no/such/file"),
        (["join", "h:1", "--token", "@/dev/zero"], "more than"),
        (["svc", "create", "--name", "a", "--kind", "x", "--payload", "@/dev/zero"], "more than"),
        (["svc", "update", "web"], "nothing to change"),
        (["svc", "scale", "web"], "NAME=N"),
        (["svc", "ps", "web", ""], "NAME is empty"),
        (["task", "ls", "--service", ""], "--service is empty"),
        (["task", "ls", "--node", ""], "--node is empty"),
        (["node", "update", "a"], "nothing to change"),
        (
            ["node", "update", "a", "--availability", "off"],
            "--availability 'off' is not valid: use one of active, pause, drain",
        ),
        (["cluster", "update"], "nothing to change"),
        (["svc", "ls", "--format", "xml"], "xml"),
    ],
)
def test_invalid_argument_exits_with_code_2_and_creates_nothing(tmp_path: Path, typed: list[str], words: str) -> None:
    own = ["--state-dir", str(tmp_path / "n")] if typed[0] in ("up", "join") else ["--socket", str(tmp_path / "none")]
    done = CliRunner().invoke(app, [*typed, *own])
    assert (done.exit_code, words in done.output) == (2, True), done.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "typed",
    [
        ["up", "--detach", "--state-dir", ""],
        ["join", "h:1", "--token", "-", "--state-dir="],
        ["leave", "--force", "--state-dir", ""],
        ["stop", "--socket", ""],
        ["svc", "ls", "--socket", ""],
    ],
)
def test_empty_path_is_rejected_instead_of_using_the_default(typed: list[str]) -> None:
    done = CliRunner().invoke(app, typed)
    assert (done.exit_code, "is empty: specify a path" in done.output) == (2, True), done.output


def test_user_without_a_node_is_pointed_to_the_root_users_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_SOCKET", raising=False)
    for place, told in ((tmp_path / "none", False), (tmp_path, True)):
        monkeypatch.setattr(context, "ROOT_STATE_DIR", place)
        done = CliRunner().invoke(app, ["node", "ls"])
        assert (done.exit_code, "run the command as root" in done.output) == (4, told), done.output


def test_backup_to_inaccessible_path_fails_with_a_one_line_error(tmp_path: Path) -> None:
    """The overlong name stands in for a path in a directory that the user cannot access."""
    done = CliRunner().invoke(app, ["backup", str(tmp_path / ("x" * 300)), "--socket", str(tmp_path / "none")])
    assert (done.exit_code, "cannot be written: File name too long" in done.output) == (1, True), done.output


def test_restore_from_endless_file_is_rejected(tmp_path: Path) -> None:
    """Regression test: reading such a file used to exhaust the host's memory."""
    done = CliRunner().invoke(app, ["restore", "/dev/zero", "--state-dir", str(tmp_path / "n")])
    assert (done.exit_code, "/dev/zero: the file is not a swarm backup" in done.output) == (1, True), done.output
