"""What exists of one process task on this machine: its record, its processes and its files, all found by its ID.

A task is what its directory says. So an agent that was killed, or a node that lost its state, can find, kill and delete
a task without knowing what it was for.
"""

from __future__ import annotations

import signal

import trio
from attrs import evolve, frozen

from swarm.executors.base import OUT_OF_MEMORY, Exit, Stream, TemporaryError
from swarm.executors.measuring import Consumption
from swarm.executors.process.layout import Layout
from swarm.executors.process.log_rotation import tend
from swarm.executors.process.process_scan import Census
from swarm.executors.process.record import TaskRecord, parse_record
from swarm.executors.process.shim import is_supervisor
from swarm.executors.process.task_processes import Members
from swarm.executors.process.write_order import Witness
from swarm.ports import threads
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, processes
from swarm.ports.system import task_usage as consumption
from swarm.ports.system.processes import ProcessId, ProcessStat

UNCATCHABLE = (signal.SIGKILL, signal.SIGSTOP)
"""Stop signals that no command can handle. The task is killed at once."""
SHELL_END_S_MAX = 5.0
"""Seconds that the shell has to record the exit code once its command is dead. Then it is killed."""
REMOVE_ROUNDS_MAX = 20
REMOVE_PAUSE_S = 0.05
"""Seconds between attempts to remove a control group, which stays busy for a moment after its last process was
killed."""


@frozen
class Remains:
    """One task on this machine, in the boot named `boot`."""

    layout: Layout
    homes: tuple[cgroups.Home, ...]
    boot: str
    census: Census
    witness: Witness

    def record(self) -> TaskRecord:
        """How far the task got."""
        try:
            return parse_record(disk.read_bytes(self.layout.record))
        except FileNotFoundError:
            return TaskRecord()

    def live_shell(self) -> ProcessId | None:
        """The task's supervising shell, while it runs."""
        shell = self.record().runs_in(self.boot)
        return shell if shell is not None and processes.is_alive(shell) else None

    def has_ended(self) -> bool:
        """Whether the task will no longer write: it ran and ended, or it is gone."""
        record = self.record()
        if record.was_started:
            return self.live_shell() is None
        return not disk.is_directory(self.layout.directory)

    async def adopt(self) -> ProcessId | None:
        """The task's supervising shell, if it was started in this boot. It may have ended.

        If a damaged record does not name the shell, it is found by the task's marks, and recorded again. If none runs,
        what is left of the task is killed.
        """
        record = self.record()
        if record.names_its_shell:
            await trio.lowlevel.checkpoint()
            return record.runs_in(self.boot)
        family = [seen.stat for seen in await self.census.running() if seen.belongs_to(self.layout.task_id)]
        for found in family:
            if found.id.pid == found.session and is_supervisor(processes.command_line(found.id.pid)):
                self._note_again(found, next((stat for stat in family if stat.parent == found.id.pid), None))
                return found.id
        if family:
            await self._members(None).kill()
        return None

    async def ended(self) -> Exit:
        """Wait for the task's end, kill what it left running, and return how it ended."""
        shell = await self.adopt()
        if shell is None:
            return self.record().ending(self.boot)
        await processes.ended(shell)
        left = await self._members(shell).kill()
        processes.reap(shell.pid)
        self.witness.end(self.layout)
        for stream in Stream:
            tend(self.layout, stream, known_size=0)
        exit = self.record().ending(self.boot)
        if exit.code == 0 and left:
            return evolve(exit, detail=_left_text(left))
        if exit.code != 0 and cgroups.lacked_memory(cgroups.existing(self.homes, self.layout.task_id)):
            return evolve(exit, detail=OUT_OF_MEMORY)
        return exit

    async def stop(self, number: int, grace_s: float) -> None:
        """Send the stop signal to the task's process group, wait for the grace period, then kill all of its
        processes."""
        await self.adopt()
        shell = self.live_shell()
        if shell is None:
            return
        if number not in UNCATCHABLE:  # the shell would get it too, and could not record the exit code
            processes.signal_group(shell, number)
            with trio.move_on_after(grace_s):
                await processes.ended(shell)
        await self.kill()

    async def halt(self) -> None:
        """Stop the task as its service demands, because the node is going down. Its exit does not count as its own
        end."""
        if self.live_shell() is not None:
            disk.append_bytes(self.layout.record, b"halted\n")
            record = self.record()
            await self.stop(record.stop_signal, record.stop_grace_s)

    async def keep_to_its_memory(self) -> None:
        """Kill the task if it uses more memory than allowed and only the node enforces that limit."""
        record, shell = self.record(), self.live_shell()
        if shell is None or not record.memory_bytes:
            return
        family = await self._members(shell).find()
        if await threads.run_sync(processes.memory_of, family, record.memory_bytes) > record.memory_bytes:
            disk.append_bytes(self.layout.record, b"exceeded\n")
            await self.kill()

    async def consumption(self) -> Consumption | None:
        """What the task uses; None when it does not run."""
        shell = self.live_shell()
        if shell is None:
            return None
        members = self._members(shell)
        family = await members.find()
        return await threads.run_sync(_consumption, members.group, family, shell)

    async def kill(self) -> None:
        """Kill the task's command. Its shell then records the exit code; if it does not, it is killed too."""
        shell = await self.adopt()
        if shell is None:
            return
        members = self._members(shell)
        await members.kill()
        with trio.move_on_after(SHELL_END_S_MAX):
            await processes.ended(shell)
        if processes.signal_process(shell, signal.SIGKILL):
            await processes.ended(shell)
            await members.kill()
        processes.reap(shell.pid)

    async def remove(self) -> None:
        """Kill the task, and delete its control group and its directory."""
        await self.kill()
        group = cgroups.existing(self.homes, self.layout.task_id)
        for _ in range(REMOVE_ROUNDS_MAX):
            if cgroups.remove(group):
                break
            await trio.sleep(REMOVE_PAUSE_S)
        else:
            raise TemporaryError(f"the control group of task {self.layout.task_id} does not become empty")
        self.witness.end(self.layout)
        try:
            await threads.run_sync(disk.remove_tree, self.layout.directory)
        except OSError as error:
            raise TemporaryError(f"cannot delete {error.filename}: {error.strerror}") from None

    def _note_again(self, shell: ProcessStat, child: ProcessStat | None) -> None:
        """Write again what a damaged record has lost, so that the shell can continue with it."""
        lines = [f"\nboot {self.boot}", f"shell {processes.stat_line(shell.id.pid)}"]
        if child is not None:
            lines.append(f"child {processes.stat_line(child.id.pid)}")
        disk.make_directory(self.layout.directory)
        disk.append_bytes(self.layout.record, "\n".join([*lines, ""]).encode())

    def _members(self, shell: ProcessId | None) -> Members:
        return Members(self.layout.task_id, shell, cgroups.existing(self.homes, self.layout.task_id), self.census)


def _consumption(group: cgroups.TaskGroups, family: list[ProcessId], shell: ProcessId) -> Consumption:
    age_s = consumption.age_s(shell)  # by the clock since boot, which never jumps
    at = age_s + shell.started / consumption.TICKS
    return Consumption(consumption.cpu_s(group, family), consumption.memory_bytes(group, family), at, age_s)


def _left_text(count: int) -> str:
    """Tells users why a program that daemonises itself ends at once."""
    what = (
        "a process that it left in the background was"
        if count == 1
        else f"{count} processes that it left in the background were"
    )
    return f"{what} killed: run the program in the foreground"
