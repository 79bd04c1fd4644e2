"""Implements `swarm up` and `swarm join`, which start the local node.

Both run the daemon in this process. With `--detach`, the command re-executes itself as a separate process in its own
session, which logs to the state directory. Through an inherited pipe, that process reports what it is waiting for, that
it is ready, or why it failed, so that the original command can print this and exit with the right code. If the node has
a systemd unit, systemd starts that process instead (`unit_start.py`).
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import BinaryIO

from swarm.commands.cluster.external_ca import make_cacert_absolute
from swarm.commands.cluster.locks import AUTOLOCK_NOTICE
from swarm.commands.common import output
from swarm.commands.common.context import (
    ExitCode,
    direct_suggestions,
    exit_with_error,
    exit_with_usage_error,
    get_exit_code,
    read_secret,
)
from swarm.commands.local.hide_secrets import is_in_process_list
from swarm.commands.local.options import (
    StartOptions,
    build_node_config,
    check_address,
    make_path_absolute,
    validate_options,
)
from swarm.commands.local.unit_start import (
    NOTIFY_FD_VARIABLE,
    StartRequest,
    list_settings,
    serve_start_request,
    start_unit,
)
from swarm.ports import service_manager
from swarm.ports.storage.paths import DOCKER_SOCKET_NAME, LOG_NAME, NODE_FILE, SOCKET_NAME, START_SOCKET_NAME
from swarm.ports.system.memory import collect_import_garbage, discard_generated_source
from swarm.runtime.errors import SwarmError

PATH_FLAGS = ("--state-dir", "--docker-socket", "--cert")
STANDBY_MESSAGE = "no cluster yet: waiting for `docker swarm init` or `docker swarm join` at unix://{}"
LOCKED_MESSAGE = "this manager is locked, and waits for the unlock key"
UNLOCK_HINT = (
    "run `swarm unlock{}` to enter the key; to see the key, run `swarm unlock-key` on a manager that is not locked"
)


def start_node(options: StartOptions, detach: bool) -> None:
    """Start the local node, creating a new cluster on the first start."""
    validate_options(options)
    direct_suggestions(str(options.directory / SOCKET_NAME))
    if detach:
        _start_detached(options, secret=None)
        return
    if NOTIFY_FD_VARIABLE not in os.environ:
        serve_start_request(options.directory)
        if service_manager.UNIT_VARIABLE in os.environ and not (options.directory / NODE_FILE).exists():
            _decline_start(options.directory)
            return
    _run_in_foreground(options, address=None, token=None)


def _decline_start(directory: Path) -> None:
    """End a start by systemd that has no node to run, as after a failed join. Only a command may create a cluster."""
    (directory / START_SOCKET_NAME).unlink(missing_ok=True)
    output.note(f"there is no node in {directory}: create one with `swarm up --detach` or `swarm join --detach`")
    service_manager.notify_ready()  # Otherwise systemd counts the exit as a failure, and tries again.


def start_detached_node(options: StartOptions) -> None:
    """Start the local node as `swarm up --detach` would, on behalf of another command."""
    values = {
        "--state-dir": str(options.directory),
        "--listen": options.listen,
        "--advertise": options.advertise,
        "--executor": options.executor,
        "--refuse": options.refuse,
        "--docker-socket": options.docker_socket,
        "--docker-group": options.docker_group,
        "--docker-mounts": options.docker_mounts,
        "--http": options.http,
        "--log-level": options.log_level,
    }
    arguments = [f"{flag}={value}" for flag, value in values.items() if value is not None]
    arguments += [f"--label={label}" for label in options.labels or ()]
    arguments += [f"--generic-resource={resource}" for resource in options.generic or ()]
    _start_detached(options, secret=None, command=["up", *arguments])


def join_cluster(options: StartOptions, address: str, token: str | None, detach: bool) -> None:
    """Join the local node to a cluster."""
    validate_options(options)
    direct_suggestions(str(options.directory / SOCKET_NAME))
    check_address("HOST:PORT", address)
    _hide_literal_token(token)
    secret = read_secret(token, "SWARM_TOKEN", "--token")
    if not secret:
        exit_with_usage_error(
            "--token is missing: run `swarm token worker` on a manager to get the token, and pass it as "
            "--token -, @FILE or SWARM_TOKEN"
        )
    if detach:
        _start_detached(options, secret=secret)
    else:
        os.environ.pop("SWARM_TOKEN", None)
        _run_in_foreground(options, address=address, token=secret)


def _hide_literal_token(token: str | None) -> None:
    """Hide a join token that is still visible in the process list, by re-executing the command and passing the token
    through a pipe. See `hide_secrets.py`.
    """
    if not token or token == "-" or token.startswith("@") or not is_in_process_list(token):
        return
    reader, writer = os.pipe()
    os.write(writer, token.encode() + b"\n")
    os.close(writer)
    os.set_inheritable(reader, True)
    source = f"@/dev/fd/{reader}"
    arguments = [
        source if argument == token else f"--token={source}" if argument == f"--token={token}" else argument
        for argument in sys.argv[1:]
    ]
    os.execv(sys.executable, [sys.executable, "-P", "-m", "swarm", *arguments])  # -P: no imports from the cwd


def _run_in_foreground(options: StartOptions, address: str | None, token: str | None) -> None:
    """Run the daemon in this process until it is stopped."""
    collect_import_garbage()
    from swarm.actors.context import JoinTarget

    discard_generated_source()
    from swarm.actors.node.daemon import run_daemon

    service_manager.take_notify_address()
    notify = _make_startup_notifier()
    config = build_node_config(options, None if address is None or token is None else JoinTarget(address, token))
    try:
        run_daemon(config, options.log_level, notify)
    except SwarmError as error:
        hint = error.details.get("hint", "")
        notify({"error": error.text, "hint": hint, "exit": str(int(_get_startup_exit_code(error)))})
        exit_with_error(error.text, _get_startup_exit_code(error), hint)
    service_manager.notify_ready()  # Otherwise systemd restarts a daemon that was stopped while it started.


def _make_startup_notifier() -> Callable[[dict[str, str]], None]:
    """Return a function that reports the daemon's startup progress. A detached daemon reports to its parent command. A
    foreground daemon prints to the terminal.
    """
    number = os.environ.pop(NOTIFY_FD_VARIABLE, None)
    if number is None:
        return _print_status
    os.set_inheritable(int(number), False)
    pipe = os.fdopen(int(number), "w", buffering=1)

    def notify(report: dict[str, str]) -> None:
        try:
            pipe.write(json.dumps(report) + "\n")
        except OSError:
            pass  # The command is no longer waiting.

    return notify


def _print_status(report: dict[str, str]) -> None:
    if "standby" in report:
        output.note(STANDBY_MESSAGE.format(report["standby"]))
    if "waiting" in report:
        output.note(report["waiting"])
    if "locked" in report:
        output.note(f"{LOCKED_MESSAGE}: {UNLOCK_HINT.format(report['locked'])}")
    if "ready" in report:
        _announce_ready(report)


def _announce_ready(report: dict[str, str]) -> None:
    output.note(f"node {report['hostname']} ({report['ready'][: output.SHORT_ID_LENGTH]}) is ready as {report['role']}")
    if report.get("new_cluster"):
        output.note(
            f"a new cluster was created; `swarm token worker{report['socket_hint']}` shows how to add workers, "
            f"`swarm token manager{report['socket_hint']}` shows how to add managers"
        )
    if report.get("autolock"):
        output.note(AUTOLOCK_NOTICE.format(report["socket_hint"]))


def _start_detached(options: StartOptions, secret: str | None, command: list[str] | None = None) -> None:
    """Run `command`, by default the current command line, in the background without `--detach`. Report its progress
    until it is ready.
    """
    from swarm.ports.storage.files import ensure_state_dir, open_log
    from swarm.ports.storage.foreign_files import check_no_foreign_files

    directory = options.directory
    arguments = _build_daemon_arguments(command or sys.argv[1:])
    # Pass the token on standard input, to keep it out of the daemon's arguments and environment.
    if secret is not None:
        arguments += ["--token", "-"]
    environment = {name: value for name, value in os.environ.items() if name != "SWARM_TOKEN"}
    settings = list_settings(environment, (options.docker_socket or "", str(directory / DOCKER_SOCKET_NAME)))
    request = StartRequest(arguments, environment, secret or "", settings)
    try:
        check_no_foreign_files(directory)  # Check before creating anything there.
        ensure_state_dir(directory)
        with start_unit(directory, request) as daemon:
            if daemon is not None:
                journal = f"`{service_manager.format_command('journalctl')} -u swarm`"
                _relay_startup_status(daemon.reports, daemon.stop, daemon.wait, journal)
                return
        log = open_log(directory, LOG_NAME)
    except SwarmError as error:
        exit_with_error(error.text, _get_startup_exit_code(error), error.details.get("hint", ""))
    with log:
        _start_child(request, log, directory / LOG_NAME)


def _start_child(request: StartRequest, log: BinaryIO, log_path: Path) -> None:
    """Start the daemon as a child of this process, and report its progress until it is ready."""
    reader, writer = os.pipe()
    child = subprocess.Popen(
        [sys.executable, "-m", "swarm", *request.arguments],
        stdin=subprocess.PIPE,
        stdout=log,
        stderr=log,
        env={**request.environment, NOTIFY_FD_VARIABLE: str(writer)},
        pass_fds=(writer,),
        start_new_session=True,
        cwd="/",
    )
    os.close(writer)
    assert child.stdin is not None, "the daemon's stdin must be a pipe"
    with child.stdin as pipe:
        pipe.write(request.secret.encode() + b"\n")
    with os.fdopen(reader) as reports:
        _relay_startup_status(reports, lambda: child.send_signal(signal.SIGTERM), child.wait, str(log_path))


def _build_daemon_arguments(arguments: list[str]) -> list[str]:
    """Return the arguments without `--detach` and `--token`, and with relative paths made absolute."""
    result: list[str] = []
    rest = iter(arguments)
    for argument in rest:
        if argument in ("--detach", "-d") or argument.startswith("--token="):
            continue
        if argument == "--token":
            next(rest, None)
        elif argument == "--external-ca":
            result += [argument, make_cacert_absolute(next(rest, ""), make_path_absolute)]
        elif argument.startswith("--external-ca="):
            result.append(f"--external-ca={make_cacert_absolute(argument.partition('=')[2], make_path_absolute)}")
        elif argument in PATH_FLAGS:
            result += [argument, make_path_absolute(next(rest, ""))]
        elif (flag := argument.partition("=")[0]) in PATH_FLAGS:
            result.append(f"{flag}={make_path_absolute(argument.partition('=')[2])}")
        else:
            result.append(argument)
    return result


def _relay_startup_status(lines: Iterable[str], stop: Callable[[], None], wait: Callable[[], int], log: str) -> None:
    """Print the starting daemon's reports until it is ready or has failed. `wait` returns the daemon's exit code."""
    try:
        for line in lines:
            report = json.loads(line)
            if "error" in report:
                wait()
                exit_with_error(report["error"], ExitCode(int(report["exit"])), report["hint"])
            if "waiting" in report:
                output.note(report["waiting"])
            if "ready" in report:
                _announce_ready(report)
                return
            if "standby" in report:
                output.note(STANDBY_MESSAGE.format(report["standby"]))
                return
            if "locked" in report:
                exit_with_error(LOCKED_MESSAGE, ExitCode.LOCKED, UNLOCK_HINT.format(report["locked"]))
            if "late" in report:
                hint = "the daemon keeps trying; check it with `swarm status`, or stop it with `swarm stop`"
                exit_with_error(
                    f"the node is running but not ready yet: {report['late']}", ExitCode.NOT_CONVERGED, hint
                )
    except KeyboardInterrupt:
        stop()
        wait()
        exit_with_error("interrupted before the node was ready; the daemon was stopped")
    code = wait()
    exit_with_error(f"the daemon exited before it was ready (exit code {code})", hint=f"{log} has the details")


def _get_startup_exit_code(error: SwarmError) -> ExitCode:
    """Return the exit code for a failed start. A failed disk write is a local failure, not an unreachable cluster."""
    from swarm.ports.storage.files import StateDirError
    from swarm.ports.storage.raft_log.store import LogWriteFailed
    from swarm.ports.storage.task_store import TaskStoreFailed

    of_this_machine = isinstance(error, StateDirError | LogWriteFailed | TaskStoreFailed)
    return ExitCode.FAILED if of_this_machine else get_exit_code(error)
