"""A simulated machine that runs tasks in virtual time: the executor of the simulator and of agent tests.

A `SimulatedMachine` outlives the executors that agents create on it, as a real machine outlives a killed agent; only
`power_off` ends its tasks. A function of the workload chooses the `Script` that a task follows. So a seeded caller can
draw durations and failures, and a test can write them down. No threads, no real time, no randomness.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial

import trio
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
from swarm.executors.exec import Copy, FileStat, Program
from swarm.executors.template import expand_workload
from swarm.model.ids import TaskId
from swarm.model.objects import PortStatus
from swarm.model.specs import NANO_CPUS_PER_CORE, STOP_GRACE_S, NodeDescription, Platform, Resources
from swarm.model.states import PublishMode
from swarm.ports.clock import Clock, SystemClock
from swarm.testing.doubles.bridges import Bridges
from swarm.testing.doubles.loads import Loads
from swarm.testing.doubles.task_files import MemoryTaskFiles
from swarm.testing.exec import SimulatedProgram
from swarm.testing.tasks import Script as Script
from swarm.testing.tasks import SimulatedTask as SimulatedTask

KIND = "process"
"""The default runtime of a simulated machine's tasks."""
DEFAULT_GRACE_S = STOP_GRACE_S
FIRST_PID = 100
_UNTIL_STOPPED = Script()


def always(script: Script) -> Callable[[Workload], Script]:
    return lambda workload: script


@define
class SimulatedMachine:
    """A machine: its tasks by id, in the order in which they were prepared, and a history of events."""

    script: Callable[[Workload], Script] = field(factory=lambda: always(Script()))
    resources: Resources = Resources(nano_cpus=4 * NANO_CPUS_PER_CORE, memory_bytes=8 << 30)
    platform: Platform = Platform("x86_64", "linux")
    clock: Clock = field(factory=SystemClock)
    tasks: dict[TaskId, SimulatedTask] = field(factory=dict)
    history: list[tuple[float, str, TaskId]] = field(factory=list)
    """(trio's time, `prepared`, `started`, `signalled`, `killed` or `removed`, task)."""
    files: MemoryTaskFiles = field(factory=MemoryTaskFiles)
    """The secrets and configs of tasks."""
    bridges: Bridges = field(factory=Bridges)
    loads: Loads = field(factory=Loads, kw_only=True)
    kinds: set[str] = field(factory=set)
    """Runtimes of the tasks that the machine runs."""
    is_silent: bool = False
    """The runtime is stopped: it does not answer, and runs nothing."""
    on_start: Callable[[SimulatedMachine, SimulatedTask], None] = lambda machine, task: None
    """Called for each task that starts."""

    def task(self, workload: Workload) -> SimulatedTask:
        """The task of this workload, created if it is new."""
        known = self.tasks.get(workload.task_id)
        if known is None:
            script = self.script(workload)
            known = SimulatedTask(workload, script, FIRST_PID + len(self.history), script.temporary_errors)
            self.tasks[workload.task_id] = known
        return known

    def running(self) -> list[Workload]:
        """The workloads that run now."""
        return [task.workload for task in self.tasks.values() if task.is_running]

    def stop_runtime(self) -> None:
        """Stop the runtime and end all its tasks, as a stopped engine ends its containers.

        Set `is_silent` to False to start it.
        """
        self.is_silent = True
        for task in self.tasks.values():
            if task.is_running:
                task.end_by(trio.current_time(), Exit(137))

    def ask(self) -> None:
        """Raise `TemporaryError` while the runtime is stopped."""
        if self.is_silent:
            raise TemporaryError("the simulated runtime does not answer; is it running?")

    def power_off(self) -> None:
        """Cut the power: every task ends at once. The disk stays, but secrets and configs in memory are lost."""
        self.files.content.clear()
        self.bridges.power_off()
        for task in self.tasks.values():
            if task.is_running:
                task.end_by(trio.current_time(), Exit(None, "the machine was restarted"))

    def note(self, what: str, task_id: TaskId) -> None:
        """Add an event to the history."""
        self.history.append((trio.current_time(), what, task_id))


class SimulatedController:
    """One task on a simulated machine; see `executors.base.Controller`."""

    def __init__(self, machine: SimulatedMachine, workload: Workload) -> None:
        self._machine = machine
        self._workload = workload

    async def prepare(self) -> None:
        self._machine.ask()
        task = self._found()
        await self._try(task, task.script.prepare_s, task.script.prepare_error, is_done=task.is_prepared)
        if not task.is_prepared:
            task.is_prepared = True
            self._machine.note("prepared", self._workload.task_id)

    async def start(self) -> Running:
        self._machine.ask()
        task = self._found()
        await self._try(task, task.script.start_s, task.script.start_error, is_done=task.started_at is not None)
        if task.started_at is None:
            self._begin(task)
        if _has_check(self._workload):
            exit = await self._end_by(task, task.script.healthy_s)
            if exit is not None and exit.code != 0:
                raise TaskExited(f"it ended with exit code {exit.code} before it was healthy", exit)
        ports = tuple(
            PortStatus(port.target, port.published or 30000 + task.pid, port.protocol)
            for port in self._workload.spec.ports
            if port.mode is PublishMode.HOST
        )
        return Running(pid=task.pid, handle=f"simulated/{task.workload.task_id}", ports=ports)

    async def wait(self) -> Exit:
        """Wait for the end that the script defines, or for the result of a stop."""
        task = self._known()
        if task is None:
            await trio.lowlevel.checkpoint()
            return Exit(None, "it was never started")
        if task.script.unhealthy_s is not None and task.started_at is not None and _has_check(self._workload):
            if (exit := await self._end_by(task, task.script.unhealthy_s)) is not None:
                return exit
            raise TaskExited("its health check failed: as its script says", await self.shutdown())
        await task.end()
        self._machine.ask()
        return task.exit

    async def _end_by(self, task: SimulatedTask, seconds: float) -> Exit | None:
        """Wait up to `seconds` after the task's start for its end. None if it still runs then."""
        assert task.started_at is not None
        with trio.move_on_at(task.started_at + seconds):
            await task.end()
        return None if task.is_running else task.exit

    async def shutdown(self) -> Exit:
        """Stop the task. It ends after the script's `stop_s`, or is killed after its grace period."""
        self._machine.ask()
        task = self._known()
        if task is not None and task.is_running:
            self._machine.note("signalled", self._workload.task_id)
            runtime = self._workload.spec.task.runtime
            grace_s = getattr(runtime, "stop_grace_s", None)
            grace_s = DEFAULT_GRACE_S if grace_s is None else grace_s
            now, stop_s = trio.current_time(), task.script.stop_s
            if stop_s is not None:
                task.end_by(now + stop_s, Exit(143))
            task.end_by(now + grace_s, Exit(137, "killed (SIGKILL)"))
        return await self.wait()

    async def terminate(self) -> None:
        await trio.lowlevel.checkpoint()
        self._machine.ask()
        task = self._known()
        if task is not None and task.is_running:
            self._machine.note("killed", self._workload.task_id)
            task.end_by(trio.current_time(), Exit(137, "killed (SIGKILL)"))

    async def remove(self) -> None:
        await _remove(self._machine, self._workload.task_id)

    def logs(self, options: LogOptions) -> SimulatedOutput:
        return SimulatedOutput(self._machine, self._workload.task_id, options)

    async def run_program(self, program: Program) -> SimulatedProgram:
        """See `SimulatedProgram`. Its end is in the machine's history as `left`."""
        self._machine.ask()
        self._machine.note("entered", self._workload.task_id)
        return SimulatedProgram(partial(self._machine.note, "left", self._workload.task_id))

    async def copy(self, copy: Copy) -> SimulatedProgram:
        """The same."""
        return await self.run_program(Program(()))

    async def file_stat(self, path: str) -> FileStat | None:
        """There are no files."""
        return None

    def _found(self) -> SimulatedTask:
        """The task, after reading its files."""
        task = self._machine.task(self._workload)
        task.files = self._machine.files.content.get(self._workload.files_dir, {})
        return task

    def _known(self) -> SimulatedTask | None:
        return self._machine.tasks.get(self._workload.task_id)

    async def _try(self, task: SimulatedTask, duration_s: float, error: str, *, is_done: bool) -> None:
        if is_done:
            await trio.lowlevel.checkpoint()
            return
        await trio.sleep(duration_s)
        self._machine.ask()
        if task.temporary_errors_left:
            task.temporary_errors_left -= 1
            raise TemporaryError("the simulated runtime does not answer")
        if error:
            raise ExecutorError(error)

    def _begin(self, task: SimulatedTask) -> None:
        now = self._machine.clock.now()
        task.started_at = trio.current_time()
        task.lines += [LogLine(Stream.STDOUT, line.encode(), now) for line in task.script.out]
        task.lines += [LogLine(Stream.STDERR, line.encode(), now) for line in task.script.err]
        self._machine.note("started", self._workload.task_id)
        if task.script.runs_s is not None:
            task.end_by(task.started_at + task.script.runs_s, Exit(task.script.exit_code))
        task.change()
        self._machine.on_start(self._machine, task)


def _has_check(workload: Workload) -> bool:
    health = getattr(workload.spec.task.runtime, "health", None)
    return health is not None and health.test[:1] != ("NONE",)


class SimulatedOutput:
    def __init__(self, machine: SimulatedMachine, task_id: TaskId, options: LogOptions) -> None:
        self._task = machine.tasks.get(task_id)
        self._options = options
        lines = [line for line in self._task.lines if self._wants(line)] if self._task is not None else []
        if options.since is not None:
            lines = [line for line in lines if line.at >= options.since]
        if options.tail is not None:
            lines = lines[max(0, len(lines) - options.tail) :]
        self._lines = deque(lines)
        self._seen = len(self._task.lines) if self._task is not None else 0

    def __aiter__(self) -> SimulatedOutput:
        return self

    async def __anext__(self) -> LogLine:
        await trio.lowlevel.checkpoint()
        while not self._lines:
            task = self._task
            if task is None or not self._options.follow:
                raise StopAsyncIteration
            self._lines += [line for line in task.lines[self._seen :] if self._wants(line)]
            self._seen = len(task.lines)
            if self._lines:
                break
            if task.started_at is not None:
                await task.end()
                raise StopAsyncIteration
            await task.changed.wait()
        return self._lines.popleft()

    def _wants(self, line: LogLine) -> bool:
        return line.stream in self._options.streams


class SimulatedExecutor:
    """The executor during one life of an agent on a simulated machine; see `executors.base.Executor`."""

    controllers: type[SimulatedController] = SimulatedController

    def __init__(self, machine: SimulatedMachine, kind: str = KIND) -> None:
        self.kind = kind
        self._machine = machine
        machine.kinds.add(kind)
        self.consumption, self.answer = machine.loads.consumption, machine.loads.answer
        self.since_boot = trio.current_time

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Add the machine's resources and platform where `base` has none."""
        await trio.lowlevel.checkpoint()
        self._machine.ask()
        resources = base.resources
        if not resources.nano_cpus:
            resources = evolve(self._machine.resources, generic=resources.generic)
        platform = base.platform if base.platform.os else self._machine.platform
        executors = tuple(sorted({*base.executors, self.kind}))
        return evolve(base, resources=resources, platform=platform, executors=executors)

    def controller(self, workload: Workload) -> SimulatedController:
        """The controller of a task. Raises `ExecutorError` for another runtime, and for an invalid placeholder."""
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
        await _remove(self._machine, task_id)

    async def lease(self, workload: Workload, until: float) -> None:
        """See `Leasing`."""
        await trio.lowlevel.checkpoint()
        task = self._machine.task(workload)
        if task.started_at is None or task.is_running:
            task.leased_until = until
            task.change()

    async def end_lease(self, workload: Workload) -> None:
        """See `Leasing`."""
        await trio.lowlevel.checkpoint()

    async def run(self) -> None:
        """Nothing to do in the background."""
        await trio.sleep_forever()


async def _remove(machine: SimulatedMachine, task_id: TaskId) -> None:
    await trio.lowlevel.checkpoint()
    machine.ask()
    task = machine.tasks.pop(task_id, None)
    if task is not None:
        if task.is_running:
            task.end_by(trio.current_time(), Exit(137, "killed (SIGKILL)"))
        task.change()
        machine.note("removed", task_id)


def scripts_by_service(scripts: Mapping[str, Script], default: Script = _UNTIL_STOPPED) -> Callable[[Workload], Script]:
    return lambda workload: scripts.get(workload.spec.name, default)
