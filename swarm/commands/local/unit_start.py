"""Lets `--detach` start the daemon through the node's systemd unit.

The unit always runs a plain `swarm up`, and systemd cannot pass it arguments. So the command listens on a socket in the
state directory, and starts the unit. The unit's process connects, receives the command's arguments, environment and
join token, and replaces itself with the daemon that `--detach` would have started. That daemon reports its progress
over the same connection.

Nothing is written to a file, and a request is served only once. The token therefore stays off the disk, and a later
restart never repeats an option such as `--force-new-cluster`.
"""

from __future__ import annotations

import fcntl
import json
import os
import select
import socket
import struct
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from attrs import asdict, field

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import ExitCode, exit_with_error
from swarm.ports import service_manager
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.ports.service_manager import UNIT_NAME, UNIT_VARIABLE, find_unit, format_command, run_systemctl
from swarm.ports.storage.files import is_state_dir_in_use
from swarm.ports.storage.paths import NODE_FILE, START_SOCKET_NAME

NOTIFY_FD_VARIABLE = "SWARM_NOTIFY_FD"
POLL_INTERVAL_S = 0.25
SLOW_START_AFTER_S = 10.0
"""Seconds after which the command says that it is still waiting for systemd."""
EXIT_POLLS_MAX = 120
"""How often to ask systemd for the exit code of a daemon that has closed its connection."""
_SYSTEMD_VARIABLE_PREFIXES = (
    "NOTIFY_SOCKET", "LISTEN_", "WATCHDOG_", "INVOCATION_ID", "JOURNAL_STREAM", "SYSTEMD_EXEC_PID", UNIT_VARIABLE,
)  # fmt: skip
"""The variables that describe a process's own unit. The command may have them from another unit."""
_SETTING_VARIABLES = (
    "DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_CONFIG", "DOCKER_AUTH_CONFIG", "SSL_CERT_FILE", "SSL_CERT_DIR",
)  # fmt: skip


@frozen
class StartRequest:
    """The daemon that a command wants to start."""

    arguments: list[str]
    """The arguments that follow `swarm`."""
    environment: dict[str, str] = field(repr=False)
    secret: str = field(repr=False)
    """The line that the daemon reads from its standard input."""
    settings: list[str]
    """The names of the variables in `environment` that the node needs after a restart too."""


@frozen
class UnitDaemon:
    """A daemon that the unit has started for this command."""

    directory: Path
    pid: int
    reports: Iterable[str]

    def stop(self) -> None:
        """Stop the daemon, and keep systemd from starting it again."""
        _stop_unit()

    def wait(self) -> int:
        """Return the exit code of a daemon that is failing, and keep systemd from starting it again."""
        for _ in range(EXIT_POLLS_MAX):
            unit = find_unit(self.directory)
            if unit is None or unit.exit_code is not None or unit.pid != self.pid:
                break
            sleep_blocking(POLL_INTERVAL_S)
        _stop_unit()
        return int(ExitCode.FAILED) if unit is None or unit.exit_code is None else unit.exit_code


@contextmanager
def start_unit(directory: Path, request: StartRequest) -> Iterator[UnitDaemon | None]:
    """Start the daemon through the unit for this existing state directory. Yield None if the caller must start the
    daemon itself.
    """
    with ExitStack() as opened:
        daemon = None
        try:
            if _can_use_unit(directory):
                opened.enter_context(_lock_start(directory))
                # If a daemon is running, the caller's second one fails with the message that names the first.
                if not is_state_dir_in_use(directory):
                    connection = opened.enter_context(_start_and_send(directory, request))
                    reports = opened.enter_context(connection.makefile())
                    daemon = UnitDaemon(directory, _read_peer(connection)[0], reports)
        except OSError as error:
            _note_fallback(str(error))
        yield daemon


def _can_use_unit(directory: Path) -> bool:
    unit = find_unit(directory)
    if unit is None or not unit.is_this_installation or _is_in_other_network_namespace():
        return False
    if service_manager.is_stopped_at_logout():
        _note_fallback("it would stop when you log out; `loginctl enable-linger` prevents that")
        return False
    return True


def _note_fallback(reason: str) -> None:
    output.note(f"warning: starting the daemon outside systemd, because {UNIT_NAME} cannot be used: {reason}")


def _is_in_other_network_namespace() -> bool:
    """Return True if the unit's daemon would not have this command's network, as under `ip netns exec`."""
    try:
        return os.readlink("/proc/self/ns/net") != os.readlink("/proc/1/ns/net")
    except OSError:
        return False


@contextmanager
def _lock_start(directory: Path) -> Iterator[None]:
    """Keep other commands from starting or stopping the unit while this one starts it."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _start_and_send(directory: Path, request: StartRequest) -> socket.socket:
    """Start the unit, send the request to its process, and return the connection. If that fails, stop the unit and
    raise `OSError`.
    """
    path = directory / START_SOCKET_NAME
    # A daemon that systemd is restarting in a loop must not take the request and then be stopped.
    _stop_unit()
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            path.unlink(missing_ok=True)
            listener.bind(str(path))
            listener.listen()
            run_systemctl("start", "--no-block")
            connection = _accept_daemon(listener, directory)
            connection.sendall(json.dumps(asdict(request)).encode() + b"\n")
            return connection
        except BaseException as error:
            _stop_unit()
            if isinstance(error, KeyboardInterrupt):
                exit_with_error("interrupted before the node was ready; the daemon was stopped")
            raise
        finally:
            path.unlink(missing_ok=True)


def _accept_daemon(listener: socket.socket, directory: Path) -> socket.socket:
    slow_at: float | None = monotonic_seconds() + SLOW_START_AFTER_S
    while True:
        unit = find_unit(directory)
        # A daemon connects before it locks the directory, so one that holds the lock will not connect later.
        has_given_up = unit is None or not unit.is_busy or unit.is_waiting_to_restart or is_state_dir_in_use(directory)
        if select.select([listener], [], [], POLL_INTERVAL_S)[0]:
            connection, _ = listener.accept()
            if _is_same_user(connection):
                return connection
            connection.close()
        elif has_given_up and (directory / NODE_FILE).exists():
            raise OSError(f"it failed to start; see `{format_command('systemctl')} status swarm`")
        elif has_given_up:
            raise OSError(
                "it did not start; if an earlier release printed it, replace it with the output of `swarm unit`"
            )
        elif slow_at is not None and monotonic_seconds() > slow_at:
            slow_at = None
            output.note(
                f"waiting for systemd to start {UNIT_NAME}; `{format_command('systemctl')} list-jobs` shows why"
            )


def _stop_unit() -> None:
    """Stop the unit, and clear its failures, which count toward systemd's limit on starts."""
    for command in ("stop", "reset-failed"):
        with suppress(OSError):
            run_systemctl(command)


def _read_peer(connection: socket.socket) -> tuple[int, int]:
    """Return the process ID and the user ID of the other end."""
    pid, user_id, _group_id = struct.unpack("3I", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return pid, user_id


def _is_same_user(connection: socket.socket) -> bool:
    return _read_peer(connection)[1] == os.geteuid()


def serve_start_request(directory: Path) -> None:
    """If a command is waiting for the unit to start, replace this process with the daemon that it asks for."""
    with ExitStack() as opened:
        connection = opened.enter_context(socket.socket(socket.AF_UNIX))
        try:
            connection.connect(str(directory / START_SOCKET_NAME))
            if not _is_same_user(connection):
                return
            request = StartRequest(**json.loads(opened.enter_context(connection.makefile("rb")).readline()))
        except (OSError, ValueError):
            return  # No command is waiting, or it was killed.
        _warn_about_temporary_settings(connection, request)
        reader, writer = os.pipe()
        os.set_blocking(writer, False)  # An input that overflows the pipe is no token, and may be cut off.
        os.write(writer, request.secret.encode() + b"\n")
        os.dup2(reader, 0)
        connection.set_inheritable(True)
        environment = merge_environments(os.environ, request.environment)
        environment[NOTIFY_FD_VARIABLE] = str(connection.fileno())
        os.execve(sys.executable, [sys.executable, "-P", "-m", "swarm", *request.arguments], environment)


def list_settings(environment: Mapping[str, str], own_sockets: Iterable[str]) -> list[str]:
    """Return the names of the variables that select the node's engine, its registry credentials or its trusted CAs."""
    from swarm.ports.network.engine_net import DEFAULT_ADDRESS, strip_own_docker_host

    effective = strip_own_docker_host(environment, own_sockets)
    return [name for name in _SETTING_VARIABLES if effective.get(name, "") not in ("", "default", DEFAULT_ADDRESS)]


def _warn_about_temporary_settings(connection: socket.socket, request: StartRequest) -> None:
    """Tell the command which of its settings the unit lacks. Only the unit's process knows the unit's environment."""
    if names := [name for name in request.settings if os.environ.get(name) != request.environment[name]]:
        text = (
            f"warning: the daemon loses {', '.join(names)} when systemd restarts it; to prevent that, run "
            f"`{format_command('systemctl')} edit swarm`, and add `Environment=NAME=VALUE` under `[Service]`"
        )
        with suppress(OSError):
            connection.sendall(json.dumps({"waiting": text}).encode() + b"\n")


def merge_environments(of_unit: Mapping[str, str], of_command: Mapping[str, str]) -> dict[str, str]:
    """Return the daemon's environment. As without systemd, it has the command's variables, such as DOCKER_HOST."""
    passed = {name: value for name, value in of_command.items() if not name.startswith(_SYSTEMD_VARIABLE_PREFIXES)}
    return {**of_unit, **passed}
