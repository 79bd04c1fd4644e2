"""Supervises one task by driving its controller through the steps that `plan/nodes/task_step.py` chooses.

One operation runs at a time, in a job. When the desired state changes, the job is canceled, and the next operation
starts as soon as that job has exited. An operation that fails with a temporary error is retried with backoff. The local
task status is authoritative and is never overwritten by the managers' copy.

The managers replace a failed task. So a task is marked as failed only after its workload has exited or has been
terminated here. An executor error alone does not prove that nothing is running. While no leader answers, the
failure is held back and the task is restarted instead; see `in_place_restart.py`.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial

import trio
from attrs import define, evolve

from swarm.actors.agent.reporter import StatusChanged
from swarm.actors.agent.tasks.in_place_restart import HeldExit, InPlaceRestarter
from swarm.actors.agent.tasks.member_probe import watch_member
from swarm.actors.agent.tasks.one_off_session import OneOffSession
from swarm.actors.agent.tasks.operations import (
    MAY_STILL_RUN_MESSAGE,
    OperationOutcome,
    SupervisorDependencies,
    TaskOperations,
    compute_next_status,
)
from swarm.actors.agent.tasks.prefetch import prefetch_image
from swarm.actors.agent.tasks.volume_gate import NotAdmitted, VolumeNotReady
from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.executors.base import ExecutorError, Exit, Running, TemporaryError, Workload
from swarm.executors.writer_waits import WaitsForWriter
from swarm.model.health import FailedProbe
from swarm.model.ids import TaskId
from swarm.model.labels import parse_stop_delay_s
from swarm.model.objects import TaskAddress, TaskStatus
from swarm.model.prefetch import PrefetchRequest, PrefetchResult, PrefetchState
from swarm.model.published_ports import list_mesh_ports
from swarm.model.readiness import MemberStatus, Readiness
from swarm.model.specs.services import get_ready_command
from swarm.model.states import TaskState
from swarm.plan.nodes.task_step import (
    INTERRUPT_STEP,
    NO_STEP,
    RESTART_STEP,
    TaskOperation,
    TaskStep,
    advance_status,
    choose_next_step,
    clear_retry_error,
    excuse_failure,
    mark_attached,
    mark_failed,
    mark_health,
    mark_probe_failed,
    mark_restarted,
    mark_retrying,
    mark_waiting_for_writer,
)
from swarm.runtime import Actor, Message, Request, Turn, handles

log = logging.getLogger("swarm.task")

BACKOFF_MIN_S = 0.5
"""The initial backoff after a temporary error. It doubles up to `BACKOFF_MAX_S`, and the actual delay is a random 50 to
100 percent of it.
"""
BACKOFF_MAX_S = 30.0
VOLUME_WAIT_BACKOFF_MAX_S = 3.0
"""The maximum backoff for a task that is waiting for a volume. It is short because the task is not notified when the
wait is over.
"""
STOP_BACKOFF_MAX_S = 5.0
"""The maximum backoff for stopping or removing a task.

Until the stop succeeds, a task that was replaced while its runtime was unresponsive runs alongside its replacement.
"""
WAIT_CALL_RECOVERY_PERIOD_S = 5.0
"""Seconds that a retried `wait` call must run without error before the task is considered to be monitored again. A
`wait` call that hits a temporary error fails immediately, so a call that lasts this long is working.
"""
STOP_SIGNAL_DELAY_S = 1.0
"""Seconds to wait before sending the stop signal, once no node routes to the task. The delay gives clients that have
already resolved the task's address time to connect.
"""
SUPERVISOR_CRASHES_MAX = 3
"""The number of supervisor crashes after which a task is marked as failed. Repeated crashes suggest that the task
triggers a bug in its executor.
"""


@frozen
class SetDesiredState(Message):
    """A notification of the task's new desired state. A state earlier than the current desired state is ignored."""

    desired: TaskState


@frozen
class PrefetchImage(Message):
    """An instruction to pull the image of the task's successor, and to report the result in the task's status."""

    request: PrefetchRequest


@frozen
class RemoveTask(Message):
    """An instruction to stop a task that is no longer assigned to this node, delete its resources, and then send
    `TaskRemoved`.
    """


@frozen
class WithdrawTask(Request[None]):
    """A request to take a running task out of DNS names, published ports and routes. The reply is sent once its open
    requests have finished.
    """


@frozen
class InterruptTask(Message):
    """An instruction to send the stop signal now, because the machine is shutting down."""


@frozen
class TaskRemoved(Message):
    """A notification that a task and all its resources have been removed from this node."""

    task_id: TaskId


@frozen
class RuntimeFailed(Message):
    """A notification that a task's runtime reported a temporary error."""


@define(eq=False)
class _ActiveOperation:
    """A task operation that is in progress."""

    step: TaskStep | None
    """The step being performed, or None if the task is being removed."""
    cancel: trio.CancelScope | None = None
    is_farewell: bool = False
    """Whether this operation stops a task that receives traffic, and so must first wait until no node routes to it."""
    has_written_database: bool | None = None
    """The new value of `TaskStatus.has_written_database`. It is set only if the task exited during this operation."""


class TaskActor(Actor):
    """The `task/<id>` actor, which supervises one task. The agent creates it, and recreates it with the latest `status`
    after a crash.
    """

    mailbox_capacity = 64

    def __init__(
        self,
        workload: Workload,
        status: TaskStatus,
        desired: TaskState,
        ports: SupervisorDependencies,
        *,
        crashes: int = 0,
        is_being_removed: bool = False,
        has_dependencies: bool = False,
        prefetch: PrefetchRequest | None = None,
        session: OneOffSession | None = None,
        restarter: InPlaceRestarter | None = None,
    ) -> None:
        """Initialize the supervisor. `has_dependencies` is true if the task depends on other services, which must be up
        before the managers let the task start. `session` is given for a one-off task.
        """
        self.workload = workload
        self.status = status
        self.desired = desired
        self._reported = status
        """The last task status that this supervisor knows the reporter has received."""
        self._ports = ports
        self._session = session
        self._restarter = restarter
        self._operations = TaskOperations(
            workload,
            ports,
            session,
            partial(self.call_in_turn, self._record_failed_probe),
            partial(self.call_in_turn, self._record_health),
            address_listener=partial(self.call_in_turn, self._record_addresses),
        )
        self._crashes = crashes
        self._is_being_removed = is_being_removed
        self._is_interrupted = False
        self._is_held = has_dependencies
        self._prefetch = prefetch
        self._prefetch_job: trio.CancelScope | None = None
        self._routed = None if session is not None else ports.mesh.make_routed_ports(workload, ports.clock)
        self._has_ready_command = session is None and bool(get_ready_command(workload.spec))
        self._readiness_job: trio.CancelScope | None = None
        self._member_job: trio.CancelScope | None = None
        self._run: _ActiveOperation | None = None
        self._retries = 0
        self._is_waiting_for_volume = False
        self._fatal_error = ""
        """The reason that the task cannot be run, or an empty string if it has a working controller."""
        self._operation_lock = trio.Lock()
        """The lock held by the operation that is actually running. It is needed because a canceled operation may take a
        moment to exit.
        """

    @property
    def id(self) -> TaskId:
        return self.workload.task_id

    @property
    def _held_exit(self) -> HeldExit | None:
        return None if self._restarter is None else self._restarter.held

    async def on_start(self) -> None:
        """Defer initialization to a turn, so that an executor bug crashes this supervisor and not the agent."""
        self.call_soon(self._initialize)

    async def _initialize(self) -> None:
        """Create the controller and take the first step."""
        if self.status.is_withdrawn and not self.status.state.is_terminal and not self.status.is_unhealthy:
            self.status = evolve(self.status, is_withdrawn=False)  # the last daemon died during a shutdown
        if self._session is not None and self._session.is_closed:
            self.desired = max(self.desired, TaskState.SHUTDOWN)
        elif self._session is not None:
            self.job(self._watch_client, self._session, name="client")
        if self._crashes >= SUPERVISOR_CRASHES_MAX:
            self._fatal_error = (
                f"the task's executor failed {self._crashes} times with an internal error; see this node's log"
            )
        else:
            try:
                self._operations.create_controller(self.status.failed_probe if self.status.is_unhealthy else None)
            except ExecutorError as error:
                self._fatal_error = str(error)
        # Fail at once if the task never started or no executor could stop it. Otherwise `_advance_task` terminates it first.
        if self._fatal_error and self.status.state <= TaskState.ACCEPTED:
            self.status = mark_failed(self.status, self._fatal_error, self._ports.clock.now())
        elif self._fatal_error and self._operations.executor is None:
            self.status = mark_failed(
                self.status, f"{self._fatal_error}; {MAY_STILL_RUN_MESSAGE}", self._ports.clock.now()
            )
        await self._advance_task()
        self._restart_prefetch()

    # --- turns -----------------------------------------------------------------------------------------------------
    @handles(SetDesiredState)
    async def handle_set_desired(self, message: SetDesiredState, turn: Turn[None]) -> None:
        """Advance the task to its new desired state."""
        if message.desired > self.desired:
            self.desired = message.desired
            await self._advance_task()

    @handles(PrefetchImage)
    def handle_prefetch_image(self, message: PrefetchImage, turn: Turn[None]) -> None:
        """Start pulling the image, and abandon any earlier request."""
        self._prefetch = message.request
        self._restart_prefetch()

    def _restart_prefetch(self) -> None:
        """Cancel the pull in progress, and start one for the current request if the task still needs it."""
        if self._prefetch_job is not None:
            self._prefetch_job.cancel()
            self._prefetch_job = None
        request = self._prefetch
        if request is None or self.status.state.is_terminal:
            return
        result = self.status.prefetch
        if result is None or (result.id, result.state) != (request.id, PrefetchState.PULLED):
            report = partial(self.call_in_turn, self._record_prefetch_result)
            self._prefetch_job = self.job(prefetch_image, self._operations.executor, request, report, name="prefetch")

    async def _record_prefetch_result(self, result: PrefetchResult) -> None:
        if self.status.state.is_terminal:
            self._restart_prefetch()  # only cancels the retries
        elif self._prefetch is not None and result.id == self._prefetch.id and result != self.status.prefetch:
            self.status = evolve(self.status, prefetch=result)
            await self._report_status_if_changed()

    @handles(RemoveTask)
    async def handle_remove_task(self, message: RemoveTask, turn: Turn[None]) -> None:
        """Stop the task and remove all its resources."""
        if not self._is_being_removed:
            self._is_being_removed = True
            await self._advance_task()

    @handles(WithdrawTask)
    async def handle_withdraw_task(self, request: WithdrawTask, turn: Turn[None]) -> None:
        """Drain the task's traffic. The task is still watched meanwhile, so it may finish by itself."""
        if self.status.state is TaskState.RUNNING and (delay_s := self._compute_stop_delay_s()):
            self.status = evolve(self.status, is_withdrawn=True)
            await self._report_status_if_changed()
            self.answer_in_job(turn, self._drain_traffic, delay_s)

    @handles(InterruptTask)
    async def handle_interrupt_task(self, message: InterruptTask, turn: Turn[None]) -> None:
        """Stop the task, unless it is already stopping."""
        if self.desired < TaskState.SHUTDOWN:
            self._is_interrupted = True
            await self._advance_task()

    async def _stop_abandoned_task(self) -> None:
        """Stop a one-off task whose client is gone, without waiting for the managers."""
        self.desired = max(self.desired, TaskState.SHUTDOWN)
        await self._advance_task()

    async def _finish_operation(self, operation: _ActiveOperation, outcome: OperationOutcome) -> None:
        if self._run is not operation:
            return  # This operation was canceled, and the outcome of the newer one applies.
        self._run = None
        self._is_waiting_for_volume = isinstance(outcome, NotAdmitted | WaitsForWriter)
        if isinstance(outcome, WaitsForWriter):
            self._retries = self._retries + 1 if outcome.conflict else 1  # a head start is too short for a backoff
            self.status = mark_waiting_for_writer(self.status, str(outcome), outcome.conflict, self._ports.clock.now())
        elif isinstance(outcome, TemporaryError):
            self._retries += 1
            if not self._is_waiting_for_volume:
                await self._ports.agent.tell(RuntimeFailed())
            if operation.step is not None:
                self.status = mark_retrying(
                    self.status,
                    str(outcome),
                    self._ports.clock.now(),
                    is_volume_error=isinstance(outcome, VolumeNotReady),
                )
        else:
            self._retries = 0
            if operation.step is None:
                await self._finish_removal(outcome)
                return
            if operation.step.operation is TaskOperation.END:
                self.status = mark_failed(self.status, self._fatal_error, self._ports.clock.now())
            else:
                if operation.has_written_database is not None:
                    self.status = evolve(self.status, has_written_database=operation.has_written_database)
                self.status = self._apply_outcome(operation.step, outcome)
            if self._ports.shutdown_begun.is_set():
                self.status = excuse_failure(self.status)
            if self._routed is not None and isinstance(outcome, Running) and operation.step != RESTART_STEP:
                self.status = evolve(self.status, readiness=Readiness(self.status.at, self._routed.ports))
            if self._has_ready_command and isinstance(outcome, Running):
                self.status = evolve(self.status, member=MemberStatus(self.status.at))
        await self._advance_task()

    def _apply_outcome(self, step: TaskStep, outcome: OperationOutcome) -> TaskStatus:
        """Return the status after a step. It stays RUNNING if the task has exited, but may be restarted in place."""
        status, held, now = self.status, self._held_exit, self._ports.clock.now()
        if held is not None:
            if outcome is None or not held.is_attempted:  # it was not restarted after all
                return held.status
            status = evolve(status, in_place_restarts=held.restarts)
        after = compute_next_status(status, step, outcome, now)
        if self._restarter is None or step.operation not in (TaskOperation.WAIT, TaskOperation.RESTART):
            return after
        if held is not None and isinstance(outcome, Running):
            self._restarter.held = None
            return mark_restarted(after, held.termination, now)
        return status if self._restarter.hold(after) else after

    async def _clear_wait_error(self, operation: _ActiveOperation) -> None:
        """Clear the error from the task's status, now that the task is running and being watched again."""
        if self._run is operation:
            self._retries = 0
            self.status = clear_retry_error(self.status, self._ports.clock.now())
            await self._report_status_if_changed()

    async def _record_addresses(self, addresses: tuple[TaskAddress, ...], hostname: str) -> None:
        self.status = mark_attached(self.status, addresses, hostname, self._ports.clock.now())
        await self._report_status_if_changed()

    async def _record_failed_probe(self, probe: FailedProbe, addresses: tuple[TaskAddress, ...]) -> None:
        self.status = mark_probe_failed(self.status, probe, addresses, self._ports.clock.now())
        await self._report_status_if_changed()

    async def _record_health(self, failure: FailedProbe | None) -> None:
        if failure is not None or not self._ports.shutdown_begun.is_set():  # a shutdown keeps the task withdrawn
            self.status = mark_health(self.status, failure, self._ports.clock.now())
            await self._report_status_if_changed()

    async def _finish_removal(self, outcome: OperationOutcome) -> None:
        if isinstance(outcome, ExecutorError):
            log.error("could not clean up after task %s: %s", self.id, outcome)
        await self._operations.delete_files()
        await self._ports.agent.tell(TaskRemoved(self.id))

    async def _report_status_if_changed(self) -> None:
        """Send the task's status to the reporter if it has changed during this turn."""
        if self.status.was_ready:  # first, because the report lets requests reach the task
            self._operations.record_first_readiness()
        if self.status is not self._reported:
            self._reported = self.status
            if self._session is not None:
                self._session.record_status(self.status)
            is_awaited = self._is_held and self.status.state is TaskState.READY
            await self._ports.reporter.tell(StatusChanged(self.id, self.status, is_awaited))

    # --- steps -----------------------------------------------------------------------------------------------------
    async def _advance_task(self) -> None:
        """Advance the task until an operation is in progress or there is nothing left to do."""
        step = None if self._is_being_removed else self._advance_to_next_step()
        await self._report_status_if_changed()
        self._update_readiness_job()
        if self.status.state.is_terminal:
            await self._operations.delete_files()
        if step is not None and step.operation is TaskOperation.NOTHING:
            self._cancel_operation()
        else:
            self._start_operation(step)

    def _update_readiness_job(self) -> None:
        """Probe the task's routed ports and its `ready` command exactly while it is running and meant to."""
        is_up = (
            self.status.state is TaskState.RUNNING and self.desired < TaskState.SHUTDOWN and not self._is_being_removed
        )
        is_up = is_up and self._held_exit is None
        if is_up and self._routed is not None and self._readiness_job is None:
            report = partial(self.call_in_turn, self._record_readiness)
            self._readiness_job = self.job(self._routed.watch_readiness, self.status, report, name="readiness")
        if is_up and self._has_ready_command and self._member_job is None:
            watch = partial(watch_member, self.workload.spec, self._operations.run_program, self._ports.clock)
            record = partial(self.call_in_turn, self._record_member_status)
            self._member_job = self.job(watch, self.status.member or MemberStatus(), record, name="member")
        if not is_up:
            for job in filter(None, (self._readiness_job, self._member_job)):
                job.cancel()
            self._readiness_job = self._member_job = None

    async def _record_member_status(self, member: MemberStatus) -> None:
        if self._member_job is not None:
            self.status = evolve(self.status, member=member, at=self._ports.clock.now())
            await self._report_status_if_changed()

    async def _record_readiness(self, readiness: Readiness) -> None:
        if self._readiness_job is not None:
            self.status = evolve(self.status, readiness=readiness, at=self._ports.clock.now())
            await self._report_status_if_changed()

    def _advance_to_next_step(self) -> TaskStep:
        """Apply the transitions that only change the status, and return the next step that needs an operation."""
        if self._fatal_error and not self.status.state.is_terminal:
            return TaskStep(TaskOperation.END)
        if self._is_interrupted and not self.status.state.is_terminal:
            return INTERRUPT_STEP
        while (step := choose_next_step(self.status.state, self.desired)).operation is TaskOperation.MOVE:
            assert step.to is not None, "a step that only changes the task's status must have a target state"
            if step.to is TaskState.STARTING and self._ports.shutdown_begun.is_set():
                return NO_STEP  # the task starts after the boot
            self.status = advance_status(self.status, step.to, self._ports.clock.now())
        return RESTART_STEP if step.operation is TaskOperation.WAIT and self._held_exit is not None else step

    def _start_operation(self, step: TaskStep | None) -> None:
        """Start the operation for `step` unless it is already running, and cancel any other running operation. If
        `step` is None, the operation removes the task.
        """
        if self._run is not None and self._run.step == step:
            return
        if self._run is not None:
            self._cancel_operation()
            self._retries = 0
        run = self._run = _ActiveOperation(step)
        backoff_max_s = (
            STOP_BACKOFF_MAX_S if step is None or step.operation is TaskOperation.SHUTDOWN else BACKOFF_MAX_S
        )
        if self._is_waiting_for_volume:
            backoff_max_s = VOLUME_WAIT_BACKOFF_MAX_S
        pause = compute_backoff_delay_s(BACKOFF_MIN_S, backoff_max_s, self._retries) if self._retries else 0.0
        name = "remove" if step is None else step.operation.value
        pause_s = self._ports.entropy.uniform(pause / 2, pause)
        # The first attempt to stop a running task drains its traffic. Retries use the backoff instead.
        if (
            step is not None
            and step.operation is TaskOperation.SHUTDOWN
            and self.status.state is TaskState.RUNNING
            and not self._retries
            and self._held_exit is None
        ):
            pause_s = self._compute_stop_delay_s()
            run.is_farewell = pause_s > 0
        run.cancel = self.job(self._run_operation, run, pause_s, name=name)
        is_watching_again = self.status.error and step is not None and step.operation is TaskOperation.WAIT
        # A start that lasts this long is no longer waiting for another writer, but for its health check.
        if is_watching_again or self.status.writer_conflict is not None:
            self.call_later(pause + WAIT_CALL_RECOVERY_PERIOD_S, self._clear_wait_error, run)

    def _compute_stop_delay_s(self) -> float:
        """Return the number of seconds to wait before sending the stop signal. Zero also means that the task is stopped
        without waiting for other nodes to stop routing to it.
        """
        if self._session is not None:  # a one-off task gets no traffic
            return 0.0
        with suppress(ValueError):  # Only older managers accept an invalid value for this label.
            if (chosen_s := parse_stop_delay_s(self.workload.spec.labels)) is not None:
                return chosen_s
        return STOP_SIGNAL_DELAY_S if self.status.addresses or list_mesh_ports(self.workload.spec) else 0.0

    def _cancel_operation(self) -> None:
        run, self._run = self._run, None
        if run is not None and run.cancel is not None:
            run.cancel.cancel()

    # --- jobs ------------------------------------------------------------------------------------------------------
    async def _watch_client(self, session: OneOffSession) -> None:
        await session.wait_for_client_loss()
        await self.call_in_turn(self._stop_abandoned_task)

    async def _drain_traffic(self, delay_s: float) -> None:
        await self._operations.wait_until_withdrawn(self.status)
        await trio.sleep(delay_s)
        if self._routed is not None:
            await self._routed.wait_for_open_requests(self.status)

    async def _run_operation(self, operation: _ActiveOperation, delay_s: float) -> None:
        if operation.is_farewell:
            await self._operations.wait_until_unrouted(self.status)
        if delay_s:
            await trio.sleep(delay_s)
        if operation.is_farewell and self._routed is not None:
            await self._routed.wait_for_open_requests(self.status)
        async with self._operation_lock:
            outcome = await self._perform_step(operation.step)
            if self._routed is not None and self.workload.is_update and _has_exited(operation.step, outcome):
                operation.has_written_database = await self._operations.has_written_database()
        await self.call_in_turn(self._finish_operation, operation, outcome)

    async def _perform_step(self, step: TaskStep | None) -> OperationOutcome:
        if self._restarter is not None and step == RESTART_STEP:
            return await self._restarter.restart_unless_leader_answers(self._operations, self.status)
        if self._restarter is not None and step is not None and step.operation is TaskOperation.WAIT:
            try:
                await self._restarter.observe(self._operations, self.status)
            except TemporaryError as error:
                return error
        return await self._operations.run(step, self.status.error, self._fatal_error)


def _has_exited(step: TaskStep | None, outcome: OperationOutcome) -> bool:
    """Return True if the outcome shows that the task has exited or failed without being asked to stop."""
    is_run = step is not None and step.operation in (TaskOperation.START, TaskOperation.WAIT, TaskOperation.RESTART)
    return is_run and isinstance(outcome, Exit | ExecutorError) and not isinstance(outcome, TemporaryError)
