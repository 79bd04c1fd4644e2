"""Tests that Docker's argument order never starts a host process when the user meant a container."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import Result
from typer.testing import CliRunner

from swarm.cli import app
from swarm.commands.services import create
from swarm.commands.tree.docker_order import is_unambiguous_image


def invoke_cli(*words: str, socket: Path) -> Result:
    return CliRunner().invoke(app, [*words[:2], "--socket", str(socket), *words[2:]], prog_name="swarm")


@pytest.mark.parametrize(
    ("words", "container", "program"),
    [
        (
            "service create --name t -d busybox sleep 100",
            "--name t -d --image busybox -- sleep 100",
            "--name t -d -- busybox sleep 100",
        ),
        ("service create nginx", "--name NAME --socket S --image nginx\n", "--socket S -- nginx"),
        ("service create --name t alpine sh -c date", "--image alpine -- sh -c date", "-- alpine sh -c date"),
        ("service create --name t alpine ls -l /tmp", "--image alpine -- ls -l /tmp", "-- alpine ls -l /tmp"),
        ("svc create --name t nginx:1.27", "--image nginx:1.27\n", "-- nginx:1.27"),
        ("svc create --name t no-such-program", "--image no-such-program\n", "-- no-such-program"),
        ("svc create web sleep 5", "--name NAME --socket S --image web -- sleep 5", "--socket S -- web sleep 5"),
        ("svc create --name t ghcr.io/a/b run", "--image ghcr.io/a/b -- run", "-- ghcr.io/a/b run"),
    ],
)
def test_ambiguous_command_is_rejected_with_both_alternatives(
    tmp_path: Path, words: str, container: str, program: str
) -> None:
    done = invoke_cli(*words.split(), socket=tmp_path / "none")
    text = done.output.replace(str(tmp_path / "none"), "S")
    assert done.exit_code == 2, text
    assert container in text and program in text
    for way in (line.split(":  ")[1].split() for line in done.output.splitlines() if ":  " in line):
        pasted = CliRunner().invoke(
            app, [*way[1:], *(["--no-resolve-image"] if "--image" in way and "--" not in way else [])]
        )
        assert pasted.exit_code == 4, f"{way} gets as far as the daemon: {pasted.output}"


@pytest.mark.parametrize("words", ["svc create web -- sleep 5", "service create --replicas 2 web -- sleep 5"])
def test_one_word_before_the_program_is_the_name(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, words: str) -> None:
    sent = []
    monkeypatch.setattr(
        create, "create_service", lambda context, flags, command, *others, **options: sent.append((flags, command))
    )
    done = invoke_cli(*words.split(), socket=tmp_path / "none")
    assert done.exit_code == 0, done.output
    [(flags, command)] = sent
    assert (flags["name"], list(command)) == ("web", ["sleep", "5"])


@pytest.mark.parametrize(
    "words",
    [
        "svc create --name t -- busybox sleep 100",
        "service create --name t -- busybox sleep 100",
        "service create --name t --image busybox sleep 100",
        "svc create --name t --image host:80 proxy backend:80",
        "svc create --name t /usr/bin/sleep 100",
        "service create --name t ./run:it",
    ],
)
def test_unambiguous_command_is_sent_to_the_cluster(tmp_path: Path, words: str) -> None:
    flags = ["--no-resolve-image"] if "--image" in words else []
    first, second, *others = words.split()
    done = invoke_cli(first, second, *flags, *others, socket=tmp_path / "none")
    assert (done.exit_code, "note:" in done.output) == (4, False), done.output


def test_bare_word_after_svc_create_runs_as_a_process_with_a_note(tmp_path: Path) -> None:
    """The manual has promised this behavior since the first release."""
    done = invoke_cli("svc", "create", "--name", "t", "sleep", "600", socket=tmp_path / "none")
    assert (done.exit_code, "note: sleep runs as a program on the machine" in done.output) == (4, True), done.output


def test_mistyped_flag_is_still_reported(tmp_path: Path) -> None:
    done = invoke_cli("svc", "create", "--name", "t", "sleep", "600", "--replica", "3", socket=tmp_path / "none")
    assert (done.exit_code, "--replica" in done.output, "may be an image" in done.output) == (2, True, False)


@pytest.mark.parametrize(
    "words",
    [
        ["--name", "t", "-e", "PASSWORD=hidden", "busybox", "x" * 10_000],
        ["busybox", "-e", "PASSWORD=hidden", "--name", "t"],
        ["busybox", "run", "--env=PASSWORD=hidden"],
    ],
)
def test_error_does_not_echo_secrets_or_long_arguments(tmp_path: Path, words: list[str]) -> None:
    done = invoke_cli("service", "create", *words, socket=tmp_path / "none")
    assert done.exit_code == 2
    assert "hidden" not in done.output and len(done.output) < 1_000


@pytest.mark.parametrize(
    ("word", "is_image"),
    [("nginx:1.27", True), ("localhost:5000/app", True), ("quay.io/a/b", True), (f"app@sha256:{'0' * 64}", True)]
    + [(word, False) for word in ("nginx", "library/nginx", "./a:b", "/srv/a:b", "C:\\a", "Foo:1")],
)
def test_unambiguous_image_references_are_recognized(word: str, is_image: bool) -> None:
    assert is_unambiguous_image(word) is is_image
