"""Opens TCP connections from an SSH server, over the standard input and output of the system's `ssh`.

The server needs only `dd` and bash, whose /dev/tcp makes the connection: no TCP forwarding, root, or part of swarm.

A command logs in to a server once. That `ssh` is a connection-sharing master, and each TCP connection is one of its
sessions. If the user's configuration keeps a master of its own, that one is used instead, and is left running.

The user is asked questions during at most one login of a command, and only if the main thread is waiting for it, so
that Ctrl-C works and no prompt interrupts other output. Later logins reuse the passphrases. An SSH agent may ask in
a window of its own instead. Only the verbose log of `ssh` shows that wait, during which no other server is tried.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import IO, NamedTuple

from swarm.model.ssh import LOGIN_ACCOUNT, Destination
from swarm.model.ssh_routes import split_manager_address
from swarm.ports.network.connection_race import race_connections
from swarm.ports.network.net import DialError
from swarm.ports.ssh_command import build_ssh_command
from swarm.ports.ssh_processes import SshProcesses
from swarm.ports.ssh_questions import Mailbox, Question, ask_user
from swarm.ports.ssh_relay import MARKER
from swarm.ports.ssh_relay import REMOTE_COMMAND as REMOTE_COMMAND

TIMEOUT_S = 20.0
"""Seconds for a login or for the start of a session, not counting the time that the user takes to answer."""
APPROVAL_TIMEOUT_S = 120.0
"""Seconds in which the user may approve a key. By default, sshd gives up on a login after this time."""
NEXT_SERVER_DELAY_S = 3.0
"""Seconds after which the next server is tried as well. A login takes about ten round trips."""
POLL_INTERVAL_S = 0.003
OUTPUT_BYTES_MAX = 1024 * 1024
"""The amount of output that is read from `ssh` or a login shell."""
ERROR_LINES_MAX = 5
_SSH_FAILURE_CODE = 255
# `ConnectTimeout` is long, because it would include the time in which the user answers a jump host.
_OPTIONS = ("-a", "-oLogLevel=INFO", "-oConnectTimeout=600", "-oServerAliveInterval=5", "-oServerAliveCountMax=5")
_VERBOSE_LINE = re.compile(r"debug\d: |OpenSSH_|Authenticated (to|using) |Transferred: |Bytes per second: ")


class SshFailed(DialError):
    """`ssh` could not log in, or could not start the relay."""

    def __init__(self, destination: Destination, problem: str, remedy: str = "") -> None:
        super().__init__(f"ssh to {destination} failed: {problem}")
        self.remedy = remedy or _suggest_remedy(destination, problem)


def _suggest_remedy(destination: Destination, problem: str) -> str:
    login = destination.format_login()
    if destination.user != LOGIN_ACCOUNT:
        remedy = f"make `{login} bash -c true` succeed, and run the command again"
    else:
        remedy = (
            f"`{login}` must say that your key works; an admin can add the key, and print a login command for the "
            "current managers, with `swarm user invite NAME --ssh-key FILE`"
        )
    if "Connection refused" in problem:
        remedy += (
            "; if earlier commands worked, a firewall may limit logins, as `ufw limit` does: wait 30 seconds, and share "
            "one login by setting ControlMaster, ControlPath and ControlPersist in ~/.ssh/config"
        )
    return remedy


class _Outcome(NamedTuple):
    """An `ssh` that is ready or has ended, and its standard error so far."""

    process: subprocess.Popen[bytes]
    is_ready: bool
    errors: str


class _Answers:
    """The source of answers to the questions of all `ssh` processes. Thread-safe."""

    def __init__(self) -> None:
        self.can_ask = False
        self.can_remember = False
        self.asker: Tunnel | None = None
        """The only tunnel whose questions are put to the user."""
        self.is_key_locked = False
        """Whether a key needed a passphrase or an approval, and did not get it."""
        self._lock = threading.Lock()
        self._passphrases: dict[str, bytes] = {}
        self._answered: set[Question] = set()

    def find(self, tunnel: Tunnel, question: Question) -> bytes | None:
        """Return the answer, or None if there is none. A process that repeats its question has rejected the answer."""
        with self._lock:
            answer = None if question in self._answered else self._passphrases.get(question.text)
            self._answered.add(question)
            if answer is None and self.can_ask and self.asker in (None, tunnel):
                self.asker = tunnel
                answer = ask_user(question)
            if question.is_for_passphrase:
                self.is_key_locked = answer is None
                if answer is not None and self.can_remember:
                    self._passphrases[question.text] = answer
            return answer


class Tunnel:
    """The login to one SSH server. Thread-safe."""

    def __init__(self, destination: Destination, processes: SshProcesses, answers: _Answers) -> None:
        self.destination = destination
        self.has_asked = False
        """Whether `ssh` has prompted, as for a passphrase."""
        self.is_awaiting_approval = False
        """Whether the server has accepted a key, with which `ssh` has yet to sign."""
        self._processes = processes
        self._answers = answers
        self._lock = threading.Lock()
        self._has_logged_in = False
        self._master: subprocess.Popen[bytes] | None = None
        self._control: tuple[str, ...] = ()
        """The options that select this command's master. They are empty if the user's master is used."""

    def log_in(self) -> None:
        """Log in unless that is done. Raises `SshFailed`."""
        with self._lock:
            if self._master is None or self._processes.has_ended(self._master):
                self._master, self._control, self._has_logged_in = None, (), False
                try:
                    self._start_master()
                except OSError as error:
                    raise SshFailed(self.destination, str(error)) from None
                finally:
                    self.is_awaiting_approval = False
                self._has_logged_in = True

    def wait_for_login(self) -> bool:
        """Wait for a login that is in progress, and return whether it has succeeded."""
        with self._lock:
            return self._has_logged_in

    def connect(self, address: str) -> socket.socket:
        """Return a socket that leads from the server to `address`. Raises `DialError`."""
        try:
            host, port = split_manager_address(address)
            local, remote = socket.socketpair()
            with local, remote:
                local.sendall(f"{host} {port}\n".encode())
                is_ready = partial(_skip_to_marker, local, bytearray())
                session = self._run(("-oControlMaster=no", *self._control), REMOTE_COMMAND, is_ready, remote.fileno())
                if session.is_ready:
                    return local.dup()
            problems = [line.rpartition(": ")[2].lower() for line in session.errors.splitlines() if "/dev/tcp/" in line]
            if not problems:
                raise SshFailed(self.destination, _summarize(session.errors) or "the login shell did not run bash")
        except (OSError, ValueError) as error:
            problems = [str(error)]
        raise DialError(f"cannot connect to {address} from {self.destination}: {problems[-1]}")

    def close(self) -> None:
        """Do nothing. `race_connections` calls this on the slower logins, which are kept in case the fastest one fails."""

    def _start_master(self) -> None:
        with tempfile.TemporaryFile() as output:
            self._run(("-G",), stream=output.fileno())
            settings = dict(line.partition(" ")[::2] for line in _read_text(output).splitlines())
        # This setting came with OpenSSH 8.5. Before it, a server's question could pose as the one for a passphrase.
        self._answers.can_remember = "pubkeyacceptedalgorithms" in settings
        if "controlpath" in settings and self._run(("-O", "check")).process.returncode == 0:
            return
        is_persistent = settings.get("controlmaster") == "auto" and settings.get("controlpersist", "no") != "no"
        if "controlpath" in settings and is_persistent:
            login = self._run(("-v",), "true")
            if 0 <= login.process.returncode < _SSH_FAILURE_CODE:
                return
        else:
            path = self._processes.make_path()
            options = ("-v", "-N", "-oControlMaster=yes", "-oControlPersist=no", "-S", path)
            login = self._run(options, is_ready=partial(os.path.exists, path))
            if login.is_ready:
                self._master, self._control = login.process, ("-S", path)
                return
        if "agent refused operation" in login.errors:
            self._answers.is_key_locked = True
        raise SshFailed(self.destination, _summarize(login.errors) or f"exit code {login.process.returncode}")

    def _run(
        self,
        options: Sequence[str],
        remote_command: str = "",
        is_ready: Callable[[], bool] = lambda: False,
        stream: int = subprocess.DEVNULL,
    ) -> _Outcome:
        """Run `ssh`, and answer its questions until it is ready or ends. `stream` is its standard input and output."""
        if self.destination.user == LOGIN_ACCOUNT:  # It has no password, but sshd would ask for one.
            options = (*options, "-oPreferredAuthentications=publickey")
        command = [*build_ssh_command(self.destination, *options, *_OPTIONS), *filter(None, [remote_command])]
        with tempfile.TemporaryFile() as errors, closing(Mailbox(self._processes.make_path())) as mailbox:
            process = self._processes.start(command, mailbox.path, stream, stream, errors)
            waiting_since = time.monotonic()
            try:
                while not (is_done := is_ready()) and not self._processes.has_ended(process):
                    if question := mailbox.take_question():
                        self._answer(question, mailbox)
                        waiting_since = time.monotonic()
                    if "-v" in options and _is_signing(_read_text(errors)) != self.is_awaiting_approval:
                        self.is_awaiting_approval, waiting_since = not self.is_awaiting_approval, time.monotonic()
                    self._check_wait(time.monotonic() - waiting_since, errors)
                    time.sleep(POLL_INTERVAL_S)
            except BaseException:
                self._processes.stop(process)
                raise
            return _Outcome(process, is_done, _read_text(errors))

    def _check_wait(self, waited_s: float, errors: IO[bytes]) -> None:
        """Raise `SshFailed` if the server, or the user who has to approve a key, has taken too long."""
        if self.is_awaiting_approval:
            self.has_asked |= waited_s > NEXT_SERVER_DELAY_S
            if waited_s > APPROVAL_TIMEOUT_S:
                self._answers.is_key_locked = True
                problem = f"the server accepts your key, but the login did not finish within {APPROVAL_TIMEOUT_S:g} s"
                raise SshFailed(self.destination, problem, "if your SSH agent asks, approve the key when you try again")
        elif waited_s > TIMEOUT_S:
            raise SshFailed(self.destination, _summarize(f"{_read_text(errors)}\nno response within {TIMEOUT_S:g} s"))

    def _answer(self, question: Question, mailbox: Mailbox) -> None:
        self.has_asked = True
        answer = self._answers.find(self, question)
        if question.is_notice:
            return
        if answer is None:
            login = self.destination.format_login()
            remedy = (
                f"make `{login} true` work without a question: confirm the host key, or load your key with `ssh-add`"
            )
            raise SshFailed(self.destination, f"nobody can answer its question: {_summarize(question.text)}", remedy)
        mailbox.answer(answer)


class Tunnels:
    """The SSH logins of one command. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._processes: SshProcesses | None = None
        self._tunnels: dict[Destination, Tunnel] = {}
        self._answers = _Answers()

    def open_any(self, destinations: Sequence[Destination]) -> tuple[Tunnel | None, list[SshFailed]]:
        """Log in to the first of the servers that answers. Return its tunnel, or else None and the failures."""
        if shutil.which("ssh") is None:
            return None, [SshFailed(destinations[0], "this machine has no `ssh`", "install OpenSSH's client")]
        answers = self._answers
        answers.can_ask = answers.asker is None and threading.current_thread() is threading.main_thread()
        answers.is_key_locked = False
        attempts = [partial(self._open, destination) for destination in destinations]
        try:
            return race_connections(attempts, NEXT_SERVER_DELAY_S, SshFailed)
        finally:
            answers.can_ask = False

    def close(self) -> None:
        """End the logins, as happens at exit."""
        if self._processes is not None:
            self._processes.close()

    def _open(self, destination: Destination) -> Tunnel:
        if other := self._wait_for_asker() or self._wait_for_approval():
            return other
        if self._answers.is_key_locked:  # sshd locks out a client that abandons several logins in a row.
            raise SshFailed(destination, "not tried")
        with self._lock:
            try:
                self._processes = self._processes or SshProcesses()
            except OSError as error:
                raise SshFailed(destination, str(error)) from None
            tunnel = self._tunnels.setdefault(destination, Tunnel(destination, self._processes, self._answers))
        tunnel.log_in()
        return self._wait_for_asker() or tunnel

    def _wait_for_approval(self) -> Tunnel | None:
        """Wait for the logins whose key the user may be approving, and return one that succeeds."""
        with self._lock:
            tunnels = list(self._tunnels.values())
        return next((tunnel for tunnel in tunnels if tunnel.is_awaiting_approval and tunnel.wait_for_login()), None)

    def _wait_for_asker(self) -> Tunnel | None:
        """Wait for the login whose questions the user is answering, and return it if it succeeds. It beats a faster one."""
        asker = self._answers.asker
        return asker if self._answers.can_ask and asker is not None and asker.wait_for_login() else None


def _skip_to_marker(connection: socket.socket, received: bytearray) -> bool:
    """Read what has arrived, and return whether it ends with the relay's marker. In TLS, the client speaks first."""
    with suppress(BlockingIOError):
        received += connection.recv(OUTPUT_BYTES_MAX, socket.MSG_DONTWAIT)
    del received[: -len(MARKER) - 1]
    return received == f"{MARKER}\n".encode()


def _read_text(file: IO[bytes]) -> str:
    return os.pread(file.fileno(), OUTPUT_BYTES_MAX, 0).decode(errors="replace")


def _is_signing(log: str) -> bool:
    """Return whether a verbose log ends between the acceptance of a key and the result of authenticating with it."""
    return log.rfind("Server accepts key") > log.rfind("Authenticat")


def _summarize(text: str) -> str:
    lines = [line.strip() for line in text.splitlines() if line.strip() and not _VERBOSE_LINE.match(line)]
    return " ".join(lines[-ERROR_LINES_MAX:])
