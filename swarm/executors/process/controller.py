"""Drives one process task through this node: prepare, start, wait, stop, remove. Every method may be called again.

The controller remembers nothing about the task. What the task is and how far it got is in its directory, where its
supervising shell writes it. So a controller that the next agent creates knows exactly as much.
"""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

import trio

from swarm.backoff import Backoff
from swarm.executors.base import (
    ExecutorError,
    Exit,
    LogLine,
    LogOptions,
    Running,
    Stream,
    TaskExited,
    TemporaryError,
    Workload,
)
from swarm.executors.exec import Copy, FileStat, Program
from swarm.executors.files import KEPT, hand_over, let_in
from swarm.executors.process.disk_state import Remains
from swarm.executors.process.health import HealthProbe, has_test, rhythm_of
from swarm.executors.process.launch import Launch, stop_signal_number
from swarm.executors.process.layout import Layout
from swarm.executors.process.output import Output
from swarm.executors.process.process_exec import Neighbourhood, ProgramBeside
from swarm.executors.process.process_tag import badge_of
from swarm.executors.process.record import TaskRecord
from swarm.executors.process.shim import RECORD_FD, Stage, is_not_yet_the_command
from swarm.model.specs import STOP_GRACE_S, ProcessSpec
from swarm.ports import probes
from swarm.ports.probes import Probe, ProbeResult
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, processes

START_TIMEOUT_S = 30.0
"""Seconds from the shell's start to the command's exec. That takes a few milliseconds, or seconds on an overloaded
machine."""
POLL_S_MIN = 0.0005
POLL_S_MAX = 0.05
FILE_MODE = 0o400
"""The mode of secrets and configs that name none."""


class ProcessController:
    """The controller of one task; see `executors.base.Controller`."""

    def __init__(
        self,
        workload: Workload,
        spec: ProcessSpec,
        remains: Remains,
        launch: Callable[[], Launch],
        check: Callable[[], Probe],
        started: Callable[[], None],
        ended: Callable[[], None],
        neighbourhood: Neighbourhood,
    ) -> None:
        self._workload = workload
        self._spec = spec
        self._remains = remains
        self._launch = launch
        """Called only to start the task: adopting or removing one must not fail because its program is gone."""
        self._check = check
        """Prepares a run of the task's health check."""
        self._started = started
        self._ended = ended
        self._neighbourhood = neighbourhood
        self._stop_signal = stop_signal_number(spec.stop_signal)
        self._grace_s = STOP_GRACE_S if spec.stop_grace_s is None else max(0.0, spec.stop_grace_s)

    async def prepare(self) -> None:
        """Find the program, so that a user's mistake is known before the start, and create the task's directory."""
        await trio.lowlevel.checkpoint()
        if not self._remains.record().was_started:
            self._furnish(self._launch())

    async def start(self) -> Running:
        """Start the task. Returns once its program runs, and is healthy if it has a health check."""
        if disk.is_file(self._remains.layout.record):
            await self._remains.adopt()
        else:
            await trio.lowlevel.checkpoint()
        note = "" if self._remains.record().was_started else self._spawn()
        record = await self._executed()
        if record.failure:
            raise ExecutorError(self._cannot_execute(record.failure))
        self._started()
        if (watch := self._watch()) is not None:
            await self._refuse_unhealthy(await watch.first_success())
            exit = None if self._remains.live_shell() is not None else await self._remains.ended()
            if exit is not None and exit.code != 0:  # a job may be done before its first check
                raise TaskExited(f"it ended with exit code {exit.code} before it was healthy", exit)
        pid = record.child.pid if record.child is not None else 0
        return Running(pid=pid, handle=self._remains.layout.directory, note=note)

    async def wait(self) -> Exit:
        """How the task ended. Everything that it left running was killed. An unhealthy task is stopped, and raises
        `TaskExited`."""
        await self._remains.adopt()
        if (watch := self._watch()) is not None:
            await self._refuse_unhealthy(await watch.failure())
        exit = await self._remains.ended()
        self._ended()
        if failure := self._remains.record().failure:
            raise ExecutorError(self._cannot_execute(failure))
        return exit

    async def shutdown(self) -> Exit:
        """Send the stop signal to the task's process group, wait for the grace period, then kill all of its
        processes."""
        await self._remains.stop(self._stop_signal, self._grace_s)
        exit = await self._remains.ended()
        self._ended()
        return exit

    async def terminate(self) -> None:
        """Kill all of the task's processes."""
        await self._remains.kill()

    async def remove(self) -> None:
        """Kill the task, and delete its directory, output and control group."""
        await self._remains.remove()
        self._ended()

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        """The task's output, read from its files."""
        layout, witness = self._remains.layout, self._remains.witness
        return Output(layout, options, self._remains.has_ended, partial(witness.sees_more, layout))

    async def run_program(self, program: Program) -> ProgramBeside:
        self._refuse_ended()
        return self._neighbourhood.run(program)

    async def copy(self, copy: Copy) -> ProgramBeside:
        """Read or write files as the task's user."""
        self._refuse_ended()
        return self._neighbourhood.copy(copy)

    async def file_stat(self, path: str) -> FileStat | None:
        return self._neighbourhood.file_stat(path)

    def _refuse_ended(self) -> None:
        if self._remains.live_shell() is None:
            raise ExecutorError("the task does not run")

    def _watch(self) -> HealthProbe | None:
        health = self._spec.health
        return (
            HealthProbe(self._remains, rhythm_of(health), self._ask)
            if health is not None and has_test(health)
            else None
        )

    async def _ask(self, timeout_s: float) -> ProbeResult:
        """Run the health check once. If it cannot be run, it has failed."""
        try:
            return await probes.run(self._check(), timeout_s)
        except ExecutorError as error:
            return ProbeResult(None, str(error))
        except OSError as error:
            return ProbeResult(None, f"it cannot be run: {error.strerror}")

    async def _refuse_unhealthy(self, text: str) -> None:
        """Stop the task if its health check failed; `text` is empty when it did not."""
        if text:
            exit = await self.shutdown()
            raise TaskExited(f"its health check failed: {text}", exit)

    def _spawn(self) -> str:
        """Start the shell unless it runs. Does not wait, so it cannot be cancelled halfway. Returns a note for the
        user."""
        launch = self._launch()
        self._furnish(launch)
        layout = self._remains.layout
        opened: dict[int, int] = {}
        """The open files, by the descriptor that the shell gets for each."""
        try:
            opened[RECORD_FD] = disk.open_append(layout.record)
            if not disk.try_lock(opened[RECORD_FD]):
                return ""
            for descriptor, stream in ((1, Stream.STDOUT), (2, Stream.STDERR)):
                opened[descriptor] = disk.open_append(layout.output(stream))
                if launch.account is not None:  # programs that log to /dev/stdout open the file by its name
                    disk.give_to(layout.output(stream), launch.account.user_id, launch.account.group_id)
            self._remains.witness.begin(layout)
            disk.append_bytes(
                layout.record, f"boot {self._remains.boot}\nstop {self._stop_signal} {self._grace_s:g}\n".encode()
            )
            limits = cgroups.GroupLimits(
                launch.limit_nano_cpus, launch.limit_memory_bytes, launch.limit_pids, launch.limit_swap_bytes
            )
            group = cgroups.create(self._remains.homes, layout.task_id, limits)
            arguments = _stage(launch, layout, group).arguments(processes.catchable_signals())
            if any(text.startswith("memory:") for text in group.unenforced):
                disk.append_bytes(layout.record, f"memory {launch.limit_memory_bytes}\n".encode())
            processes.spawn(processes.Spawn(arguments, launch.env, opened))
        except OSError as error:
            if error.errno == errno.E2BIG:
                raise ExecutorError("its arguments and environment are longer than this machine allows") from None
            why = "no room for more processes" if error.errno == errno.EAGAIN else error.strerror or error
            raise TemporaryError(f"cannot start a process: {why}") from None
        finally:
            disk.close([*opened.values()])
        return _limit_note(group.unenforced)

    def _furnish(self, launch: Launch) -> None:
        """Prepare what the task's user needs, and make it the owner: a working directory, secrets, configs."""
        scratch = self._remains.layout.scratch
        try:
            disk.make_directory(scratch)
            if launch.account is not None:
                disk.give_to(scratch, launch.account.user_id, launch.account.group_id)
        except OSError as error:
            raise TemporaryError(f"cannot make {scratch}: {error.strerror}") from None
        if launch.account is None:
            hand_over(self._workload, user_id=KEPT, group_id=KEPT, mode=FILE_MODE)
            return
        hand_over(self._workload, user_id=launch.account.user_id, group_id=launch.account.group_id, mode=FILE_MODE)
        if launch.account.user_id != 0:  # root has access everywhere
            let_in(self._workload, launch.account.group_id)

    async def _executed(self) -> TaskRecord:
        """The record once the command runs, could not be executed, or lost its shell before that."""
        backoff = Backoff(POLL_S_MIN, POLL_S_MAX, factor=1.5)
        with trio.move_on_after(START_TIMEOUT_S):
            while True:
                record = self._remains.record()
                if record.failure or record.exit_code is not None:
                    return record
                if record.was_started and self._remains.live_shell() is None:
                    return self._remains.record()
                if record.child is not None and not is_not_yet_the_command(processes.command_line(record.child.pid)):
                    await trio.lowlevel.checkpoint()
                    return self._remains.record()
                await trio.sleep(backoff.next_delay_s())
        raise TemporaryError(f"the command was not executed within {START_TIMEOUT_S:g} s: is the machine overloaded?")

    def _cannot_execute(self, why: str) -> str:
        return f"cannot execute {self._spec.command[0]!r}: {why}"


def _stage(launch: Launch, layout: Layout, group: cgroups.TaskGroups) -> Stage:
    return Stage(
        command=launch.command,
        directory=launch.directory or layout.scratch,
        badge=badge_of(layout.task_id),
        open_files=launch.open_files,
        control_groups=group.process_files,
        switch_user=launch.switch_user,
    )


def _limit_note(unenforced: Sequence[str]) -> str:
    notes: list[str] = []
    for text in unenforced:
        controller, _, why = text.partition(": ")
        if controller == "memory":
            notes.append(f"the node checks the memory limit only once a second: {why}")
        else:
            notes.append(f"the {controller} limit is not enforced: {why}")
    return "; ".join(notes)
