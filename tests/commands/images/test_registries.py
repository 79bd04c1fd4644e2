"""Tests how `swarm registry login` reads its registry and password, and how other secrets are read from stdin."""

from __future__ import annotations

import io
import json
import os
import sys
from typing import Any

import pytest

from swarm.commands.common.context import Context, read_secret
from swarm.commands.common.input import SECRET_BYTES_MAX
from swarm.commands.images import registries

KEY_FILE = '{\n  "type": "service_account"\n}'


def set_stdin(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data), encoding="utf-8"))


def log_in(monkeypatch: pytest.MonkeyPatch, registry: str, stdin: bytes) -> tuple[str, str]:
    """Run the command, and return the name and the password of the secret that it stores."""
    requests: list[Any] = []
    set_stdin(monkeypatch, stdin)
    monkeypatch.setattr(registries, "_verify_credentials", lambda *_: None)
    monkeypatch.setattr(Context, "ask_or_raise", lambda _, request, timeout_s: requests.append(request))
    registries.login(Context(""), registry, "bot", password_stdin=True, command="")
    return requests[0].name, json.loads(requests[0].data)["password"]


@pytest.mark.parametrize("ending", ["", "\n", "\r\n"])
def test_password_may_span_lines(ending: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert log_in(monkeypatch, "gcr.io", (KEY_FILE + ending).encode()) == ("registry.gcr.io", KEY_FILE)


@pytest.mark.parametrize(
    ("registry", "host"),
    [
        ("https://ghcr.io", "ghcr.io"),
        ("http://localhost:5000/v2/", "localhost_5000"),
        ("ghcr.io/acme", "ghcr.io"),
        ("docker.io", "docker.io"),
        ("index.docker.io", "docker.io"),
        ("registry-1.docker.io", "docker.io"),
        ("https://index.docker.io/v1/", "docker.io"),
    ],
)
def test_registry_may_be_spelled_as_for_docker_login(
    registry: str, host: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert log_in(monkeypatch, registry, b"pw") == (f"registry.{host}", "pw")
    assert ("the path /acme is ignored" in capsys.readouterr().err) is registry.endswith("acme")


@pytest.mark.parametrize(
    ("registry", "stdin", "error"),
    [
        *((registry, b"pw", "is not a registry") for registry in ("", "ghcr", "acme/app", "ftp://a.io", "u:p@a.io")),
        ("a.io", b"\n", "is empty"),
        ("a.io", b"\xff", "is not utf-8 text"),
        pytest.param("a.io", b"x" * (SECRET_BYTES_MAX + 1), "has more than", id="too long"),
    ],
)
def test_bad_registry_or_password_is_refused(
    registry: str, stdin: bytes, error: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        log_in(monkeypatch, registry, stdin)
    assert error in capsys.readouterr().err


@pytest.mark.parametrize(("data", "warns"), [(b"one\ntwo\n", True), (b"one\r\n\n", False)])
def test_passphrase_is_the_first_line_and_further_lines_cause_a_warning(
    data: bytes, warns: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading) as stdin, os.fdopen(writing, "wb", buffering=0) as writer:
        writer.write(data)  # the pipe stays open
        monkeypatch.setattr(sys, "stdin", stdin)
        assert read_secret("-", "", "--passphrase") == "one"
    assert ("only the first line" in capsys.readouterr().err) is warns


def test_long_line_is_refused_rather_than_cut(monkeypatch: pytest.MonkeyPatch) -> None:
    set_stdin(monkeypatch, b"x" * (SECRET_BYTES_MAX + 1))
    with pytest.raises(SystemExit):
        read_secret("-", "", "--passphrase")
