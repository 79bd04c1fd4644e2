"""Simulates a host that runs tasks in virtual time. This is the executor of the simulator and of agent tests.

A `SimulatedMachine` outlives the executors that agents create on it, as a real host outlives a killed agent; only
`power_off` stops its tasks. A function of the workload chooses the `TaskScript` that each task follows, so a seeded caller
can draw random durations and failures, and a test can specify them. The module itself uses no threads, real time or
randomness.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf

import trio
import trio.testing
from attrs import define, evolve, field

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
from swarm.executors.exec import ExecSpec, FileCopySpec, FileStat
from swarm.executors.health import AddressListener, HealthMonitor
from swarm.executors.template import expand_workload
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.health import DEFAULT_START_INTERVAL_S
from swarm.model.ids import TaskId
from swarm.model.objects import PortStatus, TaskAddress
from swarm.model.specs import (
    NANO_CPUS_PER_CORE,
    STOP_GRACE_S,
    ContainerSpec,
    NodeDescription,
    Platform,
    ProcessSpec,
    Resources,
)
from swarm.model.specs.services import get_ready_command
from swarm.model.states import PublishMode
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.mounts import is_writable_data_mount
from swarm.model.volumes.programs import guess_program, parse_command_line
from swarm.ports.clock import Clock, SystemClock
from swarm.testing.doubles.bridges import SimulatedBridges
from swarm.testing.doubles.loads import SimulatedLoads
from swarm.testing.doubles.task_files import MemoryTaskFiles
from swarm.testing.exec import SimulatedProgram, SimulatedStreams
from swarm.testing.tasks import SimulatedTask as SimulatedTask
from swarm.testing.tasks import TaskScript as TaskScript

DEFAULT_RUNTIME_KIND = "process"
"""The default runtime of a simulated host's tasks."""
DEFAULT_STOP_GRACE_S = STOP_GRACE_S
FIRST_SIMULATED_PID = 100
_RUN_UNTIL_STOPPED_SCRIPT = TaskScript()


def use_script(script: TaskScript) -> Callable[[Workload], TaskScript]:
    return lambda workload: script


@define
class SimulatedMachine:
    """A simulated host, with its tasks by ID in the order in which they were prepared, and a history of events."""

    script: Callable[[Workload], TaskScript] = field(factory=lambda: use_script(TaskScript()))
    resources: Resources = Resources(nano_cpus=4 * NANO_CPUS_PER_CORE, memory_bytes=8 << 30)
    platform: Platform = Platform("x86_64", "linux")
    clock: Clock = field(factory=SystemClock)
    tasks: dict[TaskId, SimulatedTask] = field(factory=dict)
    history: list[tuple[float, str, TaskId]] = field(factory=list)
    """The task events as (trio time, event, task ID). Events include `prepared`, `started`, `signalled`, `killed` and
    `removed`.
    """
    files: MemoryTaskFiles = field(factory=MemoryTaskFiles)
    """The secrets and configs of the host's tasks."""
    bridges: SimulatedBridges = field(factory=SimulatedBridges)
    loads: SimulatedLoads = field(factory=SimulatedLoads, kw_only=True)
    kinds: set[str] = field(factory=set)
    """The runtimes of the tasks that the host runs."""
    is_silent: bool = False
    """Whether the runtime is stopped, so that it does not respond and runs nothing."""
    stalled_until: float = field(default=0.0, kw_only=True)
    """The trio time until which the runtime does not respond, while its tasks keep running."""
    on_start: Callable[[SimulatedMachine, SimulatedTask], None] = lambda machine, task: None
    """A callback that runs for each task that starts."""
    on_stop: Callable[[SimulatedMachine, SimulatedTask], None] = field(default=lambda machine, task: None, kw_only=True)
    """A callback that runs whenever a daemon is about to signal, kill or remove a running task."""
    runtime_stops: int = field(default=0, kw_only=True)
    """The number of times that the runtime was stopped."""
    databases: dict[str, tuple[DirectoryContent, float]] = field(factory=dict, kw_only=True)
    """The database at each path that a server has mounted, with the trio time of its creation. See `sim/writers.py`."""
    read_volume: Callable[[str], DirectoryContent] | None = field(default=None, kw_only=True)
    """A function that returns a volume's content, if the host has a volume disk. It overrides `databases`."""
    survey_volume: Callable[[str], VolumeSurvey] | None = field(default=None, kw_only=True)
    missing_paths: set[str] = field(factory=set, kw_only=True)
    """The paths that containers cannot bind. The host has all others."""

    def task(self, workload: Workload) -> SimulatedTask:
        """Return the task for this workload, creating it if necessary."""
        task = self.tasks.get(workload.task_id)
        if task is None:
            script = self.script(workload)
            task = SimulatedTask(workload, script, FIRST_SIMULATED_PID + len(self.history), script.temporary_errors)
            self.tasks[workload.task_id] = task
        return task

    def list_running(self) -> list[Workload]:
        """Return the workloads that are currently running."""
        return [task.workload for task in self.tasks.values() if task.is_running]

    def find_listener(self, address: str, port: int) -> SimulatedTask | None:
        """Return the task that accepts a connection to this address and port, or None if the connection is refused.

        An address that no container has is one of the host's own, where its processes listen.
        """
        tasks = self.tasks.values()
        owners = [task for task in tasks if task.published_at == address]
        owners = owners or [task for task in tasks if task.workload.spec.task.runtime_kind == DEFAULT_RUNTIME_KIND]
        return next((task for task in owners if task.is_listening(port)), None)

    def stop_runtime(self) -> None:
        """Stop the runtime and kill all of its tasks, as stopping Docker Engine stops its containers.

        Set `is_silent` to False to restart the runtime.
        """
        self.is_silent = True
        self.runtime_stops += 1
        for task in self.tasks.values():
            if task.is_running:
                task.schedule_exit(trio.current_time(), Exit(137))

    @property
    def is_stalled(self) -> bool:
        """Whether the runtime is running but does not respond."""
        return bool(self.stalled_until) and not self.is_silent and trio.current_time() < self.stalled_until

    def ask(self) -> None:
        """Raise `TemporaryError` if the runtime is stopped or stalled."""
        if self.is_silent or self.is_stalled:
            raise TemporaryError("the simulated runtime is not responding; is it running?")

    def power_off(self) -> None:
        """Simulate a power loss: every task exits at once. The disk is kept, but the secrets and configs in memory are
        lost.
        """
        self.files.content.clear()
        self.bridges.power_off()
        for task in self.tasks.values():
            if task.is_running:
                task.schedule_exit(trio.current_time(), Exit(None, "the machine was restarted", is_interrupted=True))

    def record_event(self, what: str, task_id: TaskId) -> None:
        """Add an event to the history."""
        self.history.append((trio.current_time(), what, task_id))


class SimulatedController:
    """The controller of one task on a simulated host; see `executors.base.Controller`."""

    def __init__(self, machine: SimulatedMachine, workload: Workload) -> None:
        self._machine = machine
        self._workload = workload
        self.health_monitor = HealthMonitor(workload, self._is_database)
        self._address_listener: AddressListener | None = None

    def report_addresses_to(self, listener: AddressListener) -> None:
        self._address_listener = listener

    async def prepare(self) -> None:
        self._machine.ask()
        task = self._load_task()
        await self._simulate_step(task, task.script.prepare_s, task.script.prepare_error, is_done=task.is_prepared)
        if not task.is_prepared:
            task.is_prepared = True
            self._machine.record_event("prepared", self._workload.task_id)

    async def start(self) -> Running:
        self._machine.ask()
        task = self._load_task()
        await self._simulate_step(
            task, task.script.start_s, task.script.start_error, is_done=task.started_at is not None
        )
        if task.started_at is None:
            self._start_task(task)
        if has_health_check(self._workload):
            if self._address_listener is not None and task.addresses:
                await self._address_listener(task.addresses, "")
            exit = await self._wait_for_exit(task, task.script.healthy_s)
            if exit is not None and exit.code != 0:
                raise TaskExited(f"the task exited with exit code {exit.code} before it was healthy", exit)
            self.health_monitor.record_start()
        ports = tuple(
            PortStatus(port.target, port.published or 30000 + task.pid, port.protocol)
            for port in self._workload.spec.ports
            if port.mode is PublishMode.HOST
        )
        return Running(pid=task.pid, handle=f"simulated/{task.workload.task_id}", ports=ports)

    async def is_running(self) -> bool:
        self._machine.ask()
        task = self._find_task()
        return task is not None and task.is_running

    async def restart(self, addresses: Sequence[TaskAddress]) -> Running:
        """Replace the exited task with a new run that follows the same script. See `SupportsRestart`."""
        await trio.lowlevel.checkpoint()
        self._machine.ask()
        if (ended := self._find_task()) is None:
            raise TemporaryError("the simulated task was removed")
        if not ended.is_running:
            taken = {it for task in self._machine.tasks.values() if task.is_running for it in task.addresses}
            if taken.intersection(addresses):
                raise TemporaryError("Address already in use")
            pid = FIRST_SIMULATED_PID + len(self._machine.history)
            run = SimulatedTask(
                self._workload, ended.script, pid, 0, True, addresses=tuple(addresses), lines=ended.lines
            )
            run.files = self._machine.files.content.get(self._workload.files_dir, {})
            self._machine.tasks[self._workload.task_id] = run
            try:
                self._start_task(run)
            except ExecutorError:
                self._machine.tasks[self._workload.task_id] = ended
                raise
        self.health_monitor.record_restart()
        return await self.start()

    async def wait(self) -> Exit:
        """Wait until the task exits, either as its script defines or because it was stopped."""
        task = self._find_task()
        if task is not None and task.script.unhealthy_s is not None and has_health_check(self._workload):
            await self.health_monitor.watch(
                partial(self._wait_until_unhealthy, task), partial(self._probe_again, task), self.shutdown
            )
        return self.health_monitor.check_exit(await self._wait_until_ended())

    async def _wait_until_ended(self) -> Exit:
        task = self._find_task()
        if task is None:
            await trio.lowlevel.checkpoint()
            return Exit(None, "the task was never started")
        await task.wait_for_exit()
        self._machine.ask()
        return task.exit

    async def _wait_until_unhealthy(self, task: SimulatedTask) -> str:
        since, until = task.unhealthy_span
        with trio.move_on_at(since if trio.current_time() < until else inf):
            await task.wait_for_exit()
        self._machine.ask()
        return "simulated failure from the task script" if task.is_running else ""

    async def _probe_again(self, task: SimulatedTask) -> bool | None:
        with trio.move_on_after(DEFAULT_START_INTERVAL_S):
            await task.wait_for_exit()
        self._machine.ask()
        return not task.is_unhealthy if task.is_running else None

    async def _is_database(self) -> bool:
        """Return True if the task runs a well-known server. A container also needs a mount for its database."""
        spec = self._workload.spec.task.runtime
        if isinstance(spec, ContainerSpec):
            return guess_program(spec).server is not None and any(map(is_writable_data_mount, spec.mounts))
        return isinstance(spec, ProcessSpec) and parse_command_line("", spec.command).server is not None

    async def _wait_for_exit(self, task: SimulatedTask, seconds: float) -> Exit | None:
        """Wait for the task to exit, until `seconds` after its start. Return None if it is still running then."""
        assert task.started_at is not None
        with trio.move_on_at(task.started_at + seconds):
            await task.wait_for_exit()
        return None if task.is_running else task.exit

    async def shutdown(self) -> Exit:
        """Stop the task. It exits after the script's `stop_s`, or is killed after its grace period."""
        self._machine.ask()
        task = self._find_task()
        if task is not None and task.is_running:
            self._machine.on_stop(self._machine, task)
            self._machine.record_event("signalled", self._workload.task_id)
            runtime = self._workload.spec.task.runtime
            grace_s = getattr(runtime, "stop_grace_s", None)
            grace_s = DEFAULT_STOP_GRACE_S if grace_s is None else grace_s
            now, stop_s = trio.current_time(), task.script.stop_s
            if stop_s is not None:
                task.schedule_exit(now + stop_s, Exit(143))
            task.schedule_exit(now + grace_s, Exit(137, "killed (SIGKILL)"))
            return await self._wait_until_ended()
        return evolve(await self._wait_until_ended(), had_exited=True)

    async def terminate(self) -> None:
        await trio.lowlevel.checkpoint()
        self._machine.ask()
        task = self._find_task()
        if task is not None and task.is_running:
            self._machine.on_stop(self._machine, task)
            self._machine.record_event("killed", self._workload.task_id)
            task.schedule_exit(trio.current_time(), Exit(137, "killed (SIGKILL)"))

    async def remove(self) -> None:
        await _remove_task(self._machine, self._workload.task_id)

    def logs(self, options: LogOptions) -> SimulatedLogStream:
        return SimulatedLogStream(self._machine, self._workload.task_id, options)

    async def run_program(self, program: ExecSpec) -> SimulatedProgram:
        """Start a `SimulatedProgram`. Its exit is recorded in the host's history as `left`.

        A member's `ready` command exits at once, and is not recorded.
        """
        self._machine.ask()
        if program.command and program.command == get_ready_command(self._workload.spec):
            probe = SimulatedProgram(lambda: None)
            for line in [b"exit 0"] if self._load_task().has_caught_up else [b"behind", b"exit 1"]:
                await probe.send(line)
            return probe
        self._machine.record_event("entered", self._workload.task_id)
        return SimulatedProgram(partial(self._machine.record_event, "left", self._workload.task_id))

    async def attach(self) -> SimulatedStreams:
        """Return streams that echo the client's input while the task runs."""
        self._machine.ask()
        return SimulatedStreams(lambda: None, task=self._load_task())

    async def copy(self, copy: FileCopySpec) -> SimulatedProgram:
        """Start a `SimulatedProgram` in place of a file copy."""
        return await self.run_program(ExecSpec(()))

    async def connect_to_port(self, port: int) -> trio.abc.HalfCloseableStream:
        """Return a connection that echoes what is sent, and ends its output when the input ends."""
        self._machine.ask()
        return trio.StapledStream(*trio.testing.lockstep_stream_one_way_pair())

    async def file_stat(self, path: str) -> FileStat | None:
        """Return None, because simulated tasks have no file system."""
        return None

    def _load_task(self) -> SimulatedTask:
        """Return the task, creating it if necessary, after loading its secrets and configs."""
        task = self._machine.task(self._workload)
        task.files = self._machine.files.content.get(self._workload.files_dir, {})
        return task

    def _find_task(self) -> SimulatedTask | None:
        return self._machine.tasks.get(self._workload.task_id)

    async def _simulate_step(self, task: SimulatedTask, duration_s: float, error: str, *, is_done: bool) -> None:
        if is_done:
            await trio.lowlevel.checkpoint()
            return
        await trio.sleep(duration_s)
        self._machine.ask()
        if task.temporary_errors_left:
            task.temporary_errors_left -= 1
            raise TemporaryError("the simulated runtime is not responding")
        if error:
            raise ExecutorError(error)

    def _start_task(self, task: SimulatedTask) -> None:
        now = self._machine.clock.now()
        task.started_at = trio.current_time()
        task.lines += [LogLine(Stream.STDOUT, line.encode(), now) for line in task.script.out]
        task.lines += [LogLine(Stream.STDERR, line.encode(), now) for line in task.script.err]
        self._machine.record_event("started", self._workload.task_id)
        if task.script.runs_s is not None:
            exit = Exit(task.script.exit_code, is_out_of_memory=task.script.is_out_of_memory)
            task.schedule_exit(task.started_at + task.script.runs_s, exit)
        task.notify_changed()
        self._machine.on_start(self._machine, task)


def has_health_check(workload: Workload) -> bool:
    """Return whether the spec has a health check. Simulated images have none."""
    health = getattr(workload.spec.task.runtime, "health", None)
    return health is not None and health.test[:1] != ("NONE",)


class SimulatedLogStream:
    def __init__(self, machine: SimulatedMachine, task_id: TaskId, options: LogOptions) -> None:
        self._task = machine.tasks.get(task_id)
        self._options = options
        lines = [line for line in self._task.lines if self._is_stream_selected(line)] if self._task is not None else []
        if options.since is not None:
            lines = [line for line in lines if line.at >= options.since]
        if options.tail is not None:
            lines = lines[max(0, len(lines) - options.tail) :]
        self._lines = deque(lines)
        self._seen = len(self._task.lines) if self._task is not None else 0

    def __aiter__(self) -> SimulatedLogStream:
        return self

    async def __anext__(self) -> LogLine:
        await trio.lowlevel.checkpoint()
        while not self._lines:
            task = self._task
            if task is None or not self._options.follow:
                raise StopAsyncIteration
            self._lines += [line for line in task.lines[self._seen :] if self._is_stream_selected(line)]
            self._seen = len(task.lines)
            if self._lines:
                break
            if task.started_at is not None:
                await task.wait_for_exit()
                raise StopAsyncIteration
            await task.changed.wait()
        return self._lines.popleft()

    def _is_stream_selected(self, line: LogLine) -> bool:
        return line.stream in self._options.streams


class SimulatedExecutor:
    """The simulated executor that an agent uses from its start until its exit; see `executors.base.Executor`."""

    controllers: type[SimulatedController] = SimulatedController

    def __init__(self, machine: SimulatedMachine, kind: str = DEFAULT_RUNTIME_KIND) -> None:
        self.kind = kind
        self._machine = machine
        machine.kinds.add(kind)
        self.consumption, self.answer = machine.loads.consumption, machine.loads.answer
        self.since_boot = trio.current_time

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Return `base` with the host's resources and platform filled in where they are missing."""
        await trio.lowlevel.checkpoint()
        if self._machine.is_stalled:
            await trio.sleep_until(self._machine.stalled_until)
        self._machine.ask()
        resources = base.resources
        if not resources.nano_cpus:
            resources = evolve(self._machine.resources, generic=resources.generic)
        platform = base.platform if base.platform.os else self._machine.platform
        executors = tuple(sorted({*base.executors, self.kind}))
        return evolve(base, resources=resources, platform=platform, executors=executors)

    def is_task_running(self, pid: int, handle: str) -> bool:
        """Return True if the task runs, and the runtime has not been stopped. See `SeesTaskProcesses`."""
        tasks = self._machine.tasks.values()
        return not self._machine.is_silent and any(task.pid == pid and task.is_running for task in tasks)

    def controller(self, workload: Workload) -> SimulatedController:
        """Return the controller for a task. Raise `ExecutorError` if the task has another runtime or an invalid
        placeholder.
        """
        if workload.spec.task.runtime_kind != self.kind:
            raise ExecutorError(
                f"the simulated {self.kind} executor cannot run a {workload.spec.task.runtime_kind} task"
            )
        return self._new_controller(expand_workload(workload))

    def _new_controller(self, workload: Workload) -> SimulatedController:
        return self.controllers(self._machine, workload)

    async def known_tasks(self) -> frozenset[TaskId]:
        await trio.lowlevel.checkpoint()
        self._machine.ask()
        return frozenset(self._machine.tasks)

    async def discard(self, task_id: TaskId) -> None:
        await _remove_task(self._machine, task_id)

    async def lease(self, workload: Workload, until: float) -> None:
        """Extend the task's lease, unless the task has already exited. See `Leasing`."""
        await trio.lowlevel.checkpoint()
        task = self._machine.task(workload)
        if task.started_at is None or task.is_running:
            task.leased_until = until
            task.notify_changed()

    async def end_lease(self, workload: Workload) -> None:
        """Cancel the lease's expiry, unless the task has already exited. See `Leasing`."""
        await trio.lowlevel.checkpoint()
        task = self._machine.tasks.get(workload.task_id)
        if task is not None and (task.started_at is None or task.is_running):
            task.leased_until = task.signaled_at = inf
            task.notify_changed()

    async def schedule_stop_signal(self, workload: Workload, at: float | None) -> None:
        """See `GracefulLeasing`."""
        await trio.lowlevel.checkpoint()
        task = self._machine.tasks.get(workload.task_id)
        if task is not None and (task.started_at is None or task.is_running):
            task.signaled_at = inf if at is None else at
            task.notify_changed()

    async def read_lease_deadline(self, workload: Workload) -> float | None:
        """See `GracefulLeasing`. A guard exits once it has killed its task."""
        await trio.lowlevel.checkpoint()
        task = self._machine.tasks.get(workload.task_id)
        return task.leased_until if task is not None and trio.current_time() < task.leased_until < inf else None

    async def run(self) -> None:
        """Sleep forever; this executor has no background work."""
        await trio.sleep_forever()


async def _remove_task(machine: SimulatedMachine, task_id: TaskId) -> None:
    await trio.lowlevel.checkpoint()
    machine.ask()
    task = machine.tasks.pop(task_id, None)
    if task is not None:
        if task.is_running:
            machine.on_stop(machine, task)
            task.schedule_exit(trio.current_time(), Exit(137, "killed (SIGKILL)"))
        task.notify_changed()
        machine.record_event("removed", task_id)


def scripts_by_service(
    scripts: Mapping[str, TaskScript], default: TaskScript = _RUN_UNTIL_STOPPED_SCRIPT
) -> Callable[[Workload], TaskScript]:
    return lambda workload: scripts.get(workload.spec.name, default)
