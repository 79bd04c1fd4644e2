"""Implements `swarm stop` and `swarm leave`: ends this machine's daemon and, on request, the processes of its tasks.

Processes run on without the daemon, so they are stopped after it. While it runs, it would start their replacements on
this machine.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path

import typer

from swarm.commands.common import output
from swarm.commands.common.context import ASK_TIMEOUT_S, Context, ExitCode, fail, failing_if_refused, stop
from swarm.ports.clock import monotonic_seconds, pause
from swarm.ports.storage.files import is_in_use
from swarm.runtime.errors import SwarmError
from swarm.wire.client import LocalClient, NoDaemon
from swarm.wire.messages.node import CheckLeave, GetNodeStatus, LeaveCluster, StopNode

STOP_TIMEOUT_S = 60.0
CHECK_TIMEOUT_S = 3.0
"""Seconds to wait for the warnings before leaving. It is short because a node may leave while its managers are down."""
MANAGER_SPARE_S = 60.0
"""Seconds that systemd is asked for beyond the longest grace period: a killed process may take a while to end."""


def stop_node(context: Context, *, processes: bool) -> None:
    """Stop the daemon in order and wait until its process is gone; with `processes`, stop those of its tasks, too.

    With `processes`, it is not an error when no daemon runs.
    """
    try:
        pid = _daemon_of(context)
        context.ask(StopNode())
        _wait_for_end(context.socket, pid)
    except NoDaemon as error:
        if not processes:
            fail(error)
    if processes:
        _stop_processes(Path(context.socket).parent)


def leave(context: Context, force: bool) -> None:
    """Take this node out of its cluster, showing each step. Returns when its process is gone and the directory free, or
    when a daemon on standby could join another cluster."""
    with failing_if_refused():
        pid = _daemon_of(context)
        _confirm_leave(context, force)
        for step in context.stream(LeaveCluster(force=force)):
            if step.done:
                _wait_for_end(context.socket, pid, lambda: _is_on_standby(context))
            output.note(step.text)
            if step.done:
                return
    stop("the daemon ended before it had left the cluster")


def _confirm_leave(context: Context, force: bool) -> None:
    """Warn of data that only this node has. On a terminal, ask before leaving; scripts are never blocked."""
    try:
        warnings = context.ask_quietly(CheckLeave(), CHECK_TIMEOUT_S)
    except SwarmError:
        return  # the daemon or the managers are older, or unreachable; `LeaveCluster` decides whether that matters
    output.warn(warnings)
    if warnings and not force and sys.stdin.isatty() and sys.stderr.isatty():
        output.note("hint: swarm node drain, run on a manager, moves named volumes to other nodes first")
        if not typer.confirm("Leave anyway?", err=True):
            stop("this node stays in the cluster", ExitCode.FAILED)


def _daemon_of(context: Context) -> int:
    """The daemon's process ID as seen from here; 0 when it is in a process namespace that cannot be seen from here.

    Raises `NoDaemon`; any other refusal ends the command.
    """
    try:
        with LocalClient(context.socket) as client:
            reported = client.ask(GetNodeStatus(), timeout_s=ASK_TIMEOUT_S).pid
            seen = client.peer_process()
    except NoDaemon:
        raise
    except SwarmError as error:
        fail(error)
    return reported if seen is None else seen


def _is_on_standby(context: Context) -> bool:
    """Whether the daemon waits for a client of Docker's to create or join a cluster."""
    try:
        return not context.ask_quietly(GetNodeStatus(), ASK_TIMEOUT_S).node_id
    except SwarmError:  # it is ending, or changing
        return False


def _wait_for_end(socket: str, pid: int, is_done: Callable[[], bool] = lambda: False) -> None:
    end = monotonic_seconds() + STOP_TIMEOUT_S
    while monotonic_seconds() < end:
        if not (_is_running(pid) if pid else is_in_use(Path(socket).parent)) or is_done():
            return
        pause(0.02)
    which = f" (process {pid})" if pid else ""
    stop(f"the daemon{which} has not ended after {STOP_TIMEOUT_S:g} s", ExitCode.NOT_CONVERGED)


def _is_running(pid: int) -> bool:
    """Whether the process has not ended; one that only waits for its parent has."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (OSError, IndexError):
        return True


def _stop_processes(state_dir: Path) -> None:
    import trio

    from swarm.executors.process import KIND, ProcessExecutor
    from swarm.ports.service_manager import ask_for_time

    def announce(count: int, grace_s: float) -> None:
        if count:
            ask_for_time(grace_s + MANAGER_SPARE_S)
            output.note(f"stopping {output.tasks(count)}, which may take {grace_s:g} s")

    directory = state_dir / "tasks" / KIND
    if not directory.is_dir():
        return
    if problems := trio.run(ProcessExecutor(str(directory), env=os.environ).halt, announce):
        stop("; ".join(problems), ExitCode.NOT_CONVERGED)
