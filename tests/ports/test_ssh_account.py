"""Tests the files and the login shell of the account without a shell. `tests/lab/ssh/test_access.py` uses real sshd."""

import os
import pwd
import socket
import subprocess
from types import SimpleNamespace

import pytest

from swarm.model.ssh_keys import compute_fingerprint
from swarm.model.users import SshKey
from swarm.ports.ssh_account import SshAccountError, SystemSshAccount
from swarm.ports.ssh_relay import MARKER, REMOTE_COMMAND
from tests.ssh_keys import make_ssh_key

pytestmark = pytest.mark.needs("bash")

A, B = make_ssh_key(1), make_ssh_key(2)


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Return the home directory of an account that seems to exist already, so that the host gets no new one."""
    path = tmp_path / "it's home"
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(pwd, "getpwnam", lambda name: SimpleNamespace(pw_dir=str(path), pw_shell=str(path / "relay")))
    return path


def make_account(home, node):
    (state := home.parent / node).mkdir(exist_ok=True)
    (state / "node.json").touch()
    return SystemSshAccount(state, str(home))


def read_keys(home):
    return (home / ".ssh/authorized_keys").read_text().splitlines()[1:]


def start_session(home, key, command=REMOTE_COMMAND, **variables):
    """Start the login shell as sshd does."""
    arguments = [home / "relay", "-c", compute_fingerprint(SshKey(key))]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(arguments, env={"SSH_ORIGINAL_COMMAND": command, **variables}, bufsize=0, **pipes)


def run_session(home, key, command=REMOTE_COMMAND, **variables):
    with start_session(home, key, command, **variables) as session:
        return (*session.communicate(timeout=60), session.returncode)


def check_relay(home, manager, other):
    with start_session(home, A) as session:
        session.stdin.write(f"127.0.0.1 {other.getsockname()[1]}\n".encode())
        with manager.accept()[0] as connection:
            assert session.stdout.readline() == f"{MARKER}\n".encode()
            session.stdin.write(b"ping")
            assert connection.recv(4, socket.MSG_WAITALL) == b"ping"
            connection.sendall(b"pong\n")
            assert session.stdout.readline() == b"pong\n"


async def test_key_reaches_the_manager_whichever_port_it_asks_for(home):
    with socket.create_server(("127.0.0.1", 0)) as manager, socket.create_server(("127.0.0.1", 0)) as other:
        manager.settimeout(60)
        await make_account(home, "node").install_keys([A], *manager.getsockname())
        check_relay(home, manager, other)
        other.setblocking(False)
        with pytest.raises(BlockingIOError):
            other.accept()
    assert read_keys(home) == [f'restrict,command="{compute_fingerprint(SshKey(A))}" {A}']


async def test_session_runs_nothing_that_the_client_chooses(home):
    await make_account(home, "node").install_keys([A], "127.0.0.1", 1)
    (script := home.parent / "script").write_text("echo ran")
    for command in ("", "echo ran", "internal-sftp"):
        output, errors, code = run_session(home, A, command, BASH_ENV=str(script))
        assert (output, code) == (b"", 1) and b"no shell" in errors


async def test_removed_key_gets_no_further_session_on_its_open_connection(home):
    account = make_account(home, "node")
    await account.install_keys([A, B], "127.0.0.1", 1)
    await account.install_keys([B], "127.0.0.1", 1)
    assert run_session(home, A) == (b"", b"this key no longer has access\n", 1)
    account.remove_keys()
    assert run_session(home, B) == (b"", b"this key no longer has access\n", 1)


async def test_full_disk_keeps_no_removed_key_and_costs_no_other_key_needlessly(home):
    account = make_account(home, "node")
    await account.install_keys([A], "127.0.0.1", 1)
    (home / ".ssh/authorized_keys.new").mkdir()  # Like a full disk, this makes every rewrite fail.
    with pytest.raises(SshAccountError, match="cannot write"):
        await account.install_keys([A, B], "127.0.0.1", 1)
    assert read_keys(home)[0].endswith(A)
    with pytest.raises(SshAccountError, match="cannot write"):
        await account.install_keys([B], "127.0.0.1", 1)
    assert not (home / ".ssh/authorized_keys").exists()


async def test_second_node_on_the_host_leaves_the_keys_alone_until_the_first_is_gone(home):
    first, second = make_account(home, "first"), make_account(home, "second")
    await first.install_keys([A], "127.0.0.1", 1)
    second.remove_keys()
    with pytest.raises(SshAccountError, match="other node"):
        await second.install_keys([B], "127.0.0.1", 2)
    assert read_keys(home)[0].endswith(A)
    (home.parent / "first/node.json").unlink()
    await second.install_keys([B], "127.0.0.1", 2)
    assert read_keys(home)[0].endswith(B)


async def test_keys_are_still_removed_after_the_state_directory_has_moved_behind_a_link(home):
    def move_state(name):
        (old := (home.parent / "node").resolve()).rename(home.parent / name)
        old.symlink_to(home.parent / name)
        return make_account(home, "node")

    await make_account(home, "node").install_keys([A, B], "127.0.0.1", 1)
    await move_state("larger disk").install_keys([B], "127.0.0.1", 1)
    assert [line.endswith(B) for line in read_keys(home)] == [True]
    move_state("largest disk").remove_keys()
    assert not (home / ".ssh/authorized_keys").exists()


async def test_somebody_elses_account_is_not_taken_over(home, monkeypatch):
    monkeypatch.setattr(pwd, "getpwnam", lambda name: SimpleNamespace(pw_dir="/home/x", pw_shell="/bin/bash"))
    with pytest.raises(SshAccountError, match="another home directory or shell"):
        await make_account(home, "node").install_keys([A], "127.0.0.1", 1)
    assert not home.exists()


async def test_manager_without_root_says_so(home, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(SshAccountError, match="root"):
        await make_account(home, "node").install_keys([A], "127.0.0.1", 1)
