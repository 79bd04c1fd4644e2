"""Runs tasks as plain processes on Linux. Needs nothing but a POSIX shell.

A task belongs to its own supervising shell (`shim`), not to the agent. If the agent is killed and started again, it
finds the task's directory and continues (`remains`).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress

import trio
from attrs import evolve

from swarm.executors.base import ExecutorContext, ExecutorError, ExecutorUnavailable, Stream, TemporaryError, Workload
from swarm.executors.capabilities import Stray
from swarm.executors.lease_guards import Guarding
from swarm.executors.measuring import Consumption
from swarm.executors.process.controller import ProcessController
from swarm.executors.process.disk_state import Remains
from swarm.executors.process.launch import TASK_ID_VARIABLE, Launch, prepare_check, prepare_launch
from swarm.executors.process.layout import Layout
from swarm.executors.process.log_rotation import tend
from swarm.executors.process.process_exec import Neighbourhood
from swarm.executors.process.process_scan import Census
from swarm.executors.process.process_tag import badge_of
from swarm.executors.process.shim import RECORD_FD, SHELL, is_supervisor
from swarm.executors.process.write_order import Witness
from swarm.executors.template import expand_workload
from swarm.model.ids import NodeId, TaskId, is_id
from swarm.model.process_limits import LIMIT_PLUGIN
from swarm.model.specs import HealthCheck, NodeDescription, Platform, ProcessSpec
from swarm.ports import probes, threads
from swarm.ports.probes import Probe
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, machine, processes
from swarm.ports.system.guards import Marks
from swarm.ports.system.pid_capacity import ProcessRoom, process_room

KIND = "process"
TEND_PERIOD_S = 1.0
"""Seconds between visits to each output. This is the precision of a line's time, and limits how far an output may
exceed its size limit."""
ENDED_CHECK_PERIODS = 60
"""How often to look for tasks that ended unnoticed, in visits. It costs more than checking a size."""
TASKS_PER_BREATH = 64


NODE_ID_VARIABLE = "SWARM_NODE_ID"
TASK_NAME_VARIABLE = "SWARM_TASK_NAME"


class ProcessExecutor(Guarding):
    """Runs tasks as processes in `directory`; see `executors.base.Executor`."""

    kind = KIND

    def __init__(
        self,
        directory: str,
        *,
        env: Mapping[str, str],
        homes: tuple[cgroups.Home, ...] | None = None,
        open_files: int = 0,
        node_id: NodeId | None = None,
        room: ProcessRoom | None = None,
    ) -> None:
        """`env` is the node's own environment. Tasks get PATH, language and time zone from it.

        `homes` are the control groups to use: None for all that this machine allows, empty for none. `open_files`: see
        `ExecutorContext`. `room`: None for this machine's.
        """
        super().__init__()
        self._directory = directory
        self._env = env
        self._open_files = open_files
        self._node_id = node_id
        self._homes = cgroups.homes() if homes is None else homes
        self._room = process_room(cgroups.hierarchies()) if room is None else room
        self._boot = processes.boot_id()
        self._census = Census()
        self._witness = Witness()
        self._tended: dict[TaskId, dict[Stream, int]] = {}
        """Tasks that may still write, with the last known size of each output."""
        self._weighed: set[TaskId] = set()
        """Tasks whose memory only this executor limits."""
        disk.make_directory(directory)

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """`base` with the limits that are enforced here, and with this machine's platform, CPUs and memory where `base`
        lacks them."""
        await trio.lowlevel.checkpoint()
        own = machine.describe()
        limits = cgroups.enforceable(self._homes)
        resources = evolve(
            base.resources,
            nano_cpus=base.resources.nano_cpus or own.nano_cpus,
            memory_bytes=base.resources.memory_bytes or own.memory_bytes,
        )
        platform = Platform(base.platform.architecture or own.architecture, base.platform.os or own.os)
        return evolve(
            base,
            platform=platform,
            resources=resources,
            executors=tuple(sorted({*base.executors, KIND})),
            plugins=tuple(sorted({*base.plugins, *((LIMIT_PLUGIN, f"{KIND}/{name}") for name in limits)})),
        )

    def controller(self, workload: Workload) -> ProcessController:
        """The controller of a process task. Raises `ExecutorError` for another runtime, a wrong placeholder or a wrong
        signal."""
        expanded = expand_workload(workload)
        spec = expanded.spec.task.runtime
        if not isinstance(spec, ProcessSpec):
            raise ExecutorError(f"the process executor cannot run a {workload.spec.task.runtime_kind} task")
        if not spec.command or not spec.command[0]:
            raise ExecutorError("the service has no command")
        remains = self._remains(workload.task_id)

        def launch() -> Launch:
            found = prepare_launch(expanded, spec, self._env, remains.layout.scratch, self._open_files)
            if text := self._room.shortage():
                raise TemporaryError(text)
            return found

        def groups() -> tuple[str, ...]:
            return cgroups.existing(self._homes, workload.task_id).process_files

        def check() -> Probe:
            return prepare_check(expanded, spec, self._env, remains.layout.scratch, groups())

        def started() -> None:
            self._attend(workload.task_id)

        def ended() -> None:
            self._tended.pop(workload.task_id, None)
            self._weighed.discard(workload.task_id)

        beside = Neighbourhood(expanded, spec, self._env, remains.layout.scratch, groups, self._open_files)
        return ProcessController(workload, spec, remains, launch, check, started, ended, beside)

    async def consumption(self, workloads: Collection[Workload]) -> Mapping[TaskId, Consumption]:
        """See `Measuring`."""
        found = {}
        for workload in workloads:
            if (used := await self._remains(workload.task_id).consumption()) is not None:
                found[workload.task_id] = used
        return found

    async def answer(self, workload: Workload, command: str, timeout_s: float) -> str:
        """See `Measuring`."""
        expanded = expand_workload(workload)
        assert isinstance(expanded.spec.task.runtime, ProcessSpec), "it has a controller"
        spec = evolve(expanded.spec.task.runtime, health=HealthCheck(("CMD-SHELL", command)))
        groups = cgroups.existing(self._homes, workload.task_id).process_files
        scratch = self._remains(workload.task_id).layout.scratch
        try:
            found = await probes.run(prepare_check(expanded, spec, self._env, scratch, groups), timeout_s)
        except OSError as error:
            raise ExecutorError(f"it cannot be run: {error.strerror}") from None
        if found.code != 0:
            raise ExecutorError("it took too long" if found.code is None else f"exit code {found.code}: {found.output}")
        return found.output

    async def marks_of(self, workload: Workload) -> Marks:
        """See `Guarding`."""
        id = workload.task_id
        return Marks(f"/{cgroups.TASKS_GROUP}/{id}", f"{TASK_ID_VARIABLE}={id}", badge_of(id))

    async def known_tasks(self) -> frozenset[TaskId]:
        """Every task that has a directory here."""
        await trio.lowlevel.checkpoint()
        return frozenset(TaskId(name) for name in disk.list_directory(self._directory) if is_id(name))

    async def strays(self) -> tuple[Stray, ...]:
        """Tasks that other nodes have started on this machine."""
        return await threads.run_sync(lambda: tuple(strays(self._node_id)), abandon_on_cancel=True)

    async def end_stray(self, task_id: TaskId) -> None:
        """End the task. Its directory is gone, and with it everything else that a removal would delete."""
        await self.discard(task_id)

    async def discard(self, task_id: TaskId) -> None:
        """Kill a task that no longer belongs to this node, and delete it."""
        await self._remains(task_id).remove()

    async def halt(self, announce: Callable[[int, float], None]) -> tuple[str, ...]:
        """Stop all tasks because the node is going down, each with its own signal and grace period. Returns the errors.

        Calls `announce` first, with the number of tasks and the longest grace period in seconds. The next daemon
        reports these tasks as failed, so that they are replaced.
        """
        problems: list[str] = []

        async def halt(remains: Remains) -> None:
            try:
                await remains.halt()
            except TemporaryError as error:
                problems.append(str(error))

        found = [self._remains(task_id) for task_id in await self.known_tasks()]
        running = [remains for remains in found if remains.live_shell() is not None]
        announce(len(running), max((remains.record().stop_grace_s for remains in running), default=0.0))
        async with trio.open_nursery() as nursery:
            for remains in running:
                nursery.start_soon(halt, remains)
        return tuple(problems)

    async def run(self) -> None:
        """Mark the outputs of running tasks with times, limit their size, and enforce memory limits, about once a
        second."""
        for task_id in await self.known_tasks():
            self._attend(task_id)
            remains = self._remains(task_id)
            if remains.live_shell() is not None:
                self._witness.begin(remains.layout)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._weigh)
            nursery.start_soon(self._witness.run)
            await self._tend_all()

    def _attend(self, task_id: TaskId) -> None:
        self._tended.setdefault(task_id, {})
        if self._remains(task_id).record().memory_bytes:
            self._weighed.add(task_id)

    async def _weigh(self) -> None:
        while True:
            for task_id in tuple(self._weighed):
                with suppress(TemporaryError):  # a process does not die; the next round tries again
                    await self._remains(task_id).keep_to_its_memory()
            await trio.sleep(TEND_PERIOD_S)

    async def _tend_all(self) -> None:
        period = 0
        while True:
            checks_ended = period % ENDED_CHECK_PERIODS == 0
            if checks_ended:
                processes.reap_orphans()
            for number, task_id in enumerate(tuple(self._tended), 1):
                if task_id in self._tended:
                    self._tend(task_id, checks_ended=checks_ended)
                if number % TASKS_PER_BREATH == 0:
                    await trio.lowlevel.checkpoint()
            period += 1
            await trio.sleep(TEND_PERIOD_S)

    def _tend(self, task_id: TaskId, *, checks_ended: bool) -> None:
        remains = self._remains(task_id)
        ended = checks_ended and remains.has_ended()
        sizes = self._tended[task_id]
        is_witnessed = self._witness.sees_more(remains.layout)
        for stream in Stream:
            sizes[stream] = tend(remains.layout, stream, sizes.get(stream, 0), is_witnessed=is_witnessed)
        if ended:
            del self._tended[task_id]
            self._weighed.discard(task_id)

    def _remains(self, task_id: TaskId) -> Remains:
        return Remains(Layout(self._directory, task_id), self._homes, self._boot, self._census, self._witness)


def factory(context: ExecutorContext) -> ProcessExecutor:
    """The process executor of a node. Raises `ExecutorUnavailable` without Linux or a shell."""
    if sys.platform != "linux":
        raise ExecutorUnavailable(f"processes need Linux, this is {sys.platform}")
    if not disk.is_executable(SHELL):
        raise ExecutorUnavailable(f"processes need a POSIX shell at {SHELL}")
    return ProcessExecutor(
        f"{context.state_dir}/{KIND}", env=context.env, open_files=context.open_files, node_id=context.node_id
    )


def strays(own: NodeId | None) -> Iterator[Stray]:
    """The tasks of all nodes except this one. Blocks, since it checks every process of the machine."""
    for found in processes.all_processes():
        pid = found.id.pid
        if pid != found.session or not is_supervisor(processes.command_line(pid)):
            continue
        entries = processes.environment(pid).decode("utf-8", "replace").split("\0")
        env = dict(entry.split("=", 1) for entry in entries if "=" in entry)
        task_id, node_id = env.get(TASK_ID_VARIABLE, ""), env.get(NODE_ID_VARIABLE, "")
        if task_id and node_id and node_id != own:
            is_forsaken = processes.is_open_file_deleted(pid, RECORD_FD)
            yield Stray(TaskId(task_id), NodeId(node_id), env.get(TASK_NAME_VARIABLE, ""), is_forsaken=is_forsaken)
