"""Implements `swarm stop` and `swarm leave`, which stop the local daemon and, on request, its tasks' processes.

Task processes keep running when the daemon exits. They are stopped only after the daemon, because a running daemon
would start replacements on this host.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from swarm.commands.common import output
from swarm.commands.common.confirmation import confirm
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    Context,
    ExitCode,
    exit_on_error,
    exit_with_error,
    fail,
)
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, poll_locally, wait_for
from swarm.ports.storage.files import is_state_dir_in_use
from swarm.runtime.errors import SwarmError
from swarm.wire.client import LocalClient, NoDaemon
from swarm.wire.messages.node import CheckLeave, GetNodeStatus, LeaveCluster, StopNode

STOP_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.02
LEAVE_CHECK_TIMEOUT_S = 3.0
"""Seconds to wait for the safety check that produces warnings before a node leaves. The timeout is short because a node
must be able to leave while its managers are down.
"""
SYSTEMD_MARGIN_S = 60.0
"""Extra seconds requested from systemd beyond the longest grace period, since a killed process may take a while to exit."""


def stop_node(context: Context, *, processes: bool) -> None:
    """Stop the daemon gracefully and wait until its process has exited.

    With `processes`, also stop its proxy, its tasks' processes and its interim DNS resolver; it is then not an error if no
    daemon is running.
    """
    try:
        pid = _get_daemon_pid(context)
        context.ask(StopNode())
        _wait_for_exit(context.socket, pid)
    except NoDaemon as error:
        if not processes:
            fail(error)
    if processes:
        _stop_proxy(Path(context.socket).parent)
        try:
            _stop_processes(Path(context.socket).parent)
        finally:
            _stop_interim_resolver(Path(context.socket).parent)


def leave(context: Context, force: bool, *, is_confirmed: bool = False) -> None:
    """Remove this node from its cluster, printing each step.

    Return once the daemon has exited and released its state directory, or is back on standby and can join another
    cluster.
    """
    with exit_on_error():
        pid = _get_daemon_pid(context)
        question = "`swarm node drain` on a manager moves named volumes to other nodes first. Leave anyway?"
        confirm(_fetch_leave_warnings(context), question, is_confirmed=force or is_confirmed)
        for step in context.stream(LeaveCluster(force=force)):
            if step.done:
                _wait_for_exit(context.socket, pid, lambda: _is_on_standby(context))
            output.note(step.text)
            if step.done:
                return
    exit_with_error("the daemon exited before it had left the cluster")


def _fetch_leave_warnings(context: Context) -> tuple[str, ...]:
    """Describe the data that exists only on this node."""
    try:
        return context.ask_or_raise(CheckLeave(), LEAVE_CHECK_TIMEOUT_S)
    except SwarmError:
        return ()  # The daemon or the managers are older or unreachable. `LeaveCluster` decides whether that matters.


def _get_daemon_pid(context: Context) -> int:
    """Return the daemon's PID in this PID namespace, or 0 if it is not visible from here.

    Raises `NoDaemon` if no daemon is running, and exits on any other error.
    """
    try:
        with LocalClient(context.socket) as client:
            reported = client.ask(GetNodeStatus(), timeout_s=DAEMON_REQUEST_TIMEOUT_S).pid
            seen = client.get_daemon_pid()
    except NoDaemon:
        raise
    except SwarmError as error:
        fail(error)
    return reported if seen is None else seen


def _is_on_standby(context: Context) -> bool:
    """Return True if the daemon is waiting for a Docker client to create or join a cluster."""
    try:
        return not context.ask_or_raise(GetNodeStatus(), DAEMON_REQUEST_TIMEOUT_S).node_id
    except SwarmError:  # The daemon is exiting or restarting.
        return False


def _wait_for_exit(socket: str, pid: int, is_done: Callable[[], bool] = lambda: False) -> None:
    def check() -> Status:
        # If the PID is not visible from here, watch whether the state directory is still in use.
        is_running = _is_running(pid) if pid else is_state_dir_in_use(Path(socket).parent)
        return Pending() if is_running and not is_done() else Done()

    subject = "the shutdown of the daemon" + (f" (process {pid})" if pid else "")
    # Ctrl-C leaves `stop --processes` unfinished, because this command stops the tasks after the daemon exits.
    goal = Goal(subject, "see the daemon's log", survives_interrupt=False)
    wait_for(poll_locally(check, POLL_INTERVAL_S), lambda status: status, WaitOptions(timeout_s=STOP_TIMEOUT_S), goal)


def _is_running(pid: int) -> bool:
    """Return True if the process is still running. A zombie counts as exited."""
    from swarm.ports.system import processes

    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass
    status = processes.stat(pid)
    return status is None or status.is_alive  # /proc may hide the processes of other users


def _stop_proxy(state_dir: Path) -> None:
    import trio

    from swarm.ports.ingress.haproxy import HAProxy
    from swarm.ports.ingress.proxy import ProxyError

    try:
        trio.run(HAProxy(state_dir, os.environ.get("XDG_RUNTIME_DIR", "")).stop)
    except ProxyError as error:
        output.warn([f"the proxy may still be running: {error}"])  # the tasks must be stopped regardless


def _stop_interim_resolver(state_dir: Path) -> None:
    import trio

    from swarm.ports.system.dns_handover import stop_interim_resolver, stop_standby_resolver

    trio.run(stop_interim_resolver, state_dir)
    trio.run(stop_standby_resolver, state_dir)


def _stop_processes(state_dir: Path) -> None:
    import trio

    from swarm.executors.process import KIND, ProcessExecutor
    from swarm.ports.service_manager import extend_timeout

    def announce(count: int, grace_s: float) -> None:
        if count:
            extend_timeout(grace_s + SYSTEMD_MARGIN_S)
            output.note(f"stopping {output.format_task_count(count)}, which may take {grace_s:g} s")

    directory = state_dir / "tasks" / KIND
    if not directory.is_dir():
        return
    if problems := trio.run(ProcessExecutor(str(directory), env=os.environ).halt, announce):
        exit_with_error("; ".join(problems), ExitCode.NOT_CONVERGED)
