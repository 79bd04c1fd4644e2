"""Commands run in copies of the daemon, and nobody notices: output, exit codes, files, signals and rights are the same.

A command that runs in its own process loads the parser, which `-X importtime` tells.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from swarm.testing.daemons import LocalCluster, alive, local_cluster, wait_until

pytestmark = pytest.mark.integration

WAITING = ("svc", "create", "--constraint", "node.labels.zone==none", "--name")
"""Creates a service that never runs, and waits for it."""
PARSER = b" typer.main\n"


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    """A manager with one service."""
    with local_cluster() as found:
        found.start("m")
        found.run("svc", "create", "--name", "web", "--label", "a=b", "--", "sleep", "600", node="m")
        yield found


def typed(
    node: LocalCluster, *words: str, before: Sequence[str] = (), directory: Path | None = None, alone: bool = False
) -> subprocess.CompletedProcess[bytes]:
    """The result of a command. `alone`: the daemon's other sockets cannot be found, so the command runs in its own process."""
    socket = node.socket("m")
    if alone:
        link = node.directory / "alone" / "swarm.sock"
        link.parent.mkdir(exist_ok=True)
        if not link.is_symlink():
            link.symlink_to(socket)
        socket = str(link)
    command = [*before, sys.executable, "-P", "-X", "importtime", "-m", "swarm", *words]
    environment = {**os.environ, "SWARM_SOCKET": socket}
    return subprocess.run(command, env=environment, cwd=directory, capture_output=True, timeout=180, check=False)


def messages(done: subprocess.CompletedProcess[bytes]) -> list[bytes]:
    """What a user reads on stderr."""
    return [line for line in done.stderr.splitlines() if not line.startswith(b"import time:")]


@pytest.mark.parametrize(
    "words",
    [
        "",
        "--version",
        "--help",
        "help svc",
        "svc",
        "svc ls",
        "svc ls --format json",
        "svc ls --format {{.Name}}",
        "svc inspect web --format json",
        "svc inspect nobody",
        "svc scale web=many",
        "svc create --help",
        "svc frob",
        "node ls -q",
        "node ls --frob",
        "token worker -q",
        "stack config -f missing.yaml",
    ],
)
def test_a_copy_answers_as_the_process_would(node: LocalCluster, words: str) -> None:
    copy, own = typed(node, *words.split()), typed(node, *words.split(), alone=True)
    assert PARSER not in copy.stderr and PARSER in own.stderr
    assert (copy.returncode, copy.stdout, messages(copy)) == (own.returncode, own.stdout, messages(own))


def test_a_file_is_read_from_the_directory_of_the_command_and_its_input_from_there_too(
    node: LocalCluster, tmp_path: Path
) -> None:
    (tmp_path / "motd").write_bytes(b"hello")
    done = typed(node, "config", "create", "motd", "motd", directory=tmp_path)
    assert (done.returncode, PARSER in done.stderr) == (0, False), done.stderr
    assert node.attempt("config", "create", "second", "-", node="m", stdin="typed").returncode == 0
    shown = node.json("config", "inspect", "motd", "second", node="m")
    assert len(shown) == 2


def test_appended_output_stands_at_the_end_of_the_file(node: LocalCluster, tmp_path: Path) -> None:
    with (tmp_path / "out").open("w") as out:
        out.write("before\n")
        out.flush()
        subprocess.run(
            node.command("svc", "ls", "-q"),
            env={**os.environ, "SWARM_SOCKET": node.socket("m")},
            stdout=out,
            check=True,
        )
    assert (tmp_path / "out").read_text().startswith("before\n") and len((tmp_path / "out").read_text()) > 20


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 3), (signal.SIGTERM, -15), (signal.SIGKILL, -9)])
def test_what_ends_the_command_ends_its_copy(node: LocalCluster, number: signal.Signals, code: int) -> None:
    name = f"waits-{number.name.lower()}"
    command = subprocess.Popen(
        node.command(*WAITING, name, "--", "sleep", "9"),
        env={**os.environ, "SWARM_SOCKET": node.socket("m")},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    with command:
        assert command.stdout is not None
        assert command.stdout.readline()  # the service's ID: it is there, and the copy waits for it
        daemon = node.pid("m")
        (copy,) = [int(pid) for pid in children(daemon) if b"swarm svc" in Path(f"/proc/{pid}/cmdline").read_bytes()]
        command.send_signal(number)
        assert command.wait(60) == code
    wait_until(lambda: not alive(copy), "the copy has ended")


def children(pid: int) -> list[str]:
    """Process IDs of a process's children."""
    return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()


@pytest.mark.parametrize(
    "before",
    [
        pytest.param(("setpriv", "--no-new-privs"), id="it may gain no rights", marks=pytest.mark.needs("setpriv")),
        pytest.param(
            ("unshare", "--user", "--map-current-user"),
            id="another user namespace",
            marks=pytest.mark.needs("user-namespace"),
        ),
    ],
)
def test_a_process_with_other_rights_runs_its_command_itself(node: LocalCluster, before: Sequence[str]) -> None:
    done = typed(node, "svc", "ls", "-q", before=before)
    assert (done.returncode, PARSER in done.stderr) == (0, True)


def test_a_program_that_a_command_starts_has_the_limits_and_the_umask_of_its_caller(
    node: LocalCluster, tmp_path: Path
) -> None:
    (tmp_path / "tell").write_text("umask; ulimit -n; echo $COLOUR")
    before = ("sh", "-c", 'umask 027; ulimit -n 77; export COLOUR=red; exec "$@"', "sh")
    events = ("events", "--since", "1h", "--until", "0s", "--filter", "type=service", "--exec", "sh tell")
    done = typed(node, *events, before=before, directory=tmp_path)
    assert (done.stdout.split()[:3], PARSER in done.stderr) == ([b"0027", b"77", b"red"], False), done.stderr


def test_a_closed_output_is_a_failure_with_a_reason(node: LocalCluster) -> None:
    done = typed(node, "svc", "ls", before=("sh", "-c", 'exec "$@" >&-', "sh"))
    assert done.returncode == 1
    assert messages(done) == [b"error: the output could not be written: Bad file descriptor"]
    assert typed(node, "svc", "ls", before=("sh", "-c", 'exec "$@" <&- 2>&-', "sh")).returncode == 0
