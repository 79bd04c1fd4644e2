"""Tests that the real `swarm` program reports invalid input in an error line, and that `swarm cp` stays inside its target."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with local_cluster() as found:
        found.start("m")
        found.run("svc", "create", "--name", "web", "--", "sleep", "1000", node="m")
        yield found
        found.run("svc", "rm", "web", node="m")


def run(cluster: LocalCluster, directory: Path, *words: str, is_local: bool = True) -> subprocess.CompletedProcess[str]:
    """Run a command in `directory`, against the manager's socket if `is_local` is set, or else with the contexts stored
    there.
    """
    env = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
    env["XDG_CONFIG_HOME"] = str(directory)
    if is_local:
        env["SWARM_SOCKET"] = str(cluster.directory / "m" / "swarm.sock")
    command = [sys.executable, "-m", "swarm", *words]
    return subprocess.run(command, cwd=directory, env=env, input="", capture_output=True, text=True, timeout=120)


def assert_refused(done: subprocess.CompletedProcess[str], *codes: int) -> None:
    assert "Traceback" not in done.stderr and "a bug" not in done.stderr, done.stderr
    assert done.returncode in codes and "error: " in done.stderr, (done.args, done.returncode, done.stderr)


def test_invalid_logins_and_joins_fail_without_a_traceback(cluster: LocalCluster, tmp_path: Path) -> None:
    invitation = run(cluster, tmp_path, "user", "add", "ann", "--role", "viewer")
    found = re.search(r"=(\S+) swarm login (\S+)", invitation.stdout)
    assert found is not None, invitation
    token, address = found.groups()
    assert run(cluster, tmp_path, "login", address, token, is_local=False).returncode == 0
    (tmp_path / "file").touch()
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nowhere = f"127.0.0.1:{closed.getsockname()[1]}"
        for words, codes in (
            (("login", address, token, "--name", "again"), (1,)),
            (("login", address, "garbage", "--name", "again"), (1, 2)),
            (("login", nowhere, token, "--name", "again"), (4,)),
            (("login", "127.0.0.1:port", token, "--name", "again"), (1, 2, 4)),
            (("join", address, "--token", token, "--state-dir", "node", "--listen", nowhere), (1, 2)),
            (("docker-socket", "--path", "file/docker.sock"), (1,)),
            (("docker-socket", "--", "no-such-program"), (1,)),
            (("exec", "web", "true"), (1,)),
        ):
            assert_refused(run(cluster, tmp_path, *words, is_local=False), *codes)


@pytest.mark.parametrize(
    "words",
    [
        ("exec", "--user", "no-such-user", "web", "true"),
        ("cp", "web:/etc/passwd", "/proc/passwd"),
        ("cp", "web:/etc/passwd", "n" * 300),
        ("cp", "missing", "web:"),
        ("svc", "logs", "nobody"),
        ("backup", "missing/backup"),
        ("restore", "missing", "--state-dir", "node"),
    ],
    ids=lambda words: " ".join(words)[:40],
)
def test_invalid_arguments_fail_without_a_traceback(
    words: tuple[str, ...], cluster: LocalCluster, tmp_path: Path
) -> None:
    assert_refused(run(cluster, tmp_path, *words), 1, 2)


def test_second_copy_does_not_write_through_a_link(cluster: LocalCluster, tmp_path: Path) -> None:
    source = tmp_path / "task/src"
    source.mkdir(parents=True)
    (tmp_path / "dst").mkdir()
    (tmp_path / "mine").write_text("mine")
    (source / "l").symlink_to("../../mine")
    assert run(cluster, tmp_path, "cp", f"web:{source}", "dst").returncode == 0
    (source / "l").unlink()
    (source / "l").write_text("task")
    assert run(cluster, tmp_path, "cp", f"web:{source}", "dst").returncode == 0
    assert ((tmp_path / "mine").read_text(), (tmp_path / "dst/src/l").read_text()) == ("mine", "task")


def test_file_is_copied_into_a_descriptor(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("task")
    assert run(cluster, tmp_path, "cp", f"web:{tmp_path}/file", "/proc/self/fd/1").stdout == "task"
