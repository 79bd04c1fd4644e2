"""Runs tasks as plain processes on Linux. The only requirement is a POSIX shell.

A task is owned by its own supervising shell (`shim`), not by the agent. If the agent is killed and restarted, it finds
the task's directory and resumes from there (`disk_state`).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress

import trio
from attrs import evolve

from swarm.executors.base import ExecutorContext, ExecutorError, ExecutorUnavailable, Stream, TemporaryError, Workload
from swarm.executors.capabilities import StrayTask
from swarm.executors.lease_guards import LeaseGuardMixin
from swarm.executors.measuring import TaskResourceUsage
from swarm.executors.process.controller import ProcessController
from swarm.executors.process.disk_state import TaskDiskState
from swarm.executors.process.launch import (
    TASK_ID_VARIABLE,
    LaunchParameters,
    parse_stop_signal,
    prepare_check,
    prepare_launch,
)
from swarm.executors.process.layout import TaskLayout
from swarm.executors.process.log_rotation import maintain_log
from swarm.executors.process.process_exec import ProcessExecRunner
from swarm.executors.process.process_scan import ProcessScanner
from swarm.executors.process.process_tag import compute_process_tag
from swarm.executors.process.shim import RECORD_FD, SHELL, is_supervisor
from swarm.executors.process.write_order import WriteOrderWatcher
from swarm.executors.template import expand_workload
from swarm.model.ids import NodeId, TaskId, is_id
from swarm.model.process_limits import LIMIT_PLUGIN_TYPE
from swarm.model.specs import HealthCheck, NodeDescription, Platform, ProcessSpec
from swarm.ports import probes, threads
from swarm.ports.probes import Probe
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, machine, processes
from swarm.ports.system.guards import TaskProcessMarkers
from swarm.ports.system.pid_capacity import PidCapacity, make_pid_capacity

KIND = "process"
MAINTENANCE_INTERVAL_S = 1.0
"""Seconds between maintenance passes over the log files. This determines the precision of line timestamps and bounds
how far a log can exceed its size limit.
"""
MAINTENANCE_PASSES_PER_EXIT_CHECK = 60
"""The number of log maintenance passes between checks for tasks that exited unnoticed. Checking for an exit is more
expensive than checking a file size.
"""
TASKS_PER_TRIO_CHECKPOINT = 64


NODE_ID_VARIABLE = "SWARM_NODE_ID"
TASK_NAME_VARIABLE = "SWARM_TASK_NAME"


class ProcessExecutor(LeaseGuardMixin):
    """The executor that runs tasks as plain processes and keeps their state in `directory`. Implements
    `executors.base.Executor`.
    """

    kind = KIND

    def __init__(
        self,
        directory: str,
        *,
        env: Mapping[str, str],
        homes: tuple[cgroups.CgroupParent, ...] | None = None,
        open_files: int = 0,
        node_id: NodeId | None = None,
        room: PidCapacity | None = None,
    ) -> None:
        """Create an executor. Tasks inherit PATH, locale, and time zone from `env`, the node's own environment.

        `homes` lists the parent cgroups for tasks. Pass None to use every parent cgroup that this host allows, or an
        empty value to use no cgroups. For `open_files`, see `ExecutorContext`. `room` checks whether there is capacity
        for new processes; by default, it checks this host.
        """
        super().__init__()
        self._directory = directory
        self._env = env
        self._open_files = open_files
        self._node_id = node_id
        self._cgroup_parents = cgroups.find_writable_parents() if homes is None else homes
        self._process_capacity = make_pid_capacity(cgroups.read_hierarchies()) if room is None else room
        self._boot_id = processes.read_boot_id()
        self._scanner = ProcessScanner()
        self._write_watcher = WriteOrderWatcher()
        self._log_sizes: dict[TaskId, dict[Stream, int]] = {}
        """The last known size of each log file, for the tasks that may still write output."""
        self._memory_polled_tasks: set[TaskId] = set()
        """The tasks whose memory limit is enforced only by this executor's polling."""
        self._task_tracked = trio.Event()
        disk.make_directory(directory)

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Return the node description `base` with the resource limits that this node can enforce added. If `base` has
        no platform, CPU, or memory values, this host's values are used.
        """
        await trio.lowlevel.checkpoint()
        host = machine.describe_host()
        limits = cgroups.list_enforceable_controllers(self._cgroup_parents)
        resources = evolve(
            base.resources,
            nano_cpus=base.resources.nano_cpus or host.nano_cpus,
            memory_bytes=base.resources.memory_bytes or host.memory_bytes,
        )
        platform = Platform(base.platform.architecture or host.architecture, base.platform.os or host.os)
        return evolve(
            base,
            platform=platform,
            resources=resources,
            executors=tuple(sorted({*base.executors, KIND})),
            plugins=tuple(sorted({*base.plugins, *((LIMIT_PLUGIN_TYPE, f"{KIND}/{name}") for name in limits)})),
        )

    def controller(self, workload: Workload) -> ProcessController:
        """Return the controller for a process task. Raises `ExecutorError` for another runtime, an invalid placeholder,
        or an invalid stop signal.
        """
        expanded = expand_workload(workload)
        spec = expanded.spec.task.runtime
        if not isinstance(spec, ProcessSpec):
            raise ExecutorError(f"the process executor cannot run a {workload.spec.task.runtime_kind} task")
        if not spec.command or not spec.command[0]:
            raise ExecutorError("the service has no command")
        remains = self._get_disk_state(workload.task_id)

        def prepare_task_launch() -> LaunchParameters:
            launch = prepare_launch(expanded, spec, self._env, remains.layout.scratch, self._open_files)
            if text := self._process_capacity.describe_shortage():
                raise TemporaryError(text)
            return launch

        def list_cgroup_files() -> tuple[str, ...]:
            return cgroups.find_task_cgroups(self._cgroup_parents, workload.task_id).process_files

        def prepare_health_check() -> Probe:
            return prepare_check(expanded, spec, self._env, remains.layout.scratch, list_cgroup_files())

        def on_task_started() -> None:
            self._track_task(workload.task_id)

        def on_task_exited() -> None:
            self._log_sizes.pop(workload.task_id, None)
            self._memory_polled_tasks.discard(workload.task_id)

        exec_runner = ProcessExecRunner(
            expanded, spec, self._env, remains.layout.scratch, list_cgroup_files, self._open_files
        )
        return ProcessController(
            workload,
            spec,
            remains,
            prepare_task_launch,
            prepare_health_check,
            on_task_started,
            on_task_exited,
            exec_runner,
        )

    async def consumption(self, workloads: Collection[Workload]) -> Mapping[TaskId, TaskResourceUsage]:
        """Return the resource usage of each of these tasks that is running. See `Measuring`."""
        usage_by_task = {}
        seen = await self._scanner.scan()  # one scan for all tasks, since it is the main cost
        for workload in workloads:
            if (used := await self._get_disk_state(workload.task_id).measure_usage(seen)) is not None:
                usage_by_task[workload.task_id] = used
        return usage_by_task

    async def answer(self, workload: Workload, command: str, timeout_s: float) -> str:
        """Run a shell command in the task's environment and return its output. See `Measuring`."""
        expanded = expand_workload(workload)
        assert isinstance(expanded.spec.task.runtime, ProcessSpec), "expected a process spec"
        spec = evolve(expanded.spec.task.runtime, health=HealthCheck(("CMD-SHELL", command)))
        groups = cgroups.find_task_cgroups(self._cgroup_parents, workload.task_id).process_files
        scratch = self._get_disk_state(workload.task_id).layout.scratch
        try:
            result = await probes.run_probe(prepare_check(expanded, spec, self._env, scratch, groups), timeout_s)
        except OSError as error:
            raise ExecutorError(f"the command cannot be run: {error.strerror}") from None
        if result.code != 0:
            raise ExecutorError(
                "the command timed out" if result.code is None else f"exit code {result.code}: {result.output}"
            )
        return result.output

    async def marks_of(self, workload: Workload) -> TaskProcessMarkers:
        """Return the cgroup, environment variable, and process tag that identify the task's processes. See
        `LeaseGuardMixin`.
        """
        id = workload.task_id
        return TaskProcessMarkers(
            f"/{cgroups.TASKS_CGROUP_NAME}/{id}", f"{TASK_ID_VARIABLE}={id}", compute_process_tag(id)
        )

    async def find_stop_signal(self, workload: Workload) -> int:
        """Return the task's stop signal. See `LeaseGuardMixin`."""
        runtime = workload.spec.task.runtime
        assert isinstance(runtime, ProcessSpec), "this executor runs only processes"
        return parse_stop_signal(runtime.stop_signal)

    async def known_tasks(self) -> frozenset[TaskId]:
        """Return the IDs of all tasks that have a directory on this node."""
        await trio.lowlevel.checkpoint()
        return frozenset(TaskId(name) for name in disk.list_directory(self._directory) if is_id(name))

    async def list_processes(self) -> dict[int, list[int]]:
        """Return the process IDs of each running task, by the process ID of its supervising shell."""
        shells = {task_id: self._get_disk_state(task_id).find_live_shell() for task_id in await self.known_tasks()}
        running = {task_id: shell.pid for task_id, shell in shells.items() if shell is not None}
        by_tag = {compute_process_tag(task_id): pid for task_id, pid in running.items()}
        found: dict[int, list[int]] = {pid: [] for pid in running.values()}
        for process in await self._scanner.scan():
            shell = by_tag.get(process.badge) or running.get(TaskId(process.task_id)) or process.stat.session
            if shell in found and shell != process.stat.id.pid:
                found[shell].append(process.stat.id.pid)
        return found

    async def strays(self) -> tuple[StrayTask, ...]:
        """Return the tasks that other nodes have started on this host."""
        return await threads.run_sync(lambda: tuple(find_stray_tasks(self._node_id)), abandon_on_cancel=True)

    async def end_stray(self, task_id: TaskId) -> None:
        """Kill a stray task. Its directory is already gone, so there are no files to preserve."""
        await self.discard(task_id)

    async def discard(self, task_id: TaskId) -> None:
        """Kill a task that no longer belongs to this node, and delete it."""
        await self._get_disk_state(task_id).remove()

    async def halt(self, announce: Callable[[int, float], None]) -> tuple[str, ...]:
        """Stop all tasks because the node is shutting down, each with its own signal and grace period. Return the error
        messages.

        `announce` is called first, with the number of tasks and the longest grace period in seconds. The next daemon
        reports these tasks as failed, so that they are replaced.
        """
        problems: list[str] = []

        async def halt(remains: TaskDiskState) -> None:
            try:
                await remains.halt()
            except TemporaryError as error:
                problems.append(str(error))

        disk_states = [self._get_disk_state(task_id) for task_id in await self.known_tasks()]
        running = [remains for remains in disk_states if remains.find_live_shell() is not None]
        announce(len(running), max((remains.read_record().stop_grace_s for remains in running), default=0.0))
        async with trio.open_nursery() as nursery:
            for remains in running:
                nursery.start_soon(halt, remains)
        return tuple(problems)

    async def run(self) -> None:
        """Timestamp the output of running tasks, limit its size, and enforce memory limits, about once per second."""
        for task_id in await self.known_tasks():
            self._track_task(task_id)
            remains = self._get_disk_state(task_id)
            if remains.find_live_shell() is not None:
                self._write_watcher.start_watching(remains.layout)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._enforce_memory_limits)
            nursery.start_soon(self._write_watcher.run)
            await self._maintain_all_logs()

    def _track_task(self, task_id: TaskId) -> None:
        self._log_sizes.setdefault(task_id, {})
        self._task_tracked.set()
        self._task_tracked = trio.Event()
        if self._get_disk_state(task_id).read_record().memory_bytes:
            self._memory_polled_tasks.add(task_id)

    async def _enforce_memory_limits(self) -> None:
        while True:
            for task_id in tuple(self._memory_polled_tasks):
                with suppress(TemporaryError):  # a process survived the kill; the next pass retries
                    await self._get_disk_state(task_id).enforce_memory_limit()
            await self._wait_for_next_pass()

    async def _wait_for_next_pass(self) -> None:
        if not self._log_sizes:  # most nodes run only containers
            with trio.move_on_after(MAINTENANCE_INTERVAL_S * MAINTENANCE_PASSES_PER_EXIT_CHECK):
                await self._task_tracked.wait()
        await trio.sleep(MAINTENANCE_INTERVAL_S)

    async def _maintain_all_logs(self) -> None:
        period = 0
        while True:
            checks_ended = period % MAINTENANCE_PASSES_PER_EXIT_CHECK == 0
            if checks_ended or not self._log_sizes:
                processes.reap_orphans()
            for number, task_id in enumerate(tuple(self._log_sizes), 1):
                if task_id in self._log_sizes:
                    self._maintain_logs(task_id, check_exit=checks_ended)
                if number % TASKS_PER_TRIO_CHECKPOINT == 0:
                    await trio.lowlevel.checkpoint()
            period += 1
            await self._wait_for_next_pass()

    def _maintain_logs(self, task_id: TaskId, *, check_exit: bool) -> None:
        remains = self._get_disk_state(task_id)
        # Check for the exit before the last pass over the files, so that the task's final output is covered.
        ended = check_exit and remains.has_ended()
        sizes = self._log_sizes[task_id]
        is_witnessed = self._write_watcher.flush_and_check_pending(remains.layout)
        for stream in Stream:
            sizes[stream] = maintain_log(remains.layout, stream, sizes.get(stream, 0), is_witnessed=is_witnessed)
        if ended:
            del self._log_sizes[task_id]
            self._memory_polled_tasks.discard(task_id)

    def _get_disk_state(self, task_id: TaskId) -> TaskDiskState:
        return TaskDiskState(
            TaskLayout(self._directory, task_id),
            self._cgroup_parents,
            self._boot_id,
            self._scanner,
            self._write_watcher,
        )


def factory(context: ExecutorContext) -> ProcessExecutor:
    """Create a node's process executor. Raises `ExecutorUnavailable` if the host is not Linux or has no shell."""
    if sys.platform != "linux":
        raise ExecutorUnavailable(f"process tasks require Linux, but this platform is {sys.platform}")
    if not disk.is_executable(SHELL):
        raise ExecutorUnavailable(f"process tasks require a POSIX shell at {SHELL}")
    return ProcessExecutor(
        f"{context.state_dir}/{KIND}", env=context.env, open_files=context.open_files, node_id=context.node_id
    )


def find_stray_tasks(own: NodeId | None) -> Iterator[StrayTask]:
    """Yield the tasks on this host that belong to any node other than `own`. This blocks while it scans every process."""
    for process in processes.iter_processes():
        pid = process.id.pid
        if pid != process.session or not is_supervisor(processes.read_command_line(pid)):
            continue
        entries = processes.read_environment(pid).decode("utf-8", "replace").split("\0")
        env = dict(entry.split("=", 1) for entry in entries if "=" in entry)
        task_id, node_id = env.get(TASK_ID_VARIABLE, ""), env.get(NODE_ID_VARIABLE, "")
        if task_id and node_id and node_id != own:
            is_forsaken = processes.is_open_file_deleted(pid, RECORD_FD)
            yield StrayTask(TaskId(task_id), NodeId(node_id), env.get(TASK_NAME_VARIABLE, ""), is_forsaken=is_forsaken)
