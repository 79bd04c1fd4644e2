"""Runs `swarm` commands in forks of a server process that has already imported them.

A standalone command spends 90% of its CPU time on imports, and the tests of real clusters run thousands of commands.
Each fork has its own arguments, environment, working directory and standard streams, and exits like the real command. A
daemon that it starts is also a fork. `tests/integration/test_command.py` runs the real command. The chaos, published
port and installation tests start real daemons, as do the benchmarks.

The server receives one message per command, with these file descriptors: the request (JSON), stdin, stdout, stderr, and
a socket for the replies, which are the command's process ID and then its exit code.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import importlib
import json
import os
import pkgutil
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from tempfile import TemporaryFile
from types import SimpleNamespace
from typing import IO, NoReturn

ROOT = Path(__file__).parents[1]
MESSAGE = b"run"
FILES = 5
COMMAND_LINE_BYTES = 8192
"""The space reserved for a daemon's command line. The server pads its own command line to this size."""


def run(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: str, timeout_s: float, inside: tuple[str, ...] = ()
) -> subprocess.CompletedProcess[str]:
    """Run `swarm ARGUMENTS` like `subprocess.run` in text mode. Safe to call from any thread.

    `inside` is a command prefix that enters the namespaces in which the command runs. Each prefix has its own server.
    """
    ours, theirs = socket.socketpair()
    with ours, TemporaryFile() as request, TemporaryFile() as given, TemporaryFile() as out, TemporaryFile() as errors:
        request.write(json.dumps([list(arguments), dict(environment), os.getcwd()]).encode())
        given.write(stdin.encode())
        for file in (request, given):
            file.seek(0)
        with theirs:
            files = [file.fileno() for file in (request, given, out, errors, theirs)]
            socket.send_fds(_server(inside), [MESSAGE], files)
        with ours.makefile() as answers:
            pid = int(answers.readline())
            ours.settimeout(timeout_s)
            try:
                code = int(answers.readline())
            except TimeoutError:
                os.kill(pid, signal.SIGKILL)
                raise subprocess.TimeoutExpired(
                    ["swarm", *arguments], timeout_s, _read_text(out), _read_text(errors)
                ) from None
        return subprocess.CompletedProcess(["swarm", *arguments], code, _read_text(out), _read_text(errors))


def _read_text(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode()


@cache
def _server(inside: tuple[str, ...]) -> socket.socket:
    """Return the socket to this process's fork server, starting it on first use. The server exits with this process."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        number = theirs.fileno()
        command = [*inside, sys.executable, "-m", "tests.warm", str(number), "-" * COMMAND_LINE_BYTES]
        server = subprocess.Popen(command, cwd=ROOT, pass_fds=(number,))

    def end() -> None:
        ours.close()
        server.wait()

    atexit.register(end)
    return ours


# --- the server ---------------------------------------------------------------------------------------------------------
def serve(control: socket.socket) -> None:
    """Fork for each message. Return only in a forked child, which then runs the command."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nothing reaps the intermediate forks that wait for the commands
    while True:
        message, files, _, _ = socket.recv_fds(control, len(MESSAGE), FILES)
        if not message:
            os._exit(0)
        if not os.fork():
            control.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            *given, answers = files
            if (pid := os.fork()) == 0:
                os.close(answers)
                return _set_up_command_process(*given)
            with suppress(BrokenPipeError), socket.socket(fileno=answers) as asker:  # the test may have exited
                asker.sendall(b"%d\n" % pid)
                _, status = os.waitpid(pid, 0)
                asker.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))
            os._exit(0)
        for file in files:
            os.close(file)


def _set_up_command_process(request: int, *standard: int) -> None:
    with open(request, "rb") as file:
        arguments, environment, directory = json.load(file)
    for number, file_number in enumerate(standard):
        os.dup2(file_number, number)
        os.close(file_number)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments


class Daemon:
    """A stand-in for the parts of `subprocess.Popen` that `swarm up --detach` uses. It forks the command to run the daemon."""

    def __init__(
        self, command: Sequence[str], *, stdout: IO[bytes], env: Mapping[str, str], pass_fds: Sequence[int], **_: object
    ) -> None:
        given, pipe = os.pipe()
        self.pid = os.fork()
        if not self.pid:
            os.setsid()
            os.chdir("/")
            for number, file_number in enumerate((given, stdout.fileno(), stdout.fileno())):
                os.dup2(file_number, number)
            for name in os.listdir("/proc/self/fd"):
                if int(name) > 2 and int(name) not in pass_fds:
                    with suppress(OSError):  # the descriptor of the directory listing is already closed
                        os.close(int(name))
            os.environ.clear()
            os.environ.update(env)
            _set_command_line(command)
            sys.argv[1:] = command[3:]  # after `python -m swarm`
            run_command_and_exit()
        os.close(given)
        self.stdin = os.fdopen(pipe, "wb")

    def wait(self) -> int:
        """Wait for the daemon to exit and return its exit code."""
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])

    def send_signal(self, number: int) -> None:
        """Send a signal to the daemon."""
        os.kill(self.pid, number)


def _set_command_line(command: Sequence[str]) -> None:
    """Overwrite the command line that the kernel reports for this process. Tests use it to find daemons."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    begin, end = int(fields[45]), int(fields[46])
    text = b"\0".join(map(os.fsencode, command))
    assert len(text) < end - begin
    ctypes.memset(begin, 0, end - begin)
    ctypes.memmove(begin, text, len(text))


def run_command_and_exit() -> NoReturn:
    """Run the command in `sys.argv`, and exit this process with its exit code."""
    import swarm.__main__

    code = 0
    try:
        swarm.__main__.main()
    except SystemExit as end:
        if isinstance(end.code, str):
            print(end.code, file=sys.stderr)
        code = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:
        traceback.print_exc()
        code = 1
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)  # a normal interpreter shutdown would copy all of the shared memory pages


def main() -> None:
    """Import every command and the daemon, then serve."""
    import swarm.actors.node.daemon
    import swarm.commands
    import swarm.commands.local.daemon

    for module in pkgutil.walk_packages(swarm.commands.__path__, "swarm.commands."):
        importlib.import_module(module.name)
    vars(swarm.commands.local.daemon)["subprocess"] = SimpleNamespace(Popen=Daemon, PIPE=subprocess.PIPE)
    gc.freeze()
    serve(socket.socket(fileno=int(sys.argv[1])))
    run_command_and_exit()


if __name__ == "__main__":
    main()
