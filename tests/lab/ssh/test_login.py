"""Uses a login through real SSH, with port 4242 closed, forwarding disabled, a noisy shell and a jump host.

The commands that set up and maintain the servers run without the calls that only Linux has.
"""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.servers import CLIENT_NEEDS, SshLab, open_servers
from tests.lab.ssh.terminal import OpenTerminal, Terminal
from tests.lab.trees import Tree

pytestmark = [pytest.mark.lab, pytest.mark.needs(*CLIENT_NEEDS, "curl")]

MANAGERS = ("m1", "m2", "m3")
PASSPHRASE = "open sesame"
WAIT_S = 300
"""The limit for every wait. It only ends a hang."""
WITHOUT_LINUX = ("python", "-m", "tests.without_linux")
THROUGH_JUMP_HOST = "Host m?\n  ProxyJump jump\n"
LOCKED_KEY = "Host *\n  IdentitiesOnly yes\n  IdentityFile ~/.ssh/locked\n"
COMPLETE = ("env", "_SWARM_COMPLETE=complete_bash", "COMP_WORDS=swarm svc logs w", "COMP_CWORD=3", "swarm")
SERVE = "echo hello; exec perl -MIO::Socket::INET -e '$s = IO::Socket::INET->new(LocalPort => 7000, Listen => 9, Reuse => 1); print {$c} qq(served) and close $c while $c = $s->accept'"  # noqa: E501


def run(lab: SshLab, *command: str) -> str:
    done = lab.run_client(*command)
    assert done.returncode == 0, (command, done.stdout, done.stderr)
    return done.stdout


@contextmanager
def configure(lab: SshLab, text: str) -> Iterator[None]:
    (lab.home / ".ssh/config").write_text(text)
    try:
        yield
    finally:
        (lab.home / ".ssh/config").write_text("")


def load_record(lab: SshLab) -> dict:
    return json.loads((lab.home / ".config/swarm/clusters/m1/ssh.json").read_text())


def check_nothing_is_left(lab: SshLab) -> None:
    """Wait until the client has no process, and no server has a relay."""
    pids = ["ip", "netns", "pids", lab.network.name]
    wait_until(lambda: not subprocess.check_output(pids).split(), "the client's processes have ended", WAIT_S)
    for name in MANAGERS:
        find = "! pgrep -x cat && ! pgrep -f 'bash --nor[c]'"
        wait_until(lambda: not lab[name].attempt(find).returncode, f"the relays on {name} have ended", WAIT_S)  # noqa: B023


def set_up(lab: SshLab) -> None:
    run(lab, *WITHOUT_LINUX, "setup", "admin@m1")
    run(lab, *WITHOUT_LINUX, "node", "add", "root@m2", "admin@m3", "--role", "manager")
    assert sorted(load_record(lab)["routes"]) == ["ssh://admin@m1", "ssh://admin@m3", "ssh://root@m2"]
    run(lab, *WITHOUT_LINUX, "cluster", "upgrade")


def prepare(lab: SshLab) -> None:
    for name in MANAGERS:
        lab[name].run("echo DisableForwarding yes >/etc/ssh/sshd_config.d/strict.conf; systemctl restart ssh")
        lab[name].run("sed -i '1i printf \"welcome\\\\377\"; echo complaint >&2' /root/.bashrc /home/admin/.bashrc")
    lab["jump"].run("cat >>/etc/hosts", stdin="".join(f"{lab[name].address} {name}\n" for name in MANAGERS).encode())
    locked = lab.home / ".ssh/locked"
    locked.write_bytes((lab.home / ".ssh/id_ed25519").read_bytes())
    locked.chmod(0o600)
    subprocess.run(
        ["ssh-keygen", "-q", "-p", "-P", "", "-N", PASSPHRASE, "-f", locked], check=True, capture_output=True
    )
    run(lab, "swarm", "svc", "create", "--name", "web", "--", "sh", "-c", SERVE)


@pytest.fixture(scope="module")
def lab() -> Iterator[SshLab]:
    with open_servers("ssh-login", MANAGERS, Tree.PREPARED) as opened:
        opened.add("jump")
        set_up(opened)
        prepare(opened)
        yield opened


def test_commands_work_through_jump_host(lab: SshLab) -> None:
    data = os.urandom(20 * 1024 * 1024)
    (lab.home / "sent").write_bytes(data)
    with configure(lab, THROUGH_JUMP_HOST):
        assert "hello" in run(lab, "swarm", "svc", "logs", "web")
        assert "once" in run(lab, "swarm", "run", "web", "--", "echo", "once")
        run(lab, "swarm", "cp", "sent", "web:/tmp/copy")
        run(lab, "swarm", "cp", "web:/tmp/copy", "returned")
        assert (lab.home / "returned").read_bytes() == data
        assert json.loads(lab.swarm("doctor", "--format", "json").stdout) is not None
        services = 'curl -sS --unix-socket "${DOCKER_HOST#unix://}" http://docker/services'
        assert '"web"' in run(lab, "swarm", "docker-socket", "--", "sh", "-c", services)
        wait_until(lambda: run(lab, *COMPLETE).split() == ["web"], "a completion is quick enough", WAIT_S)
    check_nothing_is_left(lab)


def test_terminal_commands_ask_once(lab: SshLab, open_terminal: OpenTerminal) -> None:
    """Each command asks for the passphrase once, however many connections it makes."""

    def start(*arguments: str) -> Terminal:
        terminal = open_terminal("swarm", *arguments)
        terminal.expect("passphrase")
        terminal.type(PASSPHRASE + "\n")
        return terminal

    def finish(terminal: Terminal, keys: str, code: int) -> None:
        terminal.type(keys)
        assert (terminal.finish(), terminal.text.count("passphrase")) == (code, 1), terminal.text

    with configure(lab, THROUGH_JUMP_HOST + LOCKED_KEY):
        shell = start("exec", "-it", "web", "--", "sh")
        shell.expect("[#$] $")
        finish(shell, "exit 7\n", 7)
        top = start("top")
        top.expect("web")
        finish(top, "q", 0)
        forward = start("port-forward", "web", "7001:7000")
        forward.expect("7001")
        with lab.network.entered(), socket.create_connection(("127.0.0.1", 7001), WAIT_S) as connection:
            assert connection.recv(100) == b"served"
        finish(forward, "\x03", 0)
        ui = start("ui")
        ui.expect("#key=")
        finish(ui, "\x03", 0)
        # The command forwards Ctrl-C to its task, which needs the connection and the jump host to survive it.
        task = start(
            "run", "web", "--", "sh", "-c", "trap 'echo cleaned; exit 9' INT; echo begun; while sleep 0.1; do :; done"
        )
        task.expect("begun")
        finish(task, "\x03", 9)
        assert "cleaned" in task.text
    check_nothing_is_left(lab)


def test_ssh_asks_only_on_a_terminal(lab: SshLab, open_terminal: OpenTerminal) -> None:
    for config in (LOCKED_KEY, THROUGH_JUMP_HOST + LOCKED_KEY):
        with configure(lab, config):
            refused = lab.swarm("svc", "ls")
            assert refused.returncode == 4 and "ssh-add" in refused.stderr, refused.stderr
            completion = open_terminal(*COMPLETE)
            assert (completion.finish(), completion.text.strip()) == (0, "")
            interrupted = open_terminal(
                "sh", "-c", "trap : INT; swarm exec web -- true; echo code $?; sleep 1; stty -a"
            )
            interrupted.expect("passphrase")
            interrupted.type("\x03")
            interrupted.finish()
            assert "code 130" in interrupted.text and " echo " in interrupted.text, interrupted.text
        check_nothing_is_left(lab)
    assert not lab["jump"].attempt("! grep -r 'Failed password' /var/log/units").returncode
    with configure(lab, "UserKnownHostsFile ~/.ssh/new_hosts\n"):
        first = open_terminal("swarm", "node", "ls")
        first.expect("yes/no")
        first.type("yes\n")
        assert (first.finish(), first.text.count("(yes/no")) == (0, 1), first.text
    with configure(lab, "PubkeyAuthentication no\nPasswordAuthentication no\n"):
        assert "Permission denied" in lab.swarm("svc", "ls").stderr


def test_killed_client_leaves_nothing(lab: SshLab, open_terminal: OpenTerminal) -> None:
    with configure(lab, THROUGH_JUMP_HOST):
        logs = open_terminal("swarm", "svc", "logs", "-f", "web")
        logs.expect("hello")
        (directory,) = {
            Path(word).parent
            for pid in subprocess.check_output(["ip", "netns", "pids", lab.network.name], text=True).split()
            for word in Path(f"/proc/{pid}/cmdline").read_text().split("\0")
            if re.fullmatch(r"/.*/swarm-ssh-\w+/\d", word)
        }
        logs.process.kill()
        logs.finish()
    check_nothing_is_left(lab)
    assert not directory.exists()


def test_own_control_master_is_reused(lab: SshLab, open_terminal: OpenTerminal) -> None:
    with configure(
        lab, "ControlMaster auto\nControlPath ~/.ssh/%h\nControlPersist 60\n" + THROUGH_JUMP_HOST + LOCKED_KEY
    ):
        first = open_terminal("sh", "-c", "swarm svc ls && swarm svc ls")
        first.expect("passphrase")
        first.type(PASSPHRASE + "\n")
        assert (first.finish(), first.text.count("passphrase")) == (0, 1), first.text
        assert "web" in run(lab, "swarm", "svc", "ls")
        run(lab, "ssh", "-O", "exit", load_record(lab)["routes"][0])
        run(lab, "ssh", "-O", "exit", "jump")
    check_nothing_is_left(lab)


def test_other_users_need_no_sudo(lab: SshLab) -> None:
    """A colleague and a CI job use an account that has no sudo."""
    invitation = run(lab, "swarm", "user", "add", "colleague", "-q").strip()
    colleague = ("env", f"XDG_CONFIG_HOME={lab.home}/colleague")
    run(lab, *colleague, f"SWARM_TOKEN={invitation}", "swarm", "login", "ssh://guest@m2")
    assert "web" in run(lab, *colleague, "swarm", "svc", "ls")
    token = run(lab, "swarm", "user", "token", "colleague").strip()
    addresses = "SWARM_ADDRESS=ssh://guest@m1:2222,ssh://guest@m3"
    assert "web" in run(lab, "env", f"SWARM_TOKEN={token}", addresses, "swarm", "svc", "ls")
    run(lab, "swarm", "node", "demote", "m2")
    wait_until(lambda: lab["m2"].attempt("ss -Hltn | grep :4242").returncode, "m2 has closed its port", WAIT_S)
    assert "web" in run(lab, *colleague, "swarm", "svc", "ls")
    run(lab, "swarm", "node", "promote", "m2")
    check_nothing_is_left(lab)


def wait_for_voters(lab: SshLab) -> None:
    """Wait until the cluster can spare any manager."""
    status = "swarm status | grep -Ec '(voter|leader) +yes' | grep -x 3"
    wait_until(lambda: any(not lab[name].attempt(status).returncode for name in MANAGERS), "3 managers vote", WAIT_S)


def test_login_fails_over(lab: SshLab) -> None:
    wait_for_voters(lab)
    first = load_record(lab)["routes"][0]
    lab.power_off(first[-2:])
    assert "Node:" in lab.swarm("status").stdout  # This needs no leader, so it must work at the first attempt.
    wait_until(lambda: "web" in lab.swarm("svc", "ls").stdout, "the others have a leader", WAIT_S)
    assert load_record(lab)["routes"][0] != first
    lab.power_on(first[-2:])
    check_nothing_is_left(lab)


def test_login_outlasts_reboot(lab: SshLab) -> None:
    """The login outlasts the reboot of the server that it goes through, and so does the command that asks for it."""
    wait_for_voters(lab)
    name = load_record(lab)["routes"][0][-2:]
    lab.keep_off(name)
    with ThreadPoolExecutor() as pool:
        reboot = pool.submit(run, lab, *WITHOUT_LINUX, "node", "reboot", name)
        wait_until(lambda: reboot.done() or not (lab[name].folder / "stays-off").exists(), f"{name} is off", WAIT_S)
        assert not reboot.done(), reboot.result()
        try:
            assert "web" in run(lab, "swarm", "svc", "ls")
        finally:
            lab.power_on(name)
        reboot.result()
    check_nothing_is_left(lab)
