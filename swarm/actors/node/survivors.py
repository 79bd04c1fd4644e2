"""Takes over the processes that outlived the previous daemon, so that it does not matter how that daemon was started.

A daemon that was started by hand leaves its plain processes and its proxy in the cgroup of a login session. systemd
would signal them all at once at shutdown, or even at logout.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path

from swarm.executors.process import KIND, ProcessExecutor
from swarm.ports import oom
from swarm.ports.ingress.location import find_proxy_directory
from swarm.ports.ingress.proxy_process import find_log_writers, find_processes
from swarm.ports.storage.files import is_state_dir_in_use
from swarm.ports.storage.paths import PROXY_LOG_NAME
from swarm.ports.system import unit_cgroup

log = logging.getLogger(__name__)

MOVE_ROUNDS_MAX = 5
"""The maximum number of searches. A process may fork between being found and being moved."""


async def adopt_survivors(state_dir: Path) -> None:
    """Protect the node's proxy from the OOM killer, and move all of its processes into this daemon's unit, if any."""
    try:
        if is_state_dir_in_use(state_dir):
            return  # The processes belong to a running daemon, and this one is about to fail.
        for pid in _list_proxy_processes(state_dir):
            oom.protect_process(pid)
    except OSError:
        return  # Opening the state directory reports the problem.
    if (unit := unit_cgroup.find_unit_cgroup()) is None:
        return
    try:
        for _ in range(MOVE_ROUNDS_MAX):
            unit_cgroup.move_processes(kept := unit_cgroup.list_kept_processes(unit), unit)
            unit_cgroup.move_processes(outside := await list_outside_processes(state_dir, os.getpid()), unit)
            if not kept and not outside:
                return
    except OSError as error:
        log.warning(
            "plain processes or the proxy stay in the login session that started them, and end with it (%s); "
            "to restart them under systemd, run `swarm stop --processes` and `swarm up --detach`",
            error.strerror,
        )


async def list_outside_processes(state_dir: Path, daemon_pid: int) -> list[int]:
    """Return the node's processes that are in the cgroup of an earlier daemon."""
    found = _list_proxy_processes(state_dir)
    if (directory := state_dir / "tasks" / KIND).is_dir():
        for shell, members in (await ProcessExecutor(str(directory), env={}).list_processes()).items():
            # A task with limits has its own cgroup. Besides, any process can imitate a task's markers to escape a limit.
            origin = unit_cgroup.read_cgroup(shell)
            found += [*(pid for pid in members if unit_cgroup.read_cgroup(pid) == origin), shell]
    own = unit_cgroup.read_cgroup(daemon_pid)
    return [pid for pid in found if unit_cgroup.read_cgroup(pid) != own]


def _list_proxy_processes(state_dir: Path) -> list[int]:
    directory = find_proxy_directory(state_dir, os.environ.get("XDG_RUNTIME_DIR", ""))
    if directory is None or not (pids := [process.id.pid for process in find_processes(directory)]):
        return []
    origins = set(map(unit_cgroup.read_cgroup, pids))
    writers = find_log_writers(state_dir / PROXY_LOG_NAME)
    return [*(pid for pid in writers if unit_cgroup.read_cgroup(pid) in origins), *pids]
