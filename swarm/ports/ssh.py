"""Runs scripts as root on a server, through one session of the system's `ssh`.

The user's SSH configuration decides about keys, jump hosts and host key checking. The session needs only standard input
and output: it starts `sh`, becomes root with `sudo` if necessary, and then sends that shell one request at a time. Each
reply is a line that contains a random marker, so whatever a login shell prints is skipped. Nothing is sent before the
previous request has been answered, because a shell reads ahead.

A script writes to files under /run, never to the connection, so it runs to its end even if the client dies. The scripts
of all clients take turns under one lock. A client that is about to change a server *claims* it, after which the scripts
of earlier claimants are refused. Unlike a lock for the whole session, a claim cannot go stale when a laptop disappears.
"""

from __future__ import annotations

import base64
import math
import os
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from enum import Enum, auto
from typing import IO, Protocol

import trio

from swarm.classes import frozen
from swarm.model.ssh import Destination
from swarm.ports.entropy import SystemEntropy
from swarm.ports.ssh_command import build_ssh_command as build_ssh_command
from swarm.ports.ssh_command import build_ssh_environment
from swarm.runtime.scope import run_shielded

LOGIN_TIMEOUT_S = 300.0
"""Seconds for a login, during which a person may have to type a passphrase or check a host key."""
LOGIN_RETRY_DELAY_S = 7.0
"""Seconds between a failed login and the next. `ufw limit` rejects the sixth connection within 30 seconds, and counts the
rejected ones too, so a client that polls a booting server any faster would never be let in.
"""
LOCK_TIMEOUT_S = 1200.0
"""Seconds to wait for another client's script, which may be installing packages."""
SILENCE_TIMEOUT_S = 120.0
"""Seconds to wait for a reply that should be immediate, and for the server to accept each chunk of an upload."""
REPLY_BYTES_MAX = 64 * 1024 * 1024
UPLOAD_CHUNK_BYTES = 64 * 1024
RUN_DIRECTORY = "/run/swarm-ssh"
_REQUIRED_PROGRAMS = "base64 flock head"
_SET_UP = """\
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin:$PATH LC_ALL=C.UTF-8 SWARM_CONTEXT=local
export PATH LC_ALL SWARM_CONTEXT; unset SWARM_SOCKET SWARM_ADDRESS SWARM_TOKEN LANGUAGE; cd /; umask 022
missing=; for name in $programs; do command -v $name >/dev/null || missing="$missing $name"; done
mkdir -p "$dir" && chmod 700 "$dir" || exit
echo "$marker ready$missing"
"""
_RUN = """\
flock -n 9 || { echo "$marker waiting"; flock 9; } || exit
case $claim in take) echo "$owner" >"$dir/owner" ;; keep) [ -s "$dir/owner" ] || echo "$owner" >"$dir/owner" ;; esac
if [ "$claim" = keep ] && [ "$(cat "$dir/owner")" != "$owner" ]; then echo "$marker superseded"; exit 0; fi
echo "$marker started"
printf %s "$input" | base64 -d | sh -c "$script" swarm "$@" >"$dir/$marker.out" 2>"$dir/$marker.err" 9>&-
code=$? out=$(base64 <"$dir/$marker.out" | tr -d '\\n') err=$(base64 <"$dir/$marker.err" | tr -d '\\n')
rm -f "$dir/$marker.out" "$dir/$marker.err"
echo "$marker done $code $out $err"
"""
# If `head` fails, the shell must exit: it would run the rest of the file as commands.
_UPLOAD = """\
mkdir -p "${path%/*}" && part=$(mktemp "$path.part.XXXXXX") || exit
echo "$marker started"
head -c "$size" >"$part" && [ $(wc -c <"$part") = "$size" ] && mv -f "$part" "$path" || { rm -f "$part"; exit 1; }
echo "$marker done"
"""
_READ_OUTPUT = 'echo "$marker output $(tail -q -n 20 "$dir/$old.out" "$dir/$old.err" | base64 | tr -d "\\n")"\n'


@frozen
class Result:
    """The outcome of a script."""

    exit_code: int
    stdout: str = ""
    stderr: str = ""


class ShellFailure(Enum):
    """Why a script has no result."""

    NO_SSH = auto()
    LOGIN = auto()
    NO_SUDO = auto()
    PASSWORD_NEEDED = auto()
    SUDO_REFUSED = auto()
    MISSING_PROGRAMS = auto()
    DISCONNECTED = auto()
    LOCKED = auto()
    SUPERSEDED = auto()
    TIMEOUT = auto()


class ShellError(Exception):
    """A script could not be run, or its result did not arrive. `output` is what `ssh`, `sudo` or the script printed."""

    def __init__(self, failure: ShellFailure, output: str = "") -> None:
        super().__init__(failure.name)
        self.failure = failure
        self.output = output


class Shell(Protocol):
    """A root shell on a server. It logs in whenever it has no connection. Its methods raise `ShellError`."""

    async def run(self, script: str, arguments: Sequence[str], stdin: bytes, timeout_s: float) -> Result:
        """Run a script with `sh -c`. Its arguments are visible in the server's process list, but `stdin` is not."""

    async def upload(self, path: str, data: bytes) -> None:
        """Replace a file atomically, creating its directory. Only root can read the file."""

    async def claim(self) -> None:
        """Wait for any running script of another client. From then on, clients that claimed the server earlier are refused."""

    async def close(self) -> None:
        """End the connection."""


class SshShell:
    """The `Shell` of a real server.

    `ask_password` returns the password for sudo, or None if there is none. Its argument is the number of passwords that
    sudo has rejected. `report` is told what the shell is waiting for.
    """

    def __init__(
        self,
        destination: Destination,
        ask_password: Callable[[int], str | None],
        report: Callable[[str], None],
        run_directory: str = RUN_DIRECTORY,
    ) -> None:
        self._destination = destination
        self._ask_password = ask_password
        self._report = report
        self._run_directory = run_directory
        self._owner = SystemEntropy().new()
        self._is_claimed = False
        self._password: str | None = None
        self._connection: _Connection | None = None
        self._turn = trio.Lock()
        self._next_login_at = -math.inf

    async def run(self, script: str, arguments: Sequence[str], stdin: bytes, timeout_s: float) -> Result:
        async with self._turn:
            return await self._run("keep" if self._is_claimed else "none", script, arguments, stdin, timeout_s)

    async def claim(self) -> None:
        async with self._turn:
            await self._run("keep" if self._is_claimed else "take", ":", (), b"", SILENCE_TIMEOUT_S)
            self._is_claimed = True

    async def upload(self, path: str, data: bytes) -> None:
        async with self._turn:
            connection = await self._connect()
            await connection.request(_assign(path=path, size=str(len(data))) + _UPLOAD)
            for start in range(0, len(data), UPLOAD_CHUNK_BYTES):
                await connection.send(data[start : start + UPLOAD_CHUNK_BYTES])
            if await connection.receive(SILENCE_TIMEOUT_S) != ["done"]:
                raise connection.make_error(ShellFailure.DISCONNECTED)
            connection.is_idle = True

    async def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await run_shielded(connection.close)  # Ctrl-C must not leave the process behind.

    async def _run(self, claim: str, script: str, arguments: Sequence[str], stdin: bytes, timeout_s: float) -> Result:
        connection = await self._connect()
        values = _assign(claim=claim, script=script, input=base64.b64encode(stdin).decode())
        request = f'(\n{values}set -- {shlex.join(arguments)}\n{_RUN}) 9>>"$dir/lock" || exit\n'
        reply = await connection.request(request)
        if reply == ["waiting"]:
            self._report("waiting for a step that another swarm command has started")
            reply = await connection.receive(LOCK_TIMEOUT_S, ShellFailure.LOCKED)
        if reply == ["superseded"]:
            raise ShellError(ShellFailure.SUPERSEDED)
        try:
            _, code, stdout, stderr = await connection.receive(timeout_s, ShellFailure.TIMEOUT)
        except ShellError as error:
            if error.failure is ShellFailure.TIMEOUT:
                error.output = await self._read_output_so_far(connection.marker)
            raise
        connection.is_idle = True
        return Result(int(code), _decode(stdout), _decode(stderr))

    async def _read_output_so_far(self, marker: str) -> str:
        """Return the last lines of a script that is still running, or nothing if the server cannot be asked."""
        with suppress(ShellError):
            connection = await self._connect()
            _, output = await connection.request(_assign(old=marker) + _READ_OUTPUT)
            connection.is_idle = True
            return _decode(output)
        return ""

    async def _connect(self) -> _Connection:
        """Return a connection that is ready for a request. One whose last request failed or was canceled is replaced."""
        if self._connection is None or not self._connection.is_idle or self._connection.has_ended:
            await self.close()
            await trio.sleep_until(self._next_login_at)
            try:
                self._connection = await _Connection.open(self._destination, self._report)
                await self._log_in(self._connection)
            except ShellError:
                self._next_login_at = trio.current_time() + LOGIN_RETRY_DELAY_S
                await self.close()
                raise
        self._connection.is_idle = False
        return self._connection

    async def _log_in(self, connection: _Connection) -> None:
        marker = connection.marker
        _, user_id = await connection.request(f'echo "{marker} user $(id -u)"\n', LOGIN_TIMEOUT_S, ShellFailure.LOGIN)
        if user_id != "0":
            await self._become_root(connection)
        values = _assign(marker=marker, owner=self._owner, dir=self._run_directory, programs=_REQUIRED_PROGRAMS)
        _, *missing = await connection.request(values + _SET_UP)
        if missing:
            raise ShellError(ShellFailure.MISSING_PROGRAMS, f"not found: {', '.join(missing)}")
        connection.forget_output()

    async def _become_root(self, connection: _Connection) -> None:
        """Replace the user's shell with a root shell. `sudo -k` ignores cached credentials, so each call behaves alike."""
        if not await connection.test("command -v sudo >/dev/null"):
            raise ShellError(ShellFailure.NO_SUDO)
        if not await connection.test("sudo -k -n sh -c : </dev/null"):
            await self._find_password(connection)
        # The root shell skips its input up to the marker, so a password that sudo does not read is never run.
        skip = f'while read -r line; do [ "$line" != {connection.marker} ] || break; done'
        root_shell = shlex.quote(f'{skip}; echo "{connection.marker} root"; exec sh')
        await connection.request(f"echo \"{connection.marker} ready\"; exec sudo -k -H -S -p '' sh -c {root_shell}\n")
        await connection.send(os.fsencode(f"{self._password or ''}\n{connection.marker}\n"))
        await connection.receive(SILENCE_TIMEOUT_S, ShellFailure.SUDO_REFUSED, ShellFailure.SUDO_REFUSED)

    async def _find_password(self, connection: _Connection) -> None:
        """Set `_password` to one that sudo accepts."""
        password, rejections = self._password or self._ask_password(0), 0
        while password is not None:
            connection.forget_output()
            # `printf` is built into the shell, so the password is in no process's arguments.
            if await connection.test(f"printf '%s\\n' {shlex.quote(password)} | sudo -k -S -p '' sh -c :"):
                self._password = password
                return
            rejections += 1
            password = self._ask_password(rejections)
        raise connection.make_error(ShellFailure.SUDO_REFUSED if rejections else ShellFailure.PASSWORD_NEEDED)


class _Connection:
    """One `ssh` process, whose other end is a shell."""

    def __init__(self, process: trio.Process, errors: IO[bytes], report: Callable[[str], None]) -> None:
        self.marker = SystemEntropy().new()
        self.is_idle = False
        """Whether the last request has been answered completely."""
        self._process = process
        self._errors = errors
        """The standard error of `ssh`. A file needs no reader, and a shared master connection may keep it open."""
        self._errors_start = 0
        self._report = report
        self._buffer = bytearray()
        self._has_answered = False

    @classmethod
    async def open(cls, destination: Destination, report: Callable[[str], None]) -> _Connection:
        with ExitStack() as on_failure:
            errors = on_failure.enter_context(tempfile.TemporaryFile())
            try:
                process = await trio.lowlevel.open_process(
                    [*build_ssh_command(destination), "exec sh"],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                    env=build_ssh_environment(),
                )
            except FileNotFoundError:
                raise ShellError(ShellFailure.NO_SSH) from None
            on_failure.pop_all()
        return cls(process, errors, report)

    @property
    def has_ended(self) -> bool:
        return self._process.poll() is not None

    async def request(
        self, commands: str, timeout_s: float = SILENCE_TIMEOUT_S, failure: ShellFailure = ShellFailure.DISCONNECTED
    ) -> list[str]:
        """Send commands, and return their first reply. The braces keep the shell from running a part of them."""
        with suppress(ShellError):  # If `ssh` has exited, the rest of its output explains why.
            await self.send(os.fsencode(f"{{\n{commands}}}\n"))
        return await self.receive(timeout_s, failure, failure)

    async def test(self, command: str) -> bool:
        """Return whether a command succeeds."""
        return await self.request(f'{command}; echo "{self.marker} $?"\n', LOGIN_TIMEOUT_S) == ["0"]

    async def send(self, data: bytes) -> None:
        assert self._process.stdin is not None
        try:
            with trio.fail_after(SILENCE_TIMEOUT_S):
                await self._process.stdin.send_all(data)
        except (trio.BrokenResourceError, trio.TooSlowError):
            raise self.make_error(ShellFailure.DISCONNECTED) from None

    async def receive(
        self,
        timeout_s: float,
        on_timeout: ShellFailure = ShellFailure.DISCONNECTED,
        on_end: ShellFailure = ShellFailure.DISCONNECTED,
    ) -> list[str]:
        """Return the words of the next reply."""
        marker = f"{self.marker} ".encode()
        with trio.move_on_after(timeout_s):
            while (start := self._buffer.find(marker)) < 0 or (end := self._buffer.find(b"\n", start)) < 0:
                if not await self._read_some() or len(self._buffer) > REPLY_BYTES_MAX:
                    raise self.make_error(on_end)
            words = self._buffer[start + len(marker) : end].decode(errors="replace").split(" ")
            del self._buffer[: end + 1]
            self._has_answered = True
            return words
        raise self.make_error(on_timeout)

    async def _read_some(self) -> bool:
        """Add to the buffer, and return False at the end of the output. While a login is slow, report what `ssh` says,
        which may be to touch a security key or to open a link.
        """
        assert self._process.stdout is not None
        while True:
            with trio.move_on_after(3):
                data = await self._process.stdout.receive_some()
                self._buffer += data
                return bool(data)
            if not self._has_answered and (lines := self._read_errors().strip().splitlines()):
                self._report(lines[-1])

    def forget_output(self) -> None:
        """Exclude what `ssh` has printed so far, such as a banner, from later error messages."""
        self._errors_start = os.fstat(self._errors.fileno()).st_size

    def make_error(self, failure: ShellFailure) -> ShellError:
        # Output before the first reply may say why the server refuses this user. Later output could contain a secret.
        greeting = "" if self._has_answered else self._buffer[-4096:].decode(errors="replace")
        return ShellError(failure, greeting + self._read_errors())

    def _read_errors(self) -> str:
        start = max(self._errors_start, os.fstat(self._errors.fileno()).st_size - 4096)
        return os.pread(self._errors.fileno(), 4096, start).decode(errors="replace")

    async def close(self) -> None:
        assert self._process.stdin is not None and self._process.stdout is not None
        await self._process.stdin.aclose()
        with trio.move_on_after(2 if self.is_idle else 0):
            await self._process.wait()
        self._process.terminate()
        with trio.move_on_after(2):
            await self._process.wait()
        self._process.kill()
        await self._process.wait()
        await self._process.stdout.aclose()
        self._errors.close()


def _assign(**values: str) -> str:
    """Return shell commands that set variables to these values."""
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in values.items())


def _decode(text: str) -> str:
    return base64.b64decode(text).decode(errors="replace")
