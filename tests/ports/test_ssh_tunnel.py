"""Tests the tunnel with a stand-in for `ssh`, and the real relay. `tests/lab/ssh/test_login.py` uses the real `ssh`."""

import fcntl
import os
import socket
import subprocess
import sys
import tempfile
import termios
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from swarm.model.ssh import Destination
from swarm.ports import ssh_processes, ssh_tunnel
from swarm.ports.network.net import DialError
from swarm.ports.ssh_questions import Question, ask_user
from swarm.ports.ssh_tunnel import REMOTE_COMMAND, SshFailed, Tunnels
from swarm.testing.daemons import is_process_alive, wait_until
from tests.ports.sharing_ssh import install_sharing_ssh

pytestmark = pytest.mark.needs("bash")

A, B, C = map(Destination, "abc")
PASSPHRASE_QUESTION = "Enter passphrase for key '/key': "


@pytest.fixture
def tunnels(tmp_path, monkeypatch):
    for name, value in install_sharing_ssh(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(ssh_tunnel, "NEXT_SERVER_DELAY_S", 600)
    opened = Tunnels()
    yield opened
    opened.close()
    wait_for_exits(tmp_path)


@pytest.fixture
def user(monkeypatch):
    """Replace the user with one who gives the `answers` in turn, and record the `questions`."""

    def ask(question):
        ask.questions.append(question.text)
        return ask.answers.pop(0)

    ask.questions, ask.answers = [], []
    monkeypatch.setattr(ssh_tunnel, "ask_user", ask)
    return ask


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def get_address(listener):
    return f"127.0.0.1:{listener.getsockname()[1]}"


def read_words(path):
    return path.read_text().split() if path.exists() else []


def wait_for_exits(folder):
    wait_until(
        lambda: not any(is_process_alive(int(pid)) for pid in read_words(folder / "pids")), "every ssh has ended"
    )


def test_connections_share_a_login_and_carry_all_bytes_despite_noise(tunnels, listener, tmp_path):
    (tmp_path / "profile").write_text("head -c 300000 /dev/zero; printf 'no newline'; echo complaint >&2")
    data = bytes(range(256)) * 16
    for closes_first in ("client", "server"):
        tunnel, _ = tunnels.open_any([A, B])
        with tunnel.connect(get_address(listener)) as client, listener.accept()[0] as server:
            for sender, receiver in ((client, server), (server, client)):
                sender.sendall(data)
                assert receiver.recv(len(data), socket.MSG_WAITALL) == data
            closed, other = (client, server) if closes_first == "client" else (server, client)
            closed.close()
            assert other.recv(1) == b""
    assert read_words(tmp_path / "logins") == ["a"]


def test_relay_works_on_a_server_whose_cat_stalls(tunnels, listener, tmp_path):
    """Like the `cat` of uutils 0.8 between a socket and sshd, this one delivers nothing while it waits for more input."""
    (cat := tmp_path / "uutils/cat").parent.mkdir()
    cat.write_text("#!/bin/sh\nexec tail -c 1000\n")
    cat.chmod(0o755)
    (tmp_path / "profile").write_text(f"PATH={cat.parent}:$PATH")
    tunnel, _ = tunnels.open_any([A])
    with tunnel.connect(get_address(listener)) as client, listener.accept()[0] as server:
        for sender, receiver in ((client, server), (server, client)):
            sender.sendall(b"x")
            receiver.settimeout(ssh_tunnel.TIMEOUT_S)
            assert receiver.recv(1) == b"x"


def test_write_to_a_closed_connection_discards_nothing_that_the_server_sent(tunnels, listener):
    def fill(connection):
        """Send until the connection is full or broken, and return the number of bytes."""
        connection.settimeout(0.5)
        size = 0
        with suppress(OSError):
            while True:
                size += connection.send(bytes(65536))
        return size

    with tunnels.open_any([A])[0].connect(get_address(listener)) as client:
        with listener.accept()[0] as server:
            sent = fill(server)
            delivered = sent - int.from_bytes(fcntl.ioctl(server, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
        fill(client)
        client.settimeout(None)
        received = 0
        with suppress(ConnectionResetError):
            while data := client.recv(65536):
                received += len(data)
    assert received >= delivered > 0


def test_closed_port_is_not_blamed_on_ssh(tunnels):
    with socket.socket() as unused, pytest.raises(DialError, match="from a: connection refused") as caught:
        unused.bind(("127.0.0.1", 0))
        tunnels.open_any([A])[0].connect(get_address(unused))
    assert not caught.value.remedy


def test_address_with_shell_code_is_not_sent(tunnels):
    with pytest.raises(DialError, match="not a host name"):
        tunnels.open_any([A])[0].connect("$(true):1")


def test_shell_that_refuses_commands_is_reported(tunnels, listener, tmp_path):
    (tmp_path / "profile").write_text("echo 'account is locked' >&2; exit 1")
    with pytest.raises(SshFailed, match="account is locked"):
        tunnels.open_any([A])[0].connect(get_address(listener))


def test_next_server_is_tried_after_a_refusal_or_a_silence(tunnels, tmp_path, monkeypatch):
    monkeypatch.setattr(ssh_tunnel, "NEXT_SERVER_DELAY_S", 0.05)
    (tmp_path / "a.down").touch()
    (tmp_path / "b.silent").touch()
    assert tunnels.open_any([A, B, C])[0].destination == C


@pytest.mark.parametrize("answer", ["yes", "no"])
def test_approving_a_key_is_not_taken_for_a_silent_server(tunnels, tmp_path, monkeypatch, answer):
    """An agent such as 1Password's asks in a window of its own, and would open another one for each further login."""
    monkeypatch.setattr(ssh_tunnel, "NEXT_SERVER_DELAY_S", 2.0)
    monkeypatch.setattr(ssh_tunnel, "TIMEOUT_S", 3.0)
    (tmp_path / "agent").touch()
    with ThreadPoolExecutor() as pool:
        opening = pool.submit(tunnels.open_any, [A, B, C])
        time.sleep(5)
        (tmp_path / "agent").write_text(answer)
        tunnel, failures = opening.result()
    assert read_words(tmp_path / "logins") == ["a"]
    if answer == "yes":
        assert tunnel.destination == A and tunnel.has_asked
    else:
        assert str(failures[0]).endswith("failed: sign_and_send_pubkey: signing failed: agent refused operation")


def test_key_that_is_never_approved_is_reported(tunnels, tmp_path, monkeypatch):
    monkeypatch.setattr(ssh_tunnel, "APPROVAL_TIMEOUT_S", 0.1)
    (tmp_path / "agent").touch()
    tunnel, failures = tunnels.open_any([A, B])
    assert tunnel is None and "approve" in failures[0].remedy and read_words(tmp_path / "logins") == ["a"]


def test_failure_quotes_ssh_and_has_a_remedy(tunnels, tmp_path):
    (tmp_path / "a.down").touch()
    tunnel, (failure,) = tunnels.open_any([Destination("a", "ann", 2222)])
    assert tunnel is None and "Connection refused" in str(failure) and "ssh -p 2222 ann@a" in failure.remedy
    assert "debug" not in str(failure) and "OpenSSH" not in str(failure) and "ControlPersist" in failure.remedy


def test_missing_ssh_is_reported(tunnels, monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")
    assert "install" in tunnels.open_any([A])[1][0].remedy


def test_passphrase_is_asked_until_it_is_right_and_then_reused(tunnels, user, tmp_path):
    user.answers += [b"typo", b"secret"]
    for host in "ab":
        (tmp_path / f"{host}.question").write_text(PASSPHRASE_QUESTION)
    assert [tunnels.open_any([destination])[0].has_asked for destination in (A, B)] == [True, True]
    assert user.questions == [PASSPHRASE_QUESTION] * 2


def test_password_is_not_sent_to_another_server_or_asked_again(tunnels, user, tmp_path):
    user.answers.append(b"secret")
    for host in "ab":
        (tmp_path / f"{host}.question").write_text("Password: ")
    assert tunnels.open_any([A])[0] is not None
    assert tunnels.open_any([B])[0] is None
    assert user.questions == ["Password: "]


def test_other_threads_ask_nothing_and_abandon_only_one_login(tunnels, user, tmp_path):
    for host in "ab":
        (tmp_path / f"{host}.question").write_text(PASSPHRASE_QUESTION)
    with ThreadPoolExecutor() as pool:
        tunnel, failures = pool.submit(tunnels.open_any, [A, B]).result()
    assert tunnel is None and "ssh-add" in failures[0].remedy
    assert not user.questions and read_words(tmp_path / "logins") == ["a"]


def test_users_own_askpass_is_used_if_required(monkeypatch):
    monkeypatch.setenv("SSH_ASKPASS", "echo")
    monkeypatch.setenv("SSH_ASKPASS_REQUIRE", "force")
    assert ask_user(Question("1", "", "the question")) == b"the question"


def test_users_own_master_is_used(tunnels, listener, tmp_path):
    (tmp_path / "settings").write_text("controlpath /somewhere\n")
    (tmp_path / "own-master").touch()
    tunnels.open_any([A])[0].connect(get_address(listener)).close()
    assert not read_words(tmp_path / "logins")


def test_killed_command_leaves_no_process_or_directory(tmp_path):
    program = (
        "import os; from swarm.model.ssh import Destination; from swarm.ports.ssh_tunnel import Tunnels\n"
        "print(Tunnels().open_any([Destination('a')])[0]._control[1], flush=True); os.kill(os.getpid(), 9)"
    )
    environment = os.environ | install_sharing_ssh(tmp_path)
    path = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True).stdout
    assert "swarm-ssh-" in path
    wait_for_exits(tmp_path)
    wait_until(lambda: not os.path.exists(os.path.dirname(path)), "the directory is gone")


@pytest.mark.parametrize("name", ["x" * 90, "100%d", "with space"])
def test_unsuitable_temporary_directory_is_avoided(tmp_path, monkeypatch, name):
    (tmp_path / name).mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / name))
    assert name not in ssh_processes.choose_parent_directory()


def test_remote_command_has_nothing_that_fish_or_csh_reads_differently():
    assert REMOTE_COMMAND.count("'") == 2 and not set(REMOTE_COMMAND) & set("\\!\n")
