"""Finds and kills every process of a task, including all descendants, and no others.

If the task has a control group, the group holds them all. Otherwise a process belongs to the task if it is in the
session of the task's shell, or carries one of the task's marks: its number (`badge`), or its variable in the
environment. A process ID is trusted only together with the start time. A session is trusted only while its shell
exists. After that, its number may be that of another daemon, whose session has also lost its leader.
"""

from __future__ import annotations

import signal

import trio
from attrs import frozen

from swarm.backoff import Backoff
from swarm.executors.base import TemporaryError
from swarm.executors.process.process_scan import Census
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import cgroups, processes
from swarm.ports.system.processes import ProcessId

KILL_ROUNDS_MAX = 50
"""Searches for survivors. Each round kills all that it finds, so after a few rounds only processes that cannot die are
left."""
KILL_ROUND_PAUSE_S_MAX = 0.1


@frozen
class Members:
    """The processes of one task, started below a supervising shell, which does not count as one."""

    task_id: TaskId
    shell: ProcessId | None
    """None when the shell is unknown and does not run."""
    group: cgroups.TaskGroups
    census: Census

    async def find(self) -> list[ProcessId]:
        """All processes that run now."""
        if self.group.tracked:
            return await threads.run_sync(self._in_group)
        seen = await self.census.running()
        session = self._session()
        return [
            found.stat.id
            for found in seen
            if found.stat.id != self.shell and (found.stat.session == session or found.belongs_to(self.task_id))
        ]

    async def kill(self) -> int:
        """Kill the processes, and those that they start in the meantime, until none is left. The shell is spared.
        Returns how many there were at first.

        Raises `TemporaryError` when a process does not die, as in an uninterruptible wait for a disk, or may not be
        killed.
        """
        backoff, first = Backoff(0.001, KILL_ROUND_PAUSE_S_MAX), 0
        for _ in range(KILL_ROUNDS_MAX):
            found = await self.find()
            if not found:
                return first
            self._kill_these(found)
            first = first or len(found)
            await trio.sleep(backoff.next_delay_s())
        raise TemporaryError(f"{len(found)} processes of the task do not end although they were killed: {_pids(found)}")

    def _session(self) -> int | None:
        leader = None if self.shell is None else processes.stat(self.shell.pid)
        return leader.session if leader is not None and leader.id == self.shell else None

    def _kill_these(self, found: list[ProcessId]) -> None:
        spared: list[ProcessId] = []
        if not cgroups.kill(self.group):
            for process in found:
                try:
                    processes.signal_process(process, signal.SIGKILL)
                except PermissionError:
                    spared.append(process)
        if spared:
            text = (
                "this node does not run as root and may not stop processes that switched to another user, as with "
                f"sudo: {_pids(spared)}"
            )
            raise TemporaryError(text)

    def _in_group(self) -> list[ProcessId]:
        stats = [processes.stat(pid) for pid in cgroups.members(self.group)]
        return [found.id for found in stats if found is not None and found.is_alive and found.id != self.shell]


def _pids(found: list[ProcessId]) -> str:
    return ", ".join(str(process.pid) for process in found[:10])
