"""Tests the SSH port and the steps that run through it, against a real shell behind a stand-in for `ssh`."""

from __future__ import annotations

import gc
import io
import os
import sys
from functools import partial

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.servers import session
from swarm.commands.servers.members import Cluster
from swarm.commands.servers.progress import Progress
from swarm.commands.servers.session import (
    ConnectionLost,
    Step,
    StepFailed,
    for_each,
    open_connector,
    open_servers,
    run_session,
)
from swarm.model.ssh import Destination, parse_destination
from swarm.ports import ssh
from swarm.ports.ssh import ShellError, ShellFailure, SshShell, build_ssh_command
from tests.commands.servers.fake_ssh import install_fakes

A, B = Destination("a", "admin"), Destination("b")
ECHO = Step("echoing", 'printf "%s|" "$@"; cat')
PASSWORD = "it's $(a) \\ pass word"


@pytest.fixture(autouse=True)
def fakes(tmp_path, monkeypatch):
    install_fakes(tmp_path, monkeypatch)
    monkeypatch.delenv("SWARM_SUDO_PASSWORD", raising=False)
    monkeypatch.setattr(session, "SshShell", partial(SshShell, run_directory=str(tmp_path / "run")))


async def wait_for_file(path):
    while not path.exists():
        await trio.sleep(0.01)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("web_1", Destination("web_1")),
        ("root@10.0.0.1", Destination("10.0.0.1", "root")),
        ("ssh://a.b@corp.example@host.example:2222", Destination("host.example", "a.b@corp.example", 2222)),
        ("root@2001:db8::1", Destination("2001:db8::1", "root")),
        ("[::1]:22", Destination("::1", "", 22)),
    ],
)
def test_destination_is_parsed(text, expected):
    assert parse_destination(text) == expected == parse_destination(str(expected))


@pytest.mark.parametrize(
    "text",
    ["", "-oProxyCommand=x", "a@-b", "-a@b", "a b", "a;b", "$(a)@b", "a\n", "a:0", "a:70000", "a:b", "@a", "a" * 400],
)
def test_invalid_destination_is_refused(text):
    with pytest.raises(ValueError, match="is not a server"):
        parse_destination(text)


def test_password_in_a_destination_is_not_repeated():
    with pytest.raises(ValueError, match="is not a server") as raised:
        parse_destination("root:hunter2@a")
    assert "hunter2" not in str(raised.value)


class TestAnyDestination:
    @pytest.fixture(autouse=True)
    def fakes(self):
        """Hypothesis allows no fixture that keeps state between examples."""

    @given(st.text("ab1-@:[]. ;$`'\n%", max_size=8))
    def test_it_is_never_an_option_or_shell_code(self, text):
        try:
            destination = parse_destination(text)
        except ValueError:
            return
        assert build_ssh_command(destination)[-2:] == ["--", destination.host]
        for part in (destination.host, destination.user):
            assert not part.startswith("-") and not set(part) & set(" ;$`'\n%[]")


async def test_values_stay_text_and_one_login_serves_all_steps(tmp_path):
    values = ["", "a b", "'; exit 3; '", "$(exit 4)", "-n", "\n}\n", "\\", "é"]
    async with open_servers([A], None) as (server,):
        assert await server.run(ECHO, *values, stdin=b"in\0put\n") == "|".join(values) + "|in\0put\n"
        assert await server.run(Step("counting", "wc -c"), stdin=bytes(300_000)) == "300000\n"
        result = await server.attempt(Step("failing", "echo out; echo err >&2; exit 7"))
    assert (result.exit_code, result.stdout, result.stderr) == (7, "out\n", "err\n")
    assert (tmp_path / "logins").read_text() == "\n"
    assert os.listdir(tmp_path / "run") == ["lock"]


async def test_noise_of_the_login_shell_is_skipped(tmp_path):
    (tmp_path / "profile").write_text("printf 'Welcome\\n\\377\\033[1m no line break'; echo fortune >&2\n")
    async with open_servers([A], None) as (server,):
        result = await server.attempt(ECHO, "x")
    assert (result.stdout, result.stderr) == ("x|", "")


@pytest.mark.parametrize("is_needed", [True, False])
async def test_sudo_password_is_in_no_arguments_or_environment(tmp_path, monkeypatch, capsys, is_needed):
    monkeypatch.setenv("FAKE_USER_ID", "1000")
    monkeypatch.setenv("SWARM_SUDO_PASSWORD", PASSWORD)
    if is_needed:
        (tmp_path / "password").write_text(PASSWORD)
    async with open_servers([A], None) as (server,):
        environment = await server.run(Step("listing", "env"))
    assert "FAKE_USER_ID=0" in environment
    seen = [environment, *capsys.readouterr(), *((tmp_path / name).read_text() for name in ("sudo.log", "arguments"))]
    assert "pass word" not in "".join(seen) + (tmp_path / "environment").read_text()


@pytest.mark.parametrize(
    ("password", "cause", "attempts"), [("", "sudo needs a password", 1), ("no", "sudo refused", 2)]
)
async def test_missing_or_wrong_password_is_not_retried(tmp_path, monkeypatch, password, cause, attempts):
    monkeypatch.setenv("FAKE_USER_ID", "1000")
    monkeypatch.setenv("SWARM_SUDO_PASSWORD", password)
    (tmp_path / "password").write_text(PASSWORD)
    with pytest.raises(StepFailed, match=f"admin@a: logging in failed: {cause}") as raised:
        async with open_servers([A], None):
            pass
    assert not isinstance(raised.value, ConnectionLost)
    assert len((tmp_path / "sudo.log").read_text().splitlines()) == attempts


async def test_terminal_is_asked_again_and_a_reconnection_does_not_ask(tmp_path, monkeypatch):
    monkeypatch.setenv("FAKE_USER_ID", "1000")
    (tmp_path / "password").write_text(PASSWORD)
    answers = ["typo", PASSWORD, ""]
    monkeypatch.setattr(session, "is_interactive", lambda: True)
    monkeypatch.setattr(session, "getpass", lambda prompt: answers.pop(0))
    async with open_servers([A, B], None) as (server, _):
        await server.disconnect()
        assert await server.run(ECHO, "x") == "x|"
    assert answers == []


def test_every_failed_login_is_reported_with_its_output_and_remedy(tmp_path, capsys):
    (tmp_path / "profile").write_text("echo 'Please login as the user ubuntu'; echo denied >&2; exit 255\n")

    async def work():
        async with open_servers([A, Destination("b", port=2222)], None):
            pass

    with pytest.raises(SystemExit) as raised:
        run_session(work)
    errors = capsys.readouterr().err
    assert raised.value.code == 1
    assert errors.count("| Please login as the user ubuntu\n  | denied\n") == 2
    assert "`ssh admin@a true`" in errors and "`ssh -p 2222 b true`" in errors


async def test_failure_names_server_step_output_and_remedy_but_no_token():
    async with open_servers([A], None) as (server,):
        with pytest.raises(StepFailed) as raised:
            await server.run(Step("joining", "cat; exit 1", "open the port"), stdin=b"bad SWARM-1-abcdefgh-ijkl")
    assert raised.value.text == "admin@a: joining failed\n| bad SWARM-1-..."
    assert raised.value.details == {"hint": "open the port"}


async def test_failure_on_one_server_does_not_interrupt_the_others():
    finished = []

    async def work(server):
        await server.run(Step("testing", '[ "$1" = b ]'), server.name)
        await server.run(ECHO)
        finished.append(server.name)

    async with open_servers([A, B], None) as servers:
        with pytest.raises(StepFailed, match="admin@a"):
            await for_each(servers, work)
    assert finished == ["b"]


async def test_step_outlives_its_client_and_the_next_client_waits_for_it(tmp_path, capsys):
    slow = Step("waiting", 'cd "$1"; touch began; until [ -e go ]; do sleep 0.02; done; echo more; touch ended')
    async with open_servers([A], None) as (server,), trio.open_nursery() as nursery:
        nursery.start_soon(server.run, slow, str(tmp_path))
        await wait_for_file(tmp_path / "began")
        nursery.cancel_scope.cancel()

    async def release():
        while "waiting for a step" not in capsys.readouterr().err:
            await trio.sleep(0.01)
        (tmp_path / "go").touch()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(release)
        async with open_servers([A], None):
            assert (tmp_path / "ended").exists()


async def test_later_claim_stops_the_earlier_client_but_reading_does_not(tmp_path):
    async with open_servers([A], None) as (first,), open_servers([A], None) as (second,):
        await first.claim()
        await second.run(ECHO)
        (tmp_path / "run/owner").unlink()  # as after a reboot
        await first.run(ECHO)
        await second.claim()
        for attempt in (first.claim, partial(first.run, Step("touching", 'touch "$1"'), str(tmp_path / "touched"))):
            with pytest.raises(StepFailed, match="taken over") as raised:
                await attempt()
            assert not isinstance(raised.value, ConnectionLost)
    assert not (tmp_path / "touched").exists()


async def test_background_process_of_a_step_holds_neither_the_lock_nor_the_step(tmp_path):
    async with open_servers([A], None) as (server,):
        await server.run(Step("starting", 'until [ -e "$1" ]; do sleep 0.02; done &'), str(tmp_path / "go"))
        assert await server.run(ECHO, "x") == "x|"
    (tmp_path / "go").touch()


async def test_step_that_takes_too_long_shows_its_output_so_far(tmp_path):
    slow = Step("installing", 'echo unpacking; until [ -e "$1" ]; do sleep 0.02; done', timeout_s=2)
    async with open_servers([A], None) as (server,):
        with pytest.raises(ConnectionLost, match="takes too long") as raised:
            await server.run(slow, str(tmp_path / "go"))
        (tmp_path / "go").touch()
        assert await server.run(ECHO, "x") == "x|"
    assert raised.value.output == "unpacking\n"


@pytest.mark.parametrize("size", [0, 1, 1_000_000])
async def test_upload_is_private_and_complete(tmp_path, size):
    data, path = os.urandom(size), tmp_path / "new dir/a'file"
    async with open_servers([A], None) as (server,):
        await server.upload(str(path), data)
        await server.run(ECHO)
    assert path.read_bytes() == data and path.stat().st_mode & 0o777 == 0o600
    assert list(path.parent.iterdir()) == [path]


async def test_rest_of_a_failed_upload_is_not_run_as_commands(tmp_path):
    (tmp_path / "profile").write_text("ulimit -f 8\n")
    (tmp_path / "target").write_text("old")
    async with open_servers([A], None) as (server,):
        with pytest.raises(StepFailed, match="uploading target failed"):
            await server.upload(str(tmp_path / "target"), f"\ntouch {tmp_path}/ran\n".encode() * 5000)
    assert not (tmp_path / "ran").exists() and not list(tmp_path.glob("target.*"))
    assert (tmp_path / "target").read_text() == "old"


def test_lines_on_a_terminal_are_erased_before_other_output(monkeypatch):
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setenv("TERM", "xterm")
    progress = Progress(["a", "bb"])
    with progress.share_terminal():
        progress.show("bb", "one")
        progress.show("a", "two\x1b[2J")
        print("note", file=sys.stderr)
    shown = terminal.getvalue().replace("\x1b[?7l", "").replace("\x1b[?7h", "")
    assert shown == "bb: one\n\r\x1b[1A\x1b[Ja:  two\\x1b[2J\nbb: one\n\r\x1b[2A\x1b[Jnote\n"


async def test_caller_can_go_on_without_the_servers_that_fail(tmp_path):
    (tmp_path / "profile").write_text('! grep -qx a "$FAKE/arguments" || exit 255\n')
    failures = []
    async with open_servers([A, B], None, failures) as servers:
        assert [server.destination for server in servers] == [B]
    assert [failure.server for failure in failures] == ["admin@a"]


async def test_steps_ignore_the_cluster_that_the_servers_profile_selects(tmp_path):
    (tmp_path / "profile").write_text("export SWARM_SOCKET=x SWARM_ADDRESS=x SWARM_CONTEXT=x\n")
    async with open_servers([A], None) as (server,):
        assert await server.run(Step("listing", "env | grep ^SWARM_")) == "SWARM_CONTEXT=local\n"


async def test_waiting_for_a_server_that_is_down_uses_up_no_descriptors(tmp_path):
    (tmp_path / "profile").write_text("exit 255\n")
    async with open_connector(None) as connector:
        cluster, counts = Cluster(connector, [], {"id": A}, is_remembered=True), []
        for _ in range(3):
            await cluster.reconnect()
            gc.collect()
            counts.append(len(os.listdir("/proc/self/fd")))
    assert (tmp_path / "logins").read_text() == "\n" * 3 and counts[-1] <= counts[0]


async def test_waiting_for_a_server_does_not_repeat_a_wrong_sudo_password(tmp_path, monkeypatch):
    """Each wrong password counts toward the lockout of the account."""
    monkeypatch.setenv("FAKE_USER_ID", "1000")
    monkeypatch.setenv("SWARM_SUDO_PASSWORD", "wrong")
    (tmp_path / "password").write_text(PASSWORD)
    async with open_connector(None) as connector:
        cluster = Cluster(connector, [], {"id": A}, is_remembered=True)
        await cluster.reconnect()
        await cluster.reconnect()
    assert (tmp_path / "logins").read_text() == "\n" and "sudo refused" in cluster.failures["id"].text


async def test_failed_logins_are_too_rare_for_a_firewall_to_block_them(monkeypatch, autojump_clock):
    """`ufw limit` rejects the sixth connection within 30 seconds, and counts those that it rejects."""

    async def refuse(destination, report):
        attempts.append(trio.current_time())
        raise ShellError(ShellFailure.LOGIN)

    attempts = []
    monkeypatch.setattr(ssh._Connection, "open", refuse)
    shell = SshShell(B, lambda rejections: None, lambda text: None)
    for _ in range(6):
        with pytest.raises(ShellError):
            await shell.claim()
    assert attempts[5] - attempts[0] > 30
