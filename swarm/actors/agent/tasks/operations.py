"""Performs the operations of one task: provides its resources, calls its executor, and computes the resulting status.

An error is treated as temporary while any part of the task may still be running, and as final only after that.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from typing import TypeAlias

import trio
from attrs import evolve, field

from swarm.actors.agent.kept_logs.keeper import LogKeeper
from swarm.actors.agent.leader_watch import LeaderWatch
from swarm.actors.agent.reporter import AwaitReports
from swarm.actors.agent.tasks.csi_mounts import CsiMounter
from swarm.actors.agent.tasks.fetched_secrets import TaskFileManager
from swarm.actors.agent.tasks.leftovers import StrayReaper
from swarm.actors.agent.tasks.logs import LogReaders
from swarm.actors.agent.tasks.network_keepers import MeshKeeper, NetworkKeeper
from swarm.actors.agent.tasks.one_off_session import OneOffSession
from swarm.actors.agent.tasks.verification_start import StartFailed, start_and_observe
from swarm.actors.agent.tasks.volume_gate import StartGate
from swarm.classes import frozen
from swarm.executors.attach import SupportsAttach
from swarm.executors.base import (
    CommandError,
    Controller,
    Executor,
    ExecutorError,
    Exit,
    Running,
    TaskExited,
    TemporaryError,
    Workload,
)
from swarm.executors.capabilities import RecordsReadiness, ReportsDatabaseWrites
from swarm.executors.database_guard import LeftDatabase
from swarm.executors.exec import ExecProcess, ExecSpec, SupportsExec
from swarm.executors.guarded import force_stop_task
from swarm.executors.health import (
    AddressListener,
    HealthCheckFailed,
    HealthListener,
    MonitorsHealth,
    ProbeListener,
    ReportsAddresses,
    ReportsProbes,
)
from swarm.executors.leased import LeasedController
from swarm.executors.race import race
from swarm.executors.restart import SupportsRestart
from swarm.model.health import FailedProbe
from swarm.model.ids import Instant
from swarm.model.objects import TaskAddress, TaskStatus
from swarm.model.published_ports import list_mesh_ports
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.nodes.task_step import (
    NODE_SHUTDOWN_DETAIL,
    TaskOperation,
    TaskStep,
    advance_status,
    mark_exited,
    mark_failed,
    mark_interrupted,
    mark_started,
    mark_stopped,
)
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime import Ref, Scope, SwarmError

log = logging.getLogger("swarm.task")

MAY_STILL_RUN_MESSAGE = "the task may still be running on this node"
CLIENT_GONE_MESSAGE = "the client of this one-off task has disconnected"
WITHDRAWAL_REPORT_TIMEOUT_S = 10.0
SESSION_POLL_INTERVAL_S = 0.25
DATABASE_CHECK_TIMEOUT_S = 3.0
"""The time limit for checking whether an exited task has changed a database. The exit is reported only afterward."""

OperationOutcome: TypeAlias = Running | Exit | ExecutorError | None
"""The result of a task operation. None means that the operation succeeded with nothing to report."""


@frozen
class SupervisorDependencies:
    """The dependencies shared by all task supervisors on a node."""

    scope: Scope
    """The scope in which the supervisors run."""
    agent: Ref
    reporter: Ref
    executors: Mapping[str, Executor]
    """The executors, keyed by runtime kind."""
    files: TaskFileManager
    networks: NetworkKeeper
    mesh: MeshKeeper
    strays: StrayReaper
    readers: LogReaders
    clock: Clock
    entropy: Entropy
    volumes: CsiMounter | None = None
    """The CSI volume mounter, or None if this node cannot have CSI plugins."""
    start_gate: StartGate | None = None
    shutdown_begun: trio.Event = field(factory=trio.Event, kw_only=True)
    """An event that is set when the machine begins to shut down. No task starts after that."""
    leader: LeaderWatch = field(factory=LeaderWatch, kw_only=True)
    kept_logs: LogKeeper | None = field(default=None, kw_only=True)


class TaskOperations:
    """The operations on one task. The supervisor runs one operation at a time, and may cancel it."""

    def __init__(
        self,
        workload: Workload,
        ports: SupervisorDependencies,
        session: OneOffSession | None = None,
        probe_listener: ProbeListener | None = None,
        health_listener: HealthListener | None = None,
        address_listener: AddressListener | None = None,
    ) -> None:
        self._workload = workload
        self._probe_listener = probe_listener
        self._health_listener = health_listener
        self._address_listener = address_listener
        self._session = session
        self._ports = ports
        self.executor = ports.executors.get(workload.spec.task.runtime_kind)
        """The task's executor, or None if this node has none for its runtime kind."""
        self._was_ready = False
        self._controller: Controller | None = None
        self._controller_workload = workload
        """The workload that the controller was created for.

        Once the task's networks and volumes are ready, the workload includes this node's part of each network, and
        local directories in place of the volumes.
        """

    def create_controller(self, failure: FailedProbe | None = None) -> None:
        """Create the task's controller. Raise `ExecutorError` if that is impossible.

        If the task's status already says that it is unhealthy, as after a daemon restart, `failure` is the failed
        health check probe from that status.
        """
        self._controller = self._make_controller(self._workload, failure)

    def _make_controller(self, workload: Workload, failure: FailedProbe | None = None) -> Controller:
        if self.executor is None:
            kind = self._workload.spec.task.runtime_kind
            raise ExecutorError(f"this node cannot run {kind} tasks: no executor for that runtime is available")
        controller = self.executor.controller(workload)
        inner = _unwrap_controller(controller)
        if self._probe_listener is not None and isinstance(inner, ReportsProbes):
            inner.report_probes_to(self._probe_listener)
        if self._health_listener is not None and isinstance(inner, MonitorsHealth):
            inner.health_monitor.report_to(self._health_listener, failure)
        if self._address_listener is not None and isinstance(inner, ReportsAddresses):
            inner.report_addresses_to(self._address_listener)
        return controller

    async def run(
        self, step: TaskStep | None, last_error: str, fatal_error: str, addresses: Sequence[TaskAddress] = ()
    ) -> OperationOutcome:
        """Perform `step`, or remove the task if `step` is None, and return the outcome.

        `last_error` is the error that the task last reported. `fatal_error` is the reason that the task has no
        controller. `addresses` are those that a restarted task must get back.
        """
        controller = self._controller
        if controller is None:
            return await self._run_without_controller(step, fatal_error)
        try:
            if step is None:
                await self._remove(controller)
                return None
            if step.operation is TaskOperation.RESTART:
                return await self._restart(controller, last_error, addresses)
            return await self._perform_operation(controller, step.operation, last_error)
        except (TemporaryError, TaskExited) as error:
            return error
        except ExecutorError as error:
            if isinstance(error, CommandError) and self._session is not None:
                return TaskExited(str(error), Exit(error.exit_code))  # `swarm run` exits with this code
            # Nothing is running yet after a failed PREPARE. After other steps, terminate the workload before making the
            # error final.
            return (
                error
                if step is None or step.operation is TaskOperation.PREPARE
                else await self._terminate_after_error(controller, error)
            )

    async def is_restartable_and_running(self) -> bool:
        """Return True if the task is running, and its executor could restart it. Raises `TemporaryError`."""
        controller: object = self._controller
        return isinstance(controller, SupportsRestart) and await controller.is_running()

    def record_first_readiness(self) -> None:
        """Tell the controller that the task has been ready. Further calls do nothing."""
        if self._was_ready or self._controller is None:
            return
        self._was_ready = True
        if isinstance(inner := _unwrap_controller(self._controller), RecordsReadiness):
            inner.record_readiness()

    async def run_program(self, program: ExecSpec) -> ExecProcess:
        """Start a program in the running task. Raises `ExecutorError`."""
        if not isinstance(inner := _unwrap_controller(self._controller), SupportsExec):
            raise ExecutorError("the task's executor cannot run commands in a task")
        return await inner.run_program(program)

    async def has_written_database(self) -> bool | None:
        """Return whether the exited task may have changed a database in its mounts, or None if that is unknown."""
        inner = _unwrap_controller(self._controller)
        if isinstance(inner, ReportsDatabaseWrites):
            with suppress(ExecutorError), trio.move_on_after(DATABASE_CHECK_TIMEOUT_S):
                return await inner.has_written_database()
        return None

    async def _restart(self, controller: Controller, last_error: str, addresses: Sequence[TaskAddress]) -> Running:
        controller = await self._provide_resources(controller, last_error)
        assert isinstance(controller, SupportsRestart), "the controller must support restarts"
        if self._ports.start_gate is not None:
            await self._ports.start_gate.admit_restart(self._workload)
        if self._ports.shutdown_begun.is_set():
            raise TemporaryError("the node is shutting down")
        running = await controller.restart(addresses)
        await self._ports.mesh.update_backend_address(self._workload.task_id, running.published_at)
        return running

    async def _remove(self, controller: Controller) -> None:
        try:
            await controller.shutdown()
        except TemporaryError:
            raise
        except ExecutorError as error:
            log.warning("killing task %s, which cannot be stopped gracefully: %s", self._workload.task_id, error)
        if self._ports.kept_logs is not None:
            await self._ports.kept_logs.keep(self._workload.task_id, controller)
        await self._ports.readers.wait_for_readers(self._workload.task_id)
        await controller.remove()

    async def _terminate_after_error(self, controller: Controller, error: ExecutorError) -> ExecutorError:
        """Terminate the task and return `error` as final. If the task may still be running, return a temporary error
        instead.
        """
        try:
            await controller.terminate()
        except ExecutorError as why:
            return TemporaryError(f"{error}; {MAY_STILL_RUN_MESSAGE}: {why}")
        return error

    async def _run_without_controller(self, step: TaskStep | None, fatal_error: str) -> OperationOutcome:
        if self.executor is None:
            return None
        try:
            if step is None:
                await self.executor.discard(self._workload.task_id)
            else:
                await force_stop_task(self.executor, self._workload)
        except ExecutorError as error:
            return error if step is None else TemporaryError(f"{fatal_error}; {MAY_STILL_RUN_MESSAGE}: {error}")
        return None

    async def _provide_resources(self, controller: Controller, last_error: str) -> Controller:
        """Provide the task's files, volumes and networks, and return the controller to use.

        This method runs again before the task starts, because a power failure may have removed these resources since
        the task was prepared.
        """
        if self._session is not None:
            await self._wait_for_client(self._session)
        if self._workload.files_dir:
            await self._ports.files.write_files(self._workload)
        workload = self._workload
        if find_csi_mounts(workload.spec):
            if self._ports.volumes is None:
                raise ExecutorError("this node has no volume drivers")
            workload = await self._ports.volumes.mount_volumes(workload)
        if workload.spec.task.networks:
            workload = await self._ports.networks.join(workload, last_error)
        if workload != self._controller_workload:
            controller = self._controller = self._make_controller(workload)
            self._controller_workload = workload
        return controller

    async def _wait_for_client(self, session: OneOffSession) -> None:
        """Wait for the client of a one-off task, and add its command to the workload."""
        await session.wait_until(lambda: session.spec)
        if session.is_closed:
            raise ExecutorError(CLIENT_GONE_MESSAGE)
        self._workload = evolve(self._workload, one_off=session.spec)

    async def _attach_client(self, controller: Controller, session: OneOffSession) -> None:
        """Connect the client of a one-off task to the task's streams, unless an earlier attempt to start has done so."""
        inner = _unwrap_controller(controller)
        if not isinstance(inner, SupportsAttach):
            raise ExecutorError(f"the {self._workload.spec.task.runtime_kind} executor does not support one-off tasks")
        streams = session.streams = session.streams or await inner.attach()
        if session.is_closed:  # the client's job has ended, and may not have seen the streams
            await streams.aclose()
            raise ExecutorError(CLIENT_GONE_MESSAGE)

    async def _check_start_gate(self, *, is_starting: bool) -> None:
        if self._ports.start_gate is not None:
            await self._ports.start_gate.admit(self._workload, is_starting=is_starting)

    def _guard_disk(self) -> AbstractAsyncContextManager[None]:
        """Return a context that fails a verification's task before it fills the disk that production writes to."""
        gate = self._ports.start_gate
        is_guarded = self._workload.verification is not None
        return gate.guard_disk_reserve() if gate is not None and is_guarded else nullcontext()

    async def _perform_operation(
        self, controller: Controller, operation: TaskOperation, last_error: str
    ) -> OperationOutcome:
        match operation:
            case TaskOperation.PREPARE:
                await self._ports.strays.wait_for_first_check()
                controller = await self._provide_resources(controller, last_error)
                await self._check_start_gate(is_starting=False)
                await controller.prepare()
                return None
            case TaskOperation.START:
                controller = await self._provide_resources(controller, last_error)
                await self._check_start_gate(is_starting=True)
                if self._session is not None and not self._session.is_detached:
                    await self._attach_client(controller, self._session)
                if self._workload.verification is not None:
                    async with self._guard_disk():
                        return await start_and_observe(controller, self._workload)
                return await controller.start()
            case TaskOperation.WAIT:
                async with self._guard_disk():
                    exit = await controller.wait()
                if self._session is not None:
                    self._session.exit_detail = exit.detail
                return exit
            case TaskOperation.SHUTDOWN:
                return await controller.shutdown()
            case TaskOperation.INTERRUPT:
                exit = await controller.shutdown()
                if exit.had_exited:  # a job that has just finished must not run again
                    return await controller.wait()
                return Exit(
                    exit.code, ": ".join(filter(None, (NODE_SHUTDOWN_DETAIL, exit.detail))), is_interrupted=True
                )
            case _:
                raise AssertionError(f"unexpected controller operation: {operation.value}")

    async def wait_until_unrouted(self, status: TaskStatus) -> None:
        """Wait until no node routes traffic to the task."""
        async with trio.open_nursery() as nursery:
            # Other nodes let this node choose among its own tasks, so only the local tables must be updated.
            if list_mesh_ports(self._workload.spec):
                nursery.start_soon(self._ports.mesh.catch_up)
            if self._workload.spec.task.networks and status.addresses:
                nursery.start_soon(self._ports.networks.wait_for_deregistration, self._workload.task_id)

    async def wait_until_withdrawn(self, status: TaskStatus) -> None:
        """Wait until the managers know that the task is withdrawn, and no node routes traffic to it. Give up when there
        is no session, because the other managers may be shutting down too.
        """
        with suppress(SwarmError):
            await self._ports.reporter.ask(AwaitReports(), timeout_s=WITHDRAWAL_REPORT_TIMEOUT_S)
            await race(partial(self.wait_until_unrouted, status), self._wait_for_session_loss)

    async def _wait_for_session_loss(self) -> None:
        while self._ports.networks.session is not None:  # noqa: ASYNC110 - polled only during a shutdown
            await trio.sleep(SESSION_POLL_INTERVAL_S)

    async def delete_files(self) -> None:
        """Delete the task's secrets and configs once they are no longer in use."""
        id = self._workload.task_id
        try:
            if self._workload.files_dir:
                await self._ports.files.discard(id)
        except ExecutorError as error:
            log.error(
                "could not delete the secrets and configs of task %s; they remain until this daemon restarts: %s",
                id,
                error,
            )


def compute_next_status(old_status: TaskStatus, step: TaskStep, outcome: OperationOutcome, now: Instant) -> TaskStatus:
    """Return the task's status after an operation with the given outcome."""
    match outcome:
        case TaskExited(exit=Exit(is_interrupted=True) as exit) | (Exit(is_interrupted=True) as exit):
            return mark_interrupted(old_status, exit.code, exit.detail, now)
        case StartFailed(exit=exit, report=report):
            return mark_failed(evolve(old_status, start_report=report), str(outcome), now, exit.code)
        case LeftDatabase(exit=exit):
            return evolve(mark_failed(old_status, str(outcome), now, exit.code), has_left_database=True)
        case HealthCheckFailed(exit=exit, probe=probe):
            return evolve(mark_failed(old_status, str(outcome), now, exit.code), failed_probe=probe)
        case TaskExited(exit=exit):
            return evolve(mark_failed(old_status, str(outcome), now, exit.code), is_out_of_memory=exit.is_out_of_memory)
        case ExecutorError():
            return mark_failed(old_status, str(outcome), now)
        case Running() as running:
            return mark_started(
                evolve(old_status, start_report=running.start_report) if running.start_report else old_status,
                now,
                pid=running.pid,
                handle=running.handle,
                ports=running.ports,
                addresses=running.addresses,
                note=running.note,
                published_at=running.published_at,
                hostname=running.hostname,
                image_volumes=running.image_volumes,
            )
        case Exit(code=code, detail=detail) if step.operation in (TaskOperation.WAIT, TaskOperation.INTERRUPT):
            return evolve(mark_exited(old_status, code, detail, now), is_out_of_memory=outcome.is_out_of_memory)
        case Exit(code=code):
            return mark_stopped(old_status, code, now)
        case None:
            assert step.to is not None, "a step that runs an operation must have a target state"
            return advance_status(old_status, step.to, now)


def _unwrap_controller(controller: Controller | None) -> object:
    """Return the executor's own controller, which has the optional capabilities."""
    return controller.inner if isinstance(controller, LeasedController) else controller
