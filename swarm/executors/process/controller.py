"""Manages the lifecycle of one process task: prepare, start, wait, stop, and remove. Every method is idempotent.

The controller keeps no task state in memory. The task's identity and progress are in its directory, where its
supervising shell records them, so a controller that is created after an agent restart knows just as much.
"""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

import trio
from attrs import evolve

from swarm.backoff import Backoff
from swarm.executors.base import (
    CommandError,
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
from swarm.executors.files import UNCHANGED_ID, apply_file_permissions, grant_directory_access
from swarm.executors.health import HealthCheckFailed, HealthMonitor, ProbeListener
from swarm.executors.port_forward import LOOPBACK_ADDRESSES, connect_to_task
from swarm.executors.process.disk_state import TaskDiskState
from swarm.executors.process.health import HealthProbe, has_health_command, resolve_health_timing
from swarm.executors.process.launch import LaunchParameters, parse_stop_signal
from swarm.executors.process.layout import TaskLayout
from swarm.executors.process.output import ProcessOutput
from swarm.executors.process.process_attach import ProcessStreams
from swarm.executors.process.process_exec import HostExecProcess, ProcessExecRunner
from swarm.executors.process.process_tag import compute_process_tag
from swarm.executors.process.record import HALTED_EXIT, TaskRecord
from swarm.executors.process.shim import RECORD_FD, ShimParameters, is_before_exec
from swarm.executors.restart import check_machine_stays_up
from swarm.model.health import FailedProbe, ProbeStage, describe_failed_start
from swarm.model.objects import TaskAddress
from swarm.model.specs import STOP_GRACE_S, ProcessSpec
from swarm.model.volumes.programs import parse_command_line
from swarm.ports import probes
from swarm.ports.probes import Probe, ProbeResult
from swarm.ports.storage import disk
from swarm.ports.system import cgroups, processes
from swarm.ports.system.shutdown import is_machine_stopping
from swarm.ports.system.standard_streams import StandardStreams

START_TIMEOUT_S = 30.0
"""Seconds that the supervising shell has to execute the task's command after the shell starts. This normally takes a
few milliseconds, but can take seconds on an overloaded host.
"""
POLL_INTERVAL_MIN_S = 0.0005
POLL_INTERVAL_MAX_S = 0.05
DEFAULT_FILE_MODE = 0o400
"""The default mode of secrets and configs."""


class ProcessController:
    """Manages the processes of one task. Implements `executors.base.Controller`."""

    def __init__(
        self,
        workload: Workload,
        spec: ProcessSpec,
        remains: TaskDiskState,
        launch: Callable[[], LaunchParameters],
        check: Callable[[], Probe],
        started: Callable[[], None],
        ended: Callable[[], None],
        neighbourhood: ProcessExecRunner,
    ) -> None:
        self._workload = workload
        self._spec = spec
        self._disk_state = remains
        self._prepare_launch = launch
        """A function that resolves the launch parameters. It is called only when starting the task, so that adopting or
        removing a task still works if the task's executable no longer exists.
        """
        self._prepare_health_check = check
        """A function that prepares one run of the task's health check."""
        self._on_started = started
        self._on_exited = ended
        self._exec_runner = neighbourhood
        self._attached: ProcessStreams | None = None
        """The streams of a one-off task's client. They do not outlive the daemon, and neither does such a task."""
        self._probe_listener: ProbeListener | None = None
        self.health_monitor = HealthMonitor(workload, self._is_database)
        self._stop_signal = parse_stop_signal(spec.stop_signal)
        self._grace_s = STOP_GRACE_S if spec.stop_grace_s is None else max(0.0, spec.stop_grace_s)

    async def prepare(self) -> None:
        """Locate the executable and create the task's directory. The lookup is done here so that a mistake in the spec
        is reported before the task starts.
        """
        await trio.lowlevel.checkpoint()
        if not self._disk_state.read_record().was_started:
            self._prepare_files(self._prepare_launch())

    async def start(self) -> Running:
        """Start the task, and return once its program is running and, if it has a health check, healthy."""
        # A record means that an earlier call, possibly by another agent, may already have started the task.
        if disk.is_file(self._disk_state.layout.record):
            await self._disk_state.adopt()
        else:
            await trio.lowlevel.checkpoint()
        note = "" if self._disk_state.read_record().was_started else self._spawn_supervising_shell()
        record = await self._wait_for_exec()
        if record.failure:
            text = self._format_exec_error(record.failure)
            if self._workload.one_off is None:
                raise ExecutorError(text)
            raise CommandError(text, (await self._disk_state.wait_for_exit()).code)
        self._on_started()
        if (watch := self._make_health_probe()) is not None:
            await self._wait_until_healthy(watch)
            exit = None if self._disk_state.find_live_shell() is not None else await self._disk_state.wait_for_exit()
            if exit is not None and exit.code != 0:  # a job may finish before its first health check
                raise TaskExited(f"the process exited with code {exit.code} before it was healthy", exit)
        pid = record.child.pid if record.child is not None else 0
        return Running(pid=pid, handle=self._disk_state.layout.directory, note=note)

    def report_probes_to(self, listener: ProbeListener) -> None:
        """See `ReportsProbes`."""
        self._probe_listener = listener

    async def _report_failed_probe(self, output: str) -> None:
        if self._probe_listener is not None:
            await self._probe_listener(FailedProbe(output), ())

    async def is_running(self) -> bool:
        """Return whether the task is running now. See `SupportsRestart`."""
        await self._disk_state.adopt()
        return self._disk_state.find_live_shell() is not None

    async def restart(self, addresses: Sequence[TaskAddress]) -> Running:
        """Start the task again in its directory, appending to its output. See `SupportsRestart`."""
        if not await self.is_running():
            await check_machine_stays_up()
            await self._disk_state.forget_run()
        self.health_monitor.record_restart()
        return await self.start()

    async def wait(self) -> Exit:
        """Wait for the task to exit, kill any processes that it left behind, and return its exit status.

        If the task stays unhealthy, stop it and raise `TaskExited`.
        """
        await self._disk_state.adopt()
        if (watch := self._make_health_probe()) is not None:
            await self.health_monitor.watch(watch.wait_until_unhealthy, watch.probe_again, self.shutdown)
        exit = await self._disk_state.wait_for_exit()
        self._on_exited()
        record = self._disk_state.read_record()
        if record.failure:
            raise ExecutorError(self._format_exec_error(record.failure))
        # Without the unit, the system signals the daemon and its tasks at the same moment.
        return (
            HALTED_EXIT if record.was_signaled and await is_machine_stopping() else self.health_monitor.check_exit(exit)
        )

    async def shutdown(self) -> Exit:
        """Send the stop signal to the task's process group, wait for the grace period, then kill all of its
        processes."""
        was_running = await self._disk_state.stop(self._stop_signal, self._grace_s)
        exit = await self._disk_state.wait_for_exit()
        self._on_exited()
        return evolve(exit, had_exited=not was_running)

    async def terminate(self) -> None:
        """Kill all of the task's processes."""
        await self._disk_state.kill()

    async def remove(self) -> None:
        """Kill the task, and delete its directory, output and control group."""
        await self._disk_state.remove()
        self._on_exited()

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        """Iterate over the task's output, read from its log files."""
        layout, witness = self._disk_state.layout, self._disk_state.witness
        return ProcessOutput(
            layout, options, self._disk_state.has_ended, partial(witness.flush_and_check_pending, layout)
        )

    async def attach(self) -> ProcessStreams:
        """Create the pipes or the terminal with which `start` will start a one-off task."""
        spec, account = self._workload.one_off, self._prepare_launch().account
        assert spec is not None, "only a one-off task can be attached to"
        size = (spec.rows, spec.columns) if spec.has_terminal else None
        try:
            streams = StandardStreams(size=size, has_input=spec.has_input, owner=account.user_id if account else -1)
        except OSError as error:
            raise TemporaryError(f"cannot open the task's standard streams: {error.strerror}") from None
        self._attached = ProcessStreams(streams, self._disk_state.find_live_shell)
        return self._attached

    async def run_program(self, program: ExecSpec) -> HostExecProcess:
        self._check_task_is_running()
        return self._exec_runner.run(program)

    async def copy(self, copy: FileCopySpec) -> HostExecProcess:
        """Read or write files as the task's user."""
        self._check_task_is_running()
        return self._exec_runner.copy(copy)

    async def file_stat(self, path: str) -> FileStat | None:
        return self._exec_runner.file_stat(path)

    async def connect_to_port(self, port: int) -> trio.SocketStream:
        """Connect to a port on the node's loopback interface, which the task shares."""
        self._check_task_is_running()
        return await connect_to_task(LOOPBACK_ADDRESSES, port)

    def _check_task_is_running(self) -> None:
        if self._disk_state.find_live_shell() is None:
            raise ExecutorError("the task is not running")

    def _make_health_probe(self) -> HealthProbe | None:
        health = self._spec.health
        return (
            HealthProbe(self._disk_state, resolve_health_timing(health), self._run_health_check)
            if health is not None and has_health_command(health)
            else None
        )

    async def _run_health_check(self, timeout_s: float) -> ProbeResult:
        """Run the health check once. A check that cannot be run counts as a failure."""
        try:
            return await probes.run_probe(self._prepare_health_check(), timeout_s)
        except ExecutorError as error:
            return ProbeResult(None, str(error))
        except OSError as error:
            return ProbeResult(None, f"the health check command cannot be run: {error.strerror}")

    async def _wait_until_healthy(self, watch: HealthProbe) -> None:
        """Wait until the task is healthy or has exited. If it uses up its start period and retries first, stop it and
        raise `HealthCheckFailed`.
        """
        timing = watch.rhythm
        # The task shares the host's ports, so an open port does not show that this task is listening.
        period_s = await self.health_monitor.extend_start_period_s(
            has_own_period=bool(timing.start_period_s), is_listening=False
        )
        extra_s = max(0.0, period_s - timing.startup_timeout_s)
        watch = evolve(watch, rhythm=evolve(timing, start_period_s=timing.start_period_s + extra_s))
        if output := await watch.wait_until_healthy(self._report_failed_probe):
            probe = (
                FailedProbe(output, ProbeStage.TIMED_OUT, period_s)
                if extra_s
                else FailedProbe(output, ProbeStage.FAILED)
            )
            raise HealthCheckFailed(describe_failed_start(probe, self._workload.spec), await self.shutdown(), probe)
        self.health_monitor.record_start()

    async def _is_database(self) -> bool:
        """Return True if the command runs a well-known database server. A process has no mounts to examine."""
        return parse_command_line("", self._spec.command).server is not None

    def _spawn_supervising_shell(self) -> str:
        """Start the supervising shell unless it is already running, and return a note for the user about unenforced limits.

        This method never awaits, so it cannot be canceled halfway.
        """
        launch = self._prepare_launch()
        self._prepare_files(launch)
        layout = self._disk_state.layout
        opened: dict[int, int] = {}
        """The open files, keyed by the descriptor number that each gets in the shell."""
        try:
            opened[RECORD_FD] = disk.open_append(layout.record)
            # The shell inherits the lock on the record, so a held lock means that a shell is already running.
            if not disk.try_lock(opened[RECORD_FD]):
                return ""
            for descriptor, stream in ((1, Stream.STDOUT), (2, Stream.STDERR)):
                opened[descriptor] = disk.open_append(layout.get_output_path(stream))
                if launch.account is not None:  # programs that log to /dev/stdout reopen the file by path
                    disk.change_owner(layout.get_output_path(stream), launch.account.user_id, launch.account.group_id)
            self._disk_state.witness.start_watching(layout)
            disk.append_bytes(
                layout.record, f"boot {self._disk_state.boot}\nstop {self._stop_signal} {self._grace_s:g}\n".encode()
            )
            limits = cgroups.CgroupLimits(
                launch.limit_nano_cpus, launch.limit_memory_bytes, launch.limit_pids, launch.limit_swap_bytes
            )
            group = cgroups.create_task_cgroups(self._disk_state.homes, layout.task_id, limits)
            arguments = _build_shim_parameters(launch, layout, group).build_command_line(
                processes.list_catchable_signals()
            )
            if any(text.startswith("memory:") for text in group.unenforced):
                disk.append_bytes(layout.record, f"memory {launch.limit_memory_bytes}\n".encode())
            if self._attached is None:
                processes.spawn(processes.SpawnRequest(arguments, launch.env, opened))
            else:
                self._spawn_attached(self._attached, arguments, launch, opened[RECORD_FD])
        except OSError as error:
            if error.errno == errno.E2BIG:
                raise ExecutorError("the command's arguments and environment exceed this host's size limit") from None
            reason = "the process limit has been reached" if error.errno == errno.EAGAIN else error.strerror or error
            raise TemporaryError(f"cannot start a process: {reason}") from None
        finally:
            disk.close([*opened.values()])
        return _describe_unenforced_limits(group.unenforced)

    def _spawn_attached(
        self, attached: ProcessStreams, arguments: tuple[str, ...], launch: LaunchParameters, record_fd: int
    ) -> None:
        """Start the supervising shell with the client's streams. Raises `OSError`."""
        if not attached.streams.child_fds:
            raise ExecutorError("the client has disconnected")
        descriptors = {**attached.streams.child_fds, RECORD_FD: record_fd}
        processes.spawn(processes.SpawnRequest(attached.wrap_command_line(arguments), launch.env, descriptors))
        attached.streams.close_child_ends()

    def _prepare_files(self, launch: LaunchParameters) -> None:
        """Create the task's working directory, and make the task's user the owner of that directory and of its secrets
        and configs.
        """
        scratch = self._disk_state.layout.scratch
        try:
            disk.make_directory(scratch)
            if launch.account is not None:
                disk.change_owner(scratch, launch.account.user_id, launch.account.group_id)
        except OSError as error:
            raise TemporaryError(f"cannot create {scratch}: {error.strerror}") from None
        if launch.account is None:
            apply_file_permissions(self._workload, user_id=UNCHANGED_ID, group_id=UNCHANGED_ID, mode=DEFAULT_FILE_MODE)
            return
        apply_file_permissions(
            self._workload, user_id=launch.account.user_id, group_id=launch.account.group_id, mode=DEFAULT_FILE_MODE
        )
        if launch.account.user_id != 0:  # root has access everywhere
            grant_directory_access(self._workload, launch.account.group_id)

    async def _wait_for_exec(self) -> TaskRecord:
        """Wait until the command is running, the command has failed to execute, or the supervising shell has exited.
        Return the task's record.
        """
        backoff = Backoff(POLL_INTERVAL_MIN_S, POLL_INTERVAL_MAX_S, factor=1.5)
        with trio.move_on_after(START_TIMEOUT_S):
            while True:
                record = self._disk_state.read_record()
                if record.failure or record.exit_code is not None:
                    return record
                if record.was_started and self._disk_state.find_live_shell() is None:
                    return self._disk_state.read_record()
                if record.child is not None and not is_before_exec(processes.read_command_line(record.child.pid)):
                    await trio.lowlevel.checkpoint()
                    return self._disk_state.read_record()
                await trio.sleep(backoff.next_delay_s())
        raise TemporaryError(
            f"the task's command did not start within {START_TIMEOUT_S:g} s; the host may be overloaded"
        )

    def _format_exec_error(self, reason: str) -> str:
        return f"cannot execute {self._spec.command[0]!r}: {reason}"


def _build_shim_parameters(
    launch: LaunchParameters, layout: TaskLayout, task_cgroups: cgroups.TaskCgroups
) -> ShimParameters:
    return ShimParameters(
        command=launch.command,
        directory=launch.directory or layout.scratch,
        badge=compute_process_tag(layout.task_id),
        open_files=launch.open_files,
        control_groups=task_cgroups.process_files,
        switch_user=launch.switch_user,
    )


def _describe_unenforced_limits(unenforced: Sequence[str]) -> str:
    notes: list[str] = []
    for text in unenforced:
        controller, _, reason = text.partition(": ")
        if controller == "memory":
            notes.append(
                f"the kernel does not enforce the memory limit ({reason}); instead, the node checks memory usage once per second"
            )
        else:
            notes.append(f"the {controller} limit is not enforced: {reason}")
    return "; ".join(notes)
