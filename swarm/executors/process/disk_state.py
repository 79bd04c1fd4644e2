"""Manages a process task's record file, processes, and other files on this host, given only the task ID.

The task's directory is the source of truth. An agent that was killed, or a node that lost its state, can therefore
find, kill, and delete a task without knowing its spec.
"""

from __future__ import annotations

import signal
from collections.abc import Sequence

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.executors.base import OUT_OF_MEMORY, Exit, Stream, TemporaryError
from swarm.executors.measuring import TaskResourceUsage
from swarm.executors.process.layout import TaskLayout
from swarm.executors.process.log_rotation import maintain_log
from swarm.executors.process.process_scan import ProcessScanner, ScannedProcess
from swarm.executors.process.record import TaskRecord, parse_record
from swarm.executors.process.shim import is_supervisor
from swarm.executors.process.task_processes import TaskProcesses
from swarm.executors.process.write_order import WriteOrderWatcher
from swarm.ports import threads
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, processes, task_usage
from swarm.ports.system.processes import ProcessId, ProcessStat

UNCATCHABLE_SIGNALS = (signal.SIGKILL, signal.SIGSTOP)
"""The signals that a process cannot catch. If a task's stop signal is one of these, the task is killed immediately."""
SHELL_EXIT_TIMEOUT_S = 5.0
"""Seconds that the supervising shell has to record the exit code after the command is killed. After that, the shell is
killed too.
"""
REMOVE_ATTEMPTS_MAX = 20
REMOVE_RETRY_DELAY_S = 0.05
"""Seconds between attempts to remove a cgroup, which stays busy briefly after its last process is killed."""


@frozen
class TaskDiskState:
    """A handle to one process task's on-disk state and processes. `boot` is the current boot ID."""

    layout: TaskLayout
    homes: tuple[cgroups.CgroupParent, ...]
    boot: str
    census: ProcessScanner
    witness: WriteOrderWatcher

    def read_record(self) -> TaskRecord:
        """Read and parse the task's record. Return an empty record if the file does not exist."""
        try:
            return parse_record(disk.read_bytes(self.layout.record))
        except FileNotFoundError:
            return TaskRecord()

    def find_live_shell(self) -> ProcessId | None:
        """Return the task's supervising shell if it is running, otherwise None."""
        shell = self.read_record().get_shell_for_boot(self.boot)
        return shell if shell is not None and processes.is_alive(shell) else None

    def has_ended(self) -> bool:
        """Return True if the task will write no more output, because it has exited or has been removed."""
        record = self.read_record()
        if record.was_started:
            return self.find_live_shell() is None
        return not disk.is_directory(self.layout.directory)

    async def adopt(self) -> ProcessId | None:
        """Return the task's supervising shell if it was started during this boot, even if it has since exited.

        If the record is corrupt and does not identify the shell, the shell is located by the task's process tag or
        environment and recorded again. If no shell is running, the task's remaining processes are killed.
        """
        record = self.read_record()
        if record.has_shell_identity:
            await trio.lowlevel.checkpoint()
            return record.get_shell_for_boot(self.boot)
        task_processes = [seen.stat for seen in await self.census.scan() if seen.belongs_to(self.layout.task_id)]
        for process in task_processes:
            if process.id.pid == process.session and is_supervisor(processes.read_command_line(process.id.pid)):
                self._repair_record(
                    process, next((stat for stat in task_processes if stat.parent == process.id.pid), None)
                )
                return process.id
        if task_processes:
            await self._get_processes(None).kill()
        return None

    async def wait_for_exit(self) -> Exit:
        """Wait for the task to exit, kill any processes that it left behind, and return its exit status."""
        shell = await self.adopt()
        if shell is None:
            return self.read_record().compute_exit_status(self.boot)
        await processes.wait_for_exit(shell)
        leftover_count = await self._get_processes(shell).kill()
        processes.reap(shell.pid)
        self.witness.stop_watching(self.layout)
        for stream in Stream:
            maintain_log(self.layout, stream, known_size=0)
        exit = self.read_record().compute_exit_status(self.boot)
        if exit.code == 0 and leftover_count:
            return evolve(exit, detail=_describe_killed_leftovers(leftover_count))
        if exit.code != 0 and cgroups.was_oom_killed(cgroups.find_task_cgroups(self.homes, self.layout.task_id)):
            return evolve(exit, detail=OUT_OF_MEMORY, is_out_of_memory=True)
        return exit

    async def stop(self, number: int, grace_s: float) -> bool:
        """Send the stop signal to the task's process group, wait for the grace period, then kill all of its
        processes. Return False if the task was not running.
        """
        await self.adopt()
        shell = self.find_live_shell()
        if shell is None:
            return False
        if number not in UNCATCHABLE_SIGNALS:  # the shell would receive it too, and could not record the exit code
            processes.signal_group(shell, number)
            with trio.move_on_after(grace_s):
                await processes.wait_for_exit(shell)
        await self.kill()
        return True

    async def halt(self) -> None:
        """Stop the task with its configured signal and grace period because the node is shutting down. The record notes
        that the task did not exit on its own.
        """
        if self.find_live_shell() is not None:
            disk.append_bytes(self.layout.record, b"halted\n")
            record = self.read_record()
            await self.stop(record.stop_signal, record.stop_grace_s)

    async def enforce_memory_limit(self) -> None:
        """Kill the task if it exceeds a memory limit that no cgroup enforces."""
        record, shell = self.read_record(), self.find_live_shell()
        if shell is None or not record.memory_bytes:
            return
        family = await self._get_processes(shell).find()
        if await threads.run_sync(processes.measure_memory, family, record.memory_bytes) > record.memory_bytes:
            # Record the reason before killing, so that the exit is reported as out of memory.
            disk.append_bytes(self.layout.record, b"exceeded\n")
            await self.kill()

    async def measure_usage(self, seen: Sequence[ScannedProcess] | None = None) -> TaskResourceUsage | None:
        """Return the task's resource usage, or None if it is not running. `seen` is a recent scan to reuse."""
        shell = self.find_live_shell()
        if shell is None:
            return None
        members = self._get_processes(shell)
        family = await members.find(seen)
        return await threads.run_sync(_sample_usage, members.group, family, shell)

    async def kill(self) -> None:
        """Kill the task's command and give its shell time to record the exit code. If the shell does not exit, kill it too."""
        shell = await self.adopt()
        if shell is None:
            return
        members = self._get_processes(shell)
        await members.kill()
        with trio.move_on_after(SHELL_EXIT_TIMEOUT_S):
            await processes.wait_for_exit(shell)
        if processes.signal_process(shell, signal.SIGKILL):
            await processes.wait_for_exit(shell)
            await members.kill()
        processes.reap(shell.pid)

    async def remove(self) -> None:
        """Kill the task, and delete its cgroup and its directory."""
        await self.kill()
        await self._remove_cgroups()
        self.witness.stop_watching(self.layout)
        try:
            await threads.run_sync(disk.remove_tree, self.layout.directory)
        except OSError as error:
            raise TemporaryError(f"cannot delete {error.filename}: {error.strerror}") from None

    async def forget_run(self) -> None:
        """Delete the record and the cgroup of a task that has exited, so that it can start again. Its files are kept."""
        if self.read_record().was_halted:
            raise TemporaryError("the node is shutting down")
        await self.kill()
        await self._remove_cgroups()  # a cgroup remembers that it ran out of memory
        try:
            if disk.is_file(self.layout.record):
                disk.remove_tree(self.layout.record)
        except OSError as error:
            raise TemporaryError(f"cannot delete {error.filename}: {error.strerror}") from None

    async def _remove_cgroups(self) -> None:
        group = cgroups.find_task_cgroups(self.homes, self.layout.task_id)
        for _ in range(REMOVE_ATTEMPTS_MAX):
            if cgroups.remove_task_cgroups(group):
                break
            await trio.sleep(REMOVE_RETRY_DELAY_S)
        else:
            raise TemporaryError(f"cannot remove the cgroup of task {self.layout.task_id}: the cgroup is not empty")

    def _repair_record(self, shell: ProcessStat, child: ProcessStat | None) -> None:
        """Restore the missing lines of a corrupt task record, so that the running supervising shell can be tracked again."""
        # The leading newline terminates a torn last line.
        lines = [f"\nboot {self.boot}", f"shell {processes.read_stat_line(shell.id.pid)}"]
        if child is not None:
            lines.append(f"child {processes.read_stat_line(child.id.pid)}")
        disk.make_directory(self.layout.directory)
        disk.append_bytes(self.layout.record, "\n".join([*lines, ""]).encode())

    def _get_processes(self, shell: ProcessId | None) -> TaskProcesses:
        return TaskProcesses(
            self.layout.task_id, shell, cgroups.find_task_cgroups(self.homes, self.layout.task_id), self.census
        )


def _sample_usage(
    task_cgroups: cgroups.TaskCgroups, process_ids: list[ProcessId], shell: ProcessId
) -> TaskResourceUsage:
    age_s = task_usage.read_process_age_s(shell)  # measured on the monotonic clock since boot
    sampled_at = age_s + shell.started / task_usage.CLOCK_TICKS_PER_S
    return TaskResourceUsage(
        task_usage.read_cpu_s(task_cgroups, process_ids),
        task_usage.read_memory_bytes(task_cgroups, process_ids),
        sampled_at,
        age_s,
    )


def _describe_killed_leftovers(count: int) -> str:
    """Return a message about the `count` leftover processes that were killed when the task exited. It explains why a
    program that daemonizes appears to exit immediately.
    """
    leftovers = "1 background process" if count == 1 else f"{count} background processes"
    return f"killed {leftovers} that outlived the task's command; run the program in the foreground"
