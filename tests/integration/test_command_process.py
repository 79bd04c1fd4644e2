"""Tests how the `swarm` process handles its standard streams, working directory and signals."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """Start a manager with one service."""
    with local_cluster() as started:
        started.start("m")
        started.run("svc", "create", "--name", "web", "--", "sleep", "600", node="m")
        yield started


def run_in_shell(
    cluster: LocalCluster, script: str, *arguments: str, directory: Path | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Run a shell script in which `"$@"` is the `swarm` command with these arguments."""
    command = ["sh", "-c", script, "sh", *cluster.build_command(*arguments)]
    environment = {**os.environ, "SWARM_SOCKET": cluster.socket("m")}
    return subprocess.run(command, env=environment, cwd=directory, capture_output=True, timeout=180, check=False)


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 3), (signal.SIGTERM, -signal.SIGTERM)])
def test_signal_ends_a_waiting_command(cluster: LocalCluster, number: signal.Signals, code: int) -> None:
    unschedulable = ("--name", f"waits-{number.name.lower()}", "--constraint", "node.labels.zone==none")
    with subprocess.Popen(
        cluster.build_command("svc", "create", *unschedulable, "--", "sleep", "9"),
        env={**os.environ, "SWARM_SOCKET": cluster.socket("m")},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as command:
        assert command.stderr is not None
        assert command.stderr.readline()  # the first progress line: the command is waiting now
        command.send_signal(number)
        assert command.wait(60) == code


def test_event_hook_inherits_limits_umask_and_environment(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "hook").write_text("umask; ulimit -n; echo $COLOR")
    events = ("events", "--since", "1h", "--until", "0s", "--filter", "type=service", "--exec", "sh hook")
    done = run_in_shell(cluster, 'umask 027; ulimit -n 77; export COLOR=red; exec "$@"', *events, directory=tmp_path)
    assert done.stdout.split()[:3] == [b"0027", b"77", b"red"], done.stderr


def test_closed_stdout_is_an_error(cluster: LocalCluster) -> None:
    done = run_in_shell(cluster, 'exec "$@" >&-', "svc", "ls")
    assert done.returncode == 1
    assert b"Bad file descriptor" in done.stderr and b"Traceback" not in done.stderr


def test_closed_stdin_and_stderr_are_tolerated(cluster: LocalCluster) -> None:
    assert run_in_shell(cluster, 'exec "$@" <&- 2>&-', "svc", "ls").returncode == 0


def test_daemon_ignores_the_obsolete_socket_of_an_earlier_version() -> None:
    with local_cluster() as cluster:
        state = cluster.directory / "m"
        state.mkdir(mode=0o700)
        with socket.socket(socket.AF_UNIX) as obsolete:
            obsolete.bind(str(state / "run.sock"))
        cluster.start("m")
        assert Path(cluster.socket("m")).parent == state
        assert len(cluster.json("node", "ls", node="m")) == 1
