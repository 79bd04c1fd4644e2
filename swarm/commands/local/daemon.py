"""Implements `swarm up` and `swarm join`, which start this machine's node.

They run the daemon in this process. With `--detach` they start themselves again as a separate process in its own
session, which writes to the state directory's log. Through an inherited pipe it reports what it waits for, that it is
ready, or why it gave up, so that the command that was typed can say so and exit with the right code.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from swarm.commands.cluster.external_ca import with_absolute_cacert
from swarm.commands.cluster.locks import KEEP_THE_KEY
from swarm.commands.common import output
from swarm.commands.common.context import ExitCode, exit_of, read_secret, stop, usage
from swarm.commands.local.hide_secrets import is_in_process_list
from swarm.commands.local.options import StartOptions, absolute, check, check_address, config_of
from swarm.ports.storage.paths import LOG_NAME
from swarm.runtime.errors import SwarmError

NOTIFY_ENVIRONMENT = "SWARM_NOTIFY_FD"
PATH_FLAGS = ("--state-dir", "--docker-socket", "--cert")
STANDBY = "no cluster yet: waiting for `docker swarm init` or `docker swarm join` at unix://{}"
LOCKED = "this manager is locked, and waits for the unlock key"
HOW_TO_UNLOCK = "swarm unlock{} asks for it; swarm unlock-key shows it on a manager that is not locked"


def up(options: StartOptions, detach: bool) -> None:
    """Start this machine's node; the first time, create a new cluster."""
    check(options)
    if detach:
        _start_detached(options, secret=None)
    else:
        _run(options, address=None, token=None)


def join(options: StartOptions, address: str, token: str | None, detach: bool) -> None:
    """Join this machine to a cluster."""
    check(options)
    check_address("HOST:PORT", address)
    _hide_typed_token(token)
    secret = read_secret(token, "SWARM_TOKEN", "--token")
    if not secret:
        usage(
            "--token is missing: swarm token worker on a manager shows it; give it as --token -, @FILE or SWARM_TOKEN"
        )
    if detach:
        _start_detached(options, secret=secret)
    else:
        os.environ.pop("SWARM_TOKEN", None)
        _run(options, address=address, token=secret)


def _hide_typed_token(token: str | None) -> None:
    """Run the command again with the token in a pipe if it could not be hidden where it was typed (see `hiding`)."""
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
    os.execv(sys.executable, [sys.executable, "-P", "-m", "swarm", *arguments])  # -P: nothing from this directory


def _run(options: StartOptions, address: str | None, token: str | None) -> None:
    """Run the daemon in this process until it is stopped."""
    from swarm.actors.context import JoinTarget
    from swarm.actors.node.daemon import run_daemon

    notify = _notifier()
    config = config_of(options, None if address is None or token is None else JoinTarget(address, token))
    try:
        run_daemon(config, options.log_level, notify)
    except SwarmError as error:
        hint = error.details.get("hint", "")
        notify({"error": error.text, "hint": hint, "exit": str(int(_exit_of(error)))})
        stop(error.text, _exit_of(error), hint)


def _notifier() -> Callable[[dict[str, str]], None]:
    """A function that reports to the command that detached this daemon, or else to a person at the terminal."""
    number = os.environ.pop(NOTIFY_ENVIRONMENT, None)
    if number is None:
        return _tell_person
    os.set_inheritable(int(number), False)
    pipe = os.fdopen(int(number), "w", buffering=1)

    def tell(news: dict[str, str]) -> None:
        try:
            pipe.write(json.dumps(news) + "\n")
        except OSError:
            pass  # the command no longer waits

    return tell


def _tell_person(news: dict[str, str]) -> None:
    if "standby" in news:
        output.note(STANDBY.format(news["standby"]))
    if "waiting" in news:
        output.note(news["waiting"])
    if "locked" in news:
        output.note(f"{LOCKED}: {HOW_TO_UNLOCK.format(news['locked'])}")
    if "ready" in news:
        _announce(news)


def _announce(news: dict[str, str]) -> None:
    output.note(f"node {news['hostname']} ({news['ready'][: output.SHORT_ID]}) is ready as {news['role']}")
    if news.get("new_cluster"):
        output.note(
            f"a new cluster was created; `swarm token worker{news['socket_hint']}` shows how to add workers, "
            f"`swarm token manager{news['socket_hint']}` managers"
        )
    if news.get("autolock"):
        output.note(KEEP_THE_KEY.format(news["socket_hint"]))


def _start_detached(options: StartOptions, secret: str | None) -> None:
    """Start this very command again without `--detach`, and report on it until it is ready."""
    from swarm.ports.storage.files import open_log
    from swarm.ports.storage.foreign_files import refuse_foreign

    directory = options.directory
    try:
        refuse_foreign(directory)  # before the log is created there
        log = open_log(directory, LOG_NAME)
    except SwarmError as error:
        stop(error.text, _exit_of(error), error.details.get("hint", ""))
    reader, writer = os.pipe()
    arguments = _without_detach_and_token(sys.argv[1:])
    if secret is not None:
        arguments += ["--token", "-"]
    environment = {**os.environ, NOTIFY_ENVIRONMENT: str(writer)}
    environment.pop("SWARM_TOKEN", None)
    with log:
        child = subprocess.Popen(
            [sys.executable, "-m", "swarm", *arguments],
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            env=environment,
            pass_fds=(writer,),
            start_new_session=True,
            cwd="/",
        )
    os.close(writer)
    assert child.stdin is not None, "it was opened as a pipe"
    with child.stdin as pipe:
        pipe.write((secret or "").encode() + b"\n")
    with os.fdopen(reader) as news:
        _report(news, child, directory / LOG_NAME)


def _without_detach_and_token(arguments: list[str]) -> list[str]:
    """The typed arguments without `--detach` and `--token T`; relative paths become absolute."""
    kept: list[str] = []
    rest = iter(arguments)
    for argument in rest:
        if argument in ("--detach", "-d") or argument.startswith("--token="):
            continue
        if argument == "--token":
            next(rest, None)
        elif argument == "--external-ca":
            kept += [argument, with_absolute_cacert(next(rest, ""), absolute)]
        elif argument.startswith("--external-ca="):
            kept.append(f"--external-ca={with_absolute_cacert(argument.partition('=')[2], absolute)}")
        elif argument in PATH_FLAGS:
            kept += [argument, absolute(next(rest, ""))]
        elif (flag := argument.partition("=")[0]) in PATH_FLAGS:
            kept.append(f"{flag}={absolute(argument.partition('=')[2])}")
        else:
            kept.append(argument)
    return kept


def _report(news: Iterable[str], child: subprocess.Popen[bytes], log: Path) -> None:
    """Show what the starting daemon reports, until it is ready or has given up."""
    try:
        for line in news:
            report = json.loads(line)
            if "error" in report:
                child.wait()
                stop(report["error"], ExitCode(int(report["exit"])), report["hint"])
            if "waiting" in report:
                output.note(report["waiting"])
            if "ready" in report:
                _announce(report)
                return
            if "standby" in report:
                output.note(STANDBY.format(report["standby"]))
                return
            if "locked" in report:
                stop(LOCKED, ExitCode.LOCKED, HOW_TO_UNLOCK.format(report["locked"]))
            if "late" in report:
                hint = "the daemon keeps trying; see swarm status, or end it with swarm stop"
                stop(f"the node is running but not ready yet: {report['late']}", ExitCode.NOT_CONVERGED, hint)
    except KeyboardInterrupt:
        child.send_signal(signal.SIGTERM)
        child.wait()
        stop("interrupted before the node was ready; it was stopped")
    code = child.wait()
    stop(f"the daemon ended before it was ready (exit code {code})", hint=f"{log} has the details")


def _exit_of(error: SwarmError) -> ExitCode:
    """The exit code of a failed start. A disk that refuses a write is this machine's failure, not an unreachable
    cluster."""
    from swarm.ports.storage.files import StateDirError
    from swarm.ports.storage.raft_log.store import LogWriteFailed
    from swarm.ports.storage.task_store import TaskStoreFailed

    of_this_machine = isinstance(error, StateDirError | LogWriteFailed | TaskStoreFailed)
    return ExitCode.FAILED if of_this_machine else exit_of(error)
