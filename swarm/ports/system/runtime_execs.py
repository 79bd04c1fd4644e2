"""Ends the container runtime's attempts to start a process in a paused container.

If a container is paused while a health probe or an exec process starts, `runc exec` waits for its frozen child. The shim of
containerd 1.6.20, which Debian 12 has, then answers no request, including the one to unpause. The container stays frozen
until that `runc` ends.
"""

from __future__ import annotations

import logging
import signal

from swarm.ports.system import processes

log = logging.getLogger("swarm.volumes")


def is_runtime_exec(command_line: bytes, container_id: str) -> bool:
    """Return whether this is the command with which containerd starts a process in the container."""
    *options, last = command_line.removesuffix(b"\0").split(b"\0")
    return last == container_id.encode() and {b"exec", b"--process", b"--detach", b"--pid-file"} <= {*options}


def kill_runtime_execs(container_id: str) -> None:
    """Kill each `runc exec` for the container that has not started its command yet, together with its children.

    containerd reports a killed runtime with the container's previous error. If that says "paused", `swarm exec` retries,
    so a surviving child would run the command a second time.
    """
    running = list(processes.iter_processes())
    for runtime in (it.id for it in running if is_runtime_exec(processes.read_command_line(it.id.pid), container_id)):
        children = [it.id for it in running if it.parent == runtime.pid]
        if not children or not all(map(_is_runtime_init, children)):
            continue
        try:
            for process in (*children, runtime):
                processes.signal_process(process, signal.SIGKILL)
        except PermissionError:
            pids = " ".join(str(process.pid) for process in (*children, runtime))
            log.warning("container %.12s stays paused; run `sudo kill -9 %s`", container_id, pids)
        else:
            log.warning("aborted a health probe or exec that kept container %.12s paused", container_id)


def _is_runtime_init(process: processes.ProcessId) -> bool:
    """Return whether this is `runc init`, which replaces itself with the command once it has entered the container."""
    return processes.read_command_line(process.pid).rpartition(b"/")[2] == b"runc\0init\0"
