"""Hands a typed command to a copy of this machine's daemon, where everything that commands need is loaded already.

Loading the parser and the model takes ten times as long as a request. So the daemon forks for each command, and the fork runs
it with this process's standard streams, directory, environment and rights (`ports/system/likeness.py`). This process waits,
passes signals on, and ends with the same code. It runs the command itself where there is no copy: without a
daemon, beside one of another version or with other rights, and for what starts, stops or outlives a daemon.

It imports next to nothing: even `socket` and `signal` would take half as long as the interpreter's start.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # typeshed has only `signal`
import os
import sys
from _socket import AF_UNIX, SCM_RIGHTS, SO_PEERCRED, SOCK_STREAM, SOL_SOCKET, socket

import swarm
from swarm.ports.storage.home import COPIES_NAME, SOCKET_NAME, default_state_path

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import FrameType

OWN_PROCESS = frozenset(
    {
        "up",
        "join",
        "stop",
        "leave",
        "backup",
        "restore",
        "ui",
        "top",
        "login",
        "log",
        "docker-socket",
        "drill",
        "replay",
    }
)
"""They start or end the daemon, or run an event loop, which a copy of the daemon has already."""
ANSWER_S = 2.0
"""Seconds for a copy to answer. After it, this process runs the command."""
PASSED_ON = (
    _signal.SIGINT,
    _signal.SIGWINCH,
    _signal.SIGTERM,
    _signal.SIGHUP,
    _signal.SIGQUIT,
    _signal.SIGUSR1,
    _signal.SIGUSR2,
)
LENGTH_BYTES = 4
STANDARD = (0, 1, 2)
START = b"s"


def ran(arguments: Sequence[str]) -> bool:
    """Whether a copy of the daemon ran the command. If one did, this process ends with its exit code instead."""
    if arguments and arguments[0] in OWN_PROCESS:
        return False
    path = _named(arguments) or os.environ.get("SWARM_SOCKET") or os.path.join(default_state_path(), SOCKET_NAME)
    connection = socket(AF_UNIX, SOCK_STREAM)
    try:
        copy = _copy(connection, copies_path(path), arguments)
    except (OSError, ValueError):  # no daemon, or arguments that are no text: left to the ordinary way
        copy = 0
    if not copy:
        connection.close()
        return False
    passed_on = _pass_on(copy)
    try:
        connection.settimeout(None)
        connection.sendall(START)  # without this, nothing happens: no command runs twice
        code = connection.recv(16)
    except OSError:
        code = b""
    if not code and passed_on:  # it ended as this process would have
        _signal.signal(passed_on[-1], _signal.SIG_DFL)
        os.kill(os.getpid(), passed_on[-1])
    if not code:
        sys.stderr.write("error: the command was killed, and may have taken effect: check before repeating it\n")
        sys.stderr.flush()
    os._exit(int(code or 1))


def _named(arguments: Sequence[str]) -> str:
    """What stands after `--socket`. Any daemon of this user will do: its copy reads the command anew."""
    for this, following in zip(arguments, [*arguments[1:], ""]):  # noqa: B905  # of one length
        if this.startswith("--socket"):
            return this.partition("=")[2] or following
    return ""


def _copy(connection: socket, path: str, arguments: Sequence[str]) -> int:
    """The process ID of a copy that is ready to run the command; 0 if the daemon makes none."""
    connection.settimeout(ANSWER_S)
    connection.connect(path)
    if not _is_own(connection):
        return 0
    request = _request(arguments)
    sent = connection.sendmsg([request], [(SOL_SOCKET, SCM_RIGHTS, _integers(STANDARD))])
    connection.sendall(request[sent:])
    return int(connection.recv(16) or 0)


def copies_path(socket_path: str) -> str:
    """The socket beside a daemon's local one at which it makes copies."""
    return os.path.join(os.path.dirname(socket_path), COPIES_NAME)


def identity() -> str:
    """What a daemon must have in common with a command's process for its copy to run the same code."""
    return f"{swarm.__version__} {swarm.__file__} {sys.prefix} {sys.getfilesystemencoding()}"


def _is_own(connection: socket) -> bool:
    """Whether the daemon is this user's: nobody else gets the environment and the terminal."""
    credentials = connection.getsockopt(SOL_SOCKET, SO_PEERCRED, 12)
    return int.from_bytes(credentials[4:8], sys.byteorder) == os.geteuid()


def _request(arguments: Sequence[str]) -> bytes:
    """What `Request.read` in `actors/node/forks.py` reads."""
    streams = (f"{stream.encoding} {stream.errors}" for stream in (sys.stdin, sys.stdout, sys.stderr))
    texts = [identity(), *streams, str(len(arguments)), *arguments]
    fields = [*map(os.fsencode, texts), *(name + b"=" + value for name, value in os.environb.items())]
    body = b"\0".join(fields)
    return len(body).to_bytes(LENGTH_BYTES, "big") + body


def _integers(numbers: Sequence[int]) -> bytes:
    """As an array of the C type `int`."""
    return b"".join(number.to_bytes(4, sys.byteorder) for number in numbers)


def _pass_on(copy: int) -> list[int]:
    """Pass signals on to the copy from here on, which are added to what is returned. When this process is killed, the copy sees
    that it has gone."""
    passed_on: list[int] = []

    def tell(number: int, frame: FrameType | None) -> None:
        passed_on.append(number)
        _kill(copy, number)

    def stop(number: int, frame: FrameType | None) -> None:
        _kill(copy, _signal.SIGSTOP)
        os.kill(os.getpid(), _signal.SIGSTOP)
        _kill(copy, _signal.SIGCONT)

    for number in (*PASSED_ON, _signal.SIGTSTP):
        if _signal.getsignal(number) != _signal.SIG_IGN:  # as for background jobs of a script
            _signal.signal(number, stop if number == _signal.SIGTSTP else tell)
    return passed_on


def _kill(process: int, number: int) -> None:
    try:
        os.kill(process, number)
    except ProcessLookupError:
        pass
