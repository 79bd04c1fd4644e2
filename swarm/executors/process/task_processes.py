"""Finds and kills all processes of a task, including their descendants, without affecting unrelated processes.

If the task has a cgroup, the cgroup contains them all. Otherwise, a process belongs to the task if it is in the session
of the task's shell, carries the task's process tag (`process_tag.py`), or has the task's ID in its environment. A PID
is trusted only together with the process start time. A session ID is trusted only while the shell exists; after that,
it may belong to another daemon whose session has also lost its leader.
"""

from __future__ import annotations

import signal
from collections.abc import Sequence

import trio

from swarm.backoff import Backoff
from swarm.classes import frozen
from swarm.executors.base import TemporaryError
from swarm.executors.process.process_scan import ProcessScanner, ScannedProcess
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import cgroups, processes
from swarm.ports.system.processes import ProcessId

KILL_ROUNDS_MAX = 50
"""The maximum number of find-and-kill rounds. Each round kills every process that it finds, so after a few rounds only
unkillable processes remain.
"""
KILL_ROUND_DELAY_MAX_S = 0.1


@frozen
class TaskProcesses:
    """The processes of one task, not including the supervising shell that started them."""

    task_id: TaskId
    shell: ProcessId | None
    """The supervising shell, or None if it is unknown and not running."""
    group: cgroups.TaskCgroups
    census: ProcessScanner

    async def find(self, seen: Sequence[ScannedProcess] | None = None) -> list[ProcessId]:
        """Return all of the task's processes that are currently running. `seen` is a recent scan to reuse."""
        if self.group.tracked:
            return await threads.run_sync(self._list_cgroup_processes)
        if seen is None:
            seen = await self.census.scan()
        session = self._find_shell_session()
        return [
            process.stat.id
            for process in seen
            if process.stat.id != self.shell and (process.stat.session == session or process.belongs_to(self.task_id))
        ]

    async def kill(self) -> int:
        """Kill the task's processes, including any that are forked in the meantime, but not the supervising shell.
        Return the number of processes that were found initially.

        Raises `TemporaryError` if a process does not exit, as in uninterruptible disk I/O, or if this node lacks
        permission to kill it.
        """
        backoff, first = Backoff(0.001, KILL_ROUND_DELAY_MAX_S), 0
        for _ in range(KILL_ROUNDS_MAX):
            remaining = await self.find()
            if not remaining:
                return first
            self._send_sigkill(remaining)
            first = first or len(remaining)
            await trio.sleep(backoff.next_delay_s())
        count, verb = ("1 process", "is") if len(remaining) == 1 else (f"{len(remaining)} processes", "are")
        raise TemporaryError(f"{count} of the task {verb} still running after SIGKILL: {_format_pids(remaining)}")

    def _find_shell_session(self) -> int | None:
        leader = None if self.shell is None else processes.stat(self.shell.pid)
        return leader.session if leader is not None and leader.id == self.shell else None

    def _send_sigkill(self, process_ids: list[ProcessId]) -> None:
        denied: list[ProcessId] = []
        if not cgroups.kill_task_processes(self.group):
            for process in process_ids:
                try:
                    processes.signal_process(process, signal.SIGKILL)
                except PermissionError:
                    denied.append(process)
        if denied:
            text = (
                "this node does not run as root and is not permitted to stop processes that switched to "
                f"another user (for example, with sudo): {_format_pids(denied)}"
            )
            raise TemporaryError(text)

    def _list_cgroup_processes(self) -> list[ProcessId]:
        stats = [processes.stat(pid) for pid in cgroups.list_pids(self.group)]
        return [stat.id for stat in stats if stat is not None and stat.is_alive and stat.id != self.shell]


def _format_pids(process_ids: list[ProcessId]) -> str:
    return ", ".join(str(process.pid) for process in process_ids[:10])
