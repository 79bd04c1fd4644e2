"""The process that hands its command to a copy of the daemon: when it does not, and what it sends."""

from __future__ import annotations

import os
import re
import socket
from pathlib import Path

import pytest

from swarm.actors.node.forks import Request
from swarm.commands import fork_client

COMMANDS = Path(fork_client.__file__).parent


def test_the_daemon_reads_what_the_command_sends(monkeypatch: pytest.MonkeyPatch) -> None:
    typed = ["svc", "create", "--env", "A=ä\n=", "", "\udcff"]
    monkeypatch.setitem(os.environ, "EMPTY", "")
    request = fork_client._request(typed)
    assert int.from_bytes(request[:4], "big") == len(request) - 4
    read = Request.read(request[4:])
    assert (read.identity, read.arguments, read.environment) == (fork_client.identity(), typed, dict(os.environb))
    assert len(read.streams) == 3


def test_what_no_command_sends_is_refused() -> None:
    for body in (b"", b"a\0b c\0b c\0b c\0many\0x", b"a\0b\0c\0d\x000"):
        with pytest.raises(ValueError):  # of several kinds
            Request.read(body)


def test_without_a_daemon_the_process_runs_its_command(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("SWARM_SOCKET", str(tmp_path / "swarm.sock"))
    assert not fork_client.ran(["svc", "ls"])


def test_a_daemon_that_hangs_up_leaves_the_command_to_its_process(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("SWARM_SOCKET", str(tmp_path / "swarm.sock"))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(fork_client.copies_path(str(tmp_path / "swarm.sock")))
        listener.listen()
        monkeypatch.setattr(fork_client, "_request", lambda arguments: listener.accept()[0].close() or b"x")
        assert not fork_client.ran(["svc", "ls"])


@pytest.mark.parametrize(
    ("typed", "socket"),
    [
        (["svc", "ls"], ""),
        (["svc", "ls", "--socket", "/a/s"], "/a/s"),
        (["svc", "ls", "--socket=/a/s", "-q"], "/a/s"),
        (["svc", "ls", "--socket"], ""),
    ],
)
def test_the_daemon_that_was_named_makes_the_copy(typed: list[str], socket: str) -> None:
    assert fork_client._named(typed) == socket


def test_commands_with_an_event_loop_of_their_own_run_in_their_own_process() -> None:
    """A copy of the daemon is inside of its event loop. Add what fails here to `OWN_PROCESS`."""
    found = {
        path.relative_to(COMMANDS).parts[0 if path.parent.name in ("ui", "top") else -1].removesuffix(".py")
        for path in COMMANDS.rglob("*.py")
        if re.search(r"^\s*(import trio|from trio)", path.read_text(), re.MULTILINE)
    }
    assert {
        {"stopping": "stop", "logins": "login"}.get(name, name.replace("_", "-")) for name in found
    } <= fork_client.OWN_PROCESS
