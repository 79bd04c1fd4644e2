"""Supervises one task: drives its controller from step to step, as `plan/nodes/task_step.py` decides.

One operation runs at a time, in a job. When the managers want something newer, the job is cancelled, and the next
operation starts as soon as it has ended. An operation that fails temporarily is retried with growing pauses. The task's
own status is the truth and is never overwritten by what the managers know.

Managers replace a failed task. So a task fails only once its workload has ended or was ended here: an executor's error
alone does not prove that nothing runs any longer.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import trio
from attrs import define, frozen

from swarm.actors.agent.reporter import StatusChanged
from swarm.actors.agent.tasks.operations import MAY_RUN, Outcome, TaskOperations, TaskPorts, status_after
from swarm.actors.agent.tasks.volume_gate import NotAdmitted
from swarm.backoff import growing_pause_s
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.model.ids import TaskId
from swarm.model.labels import stop_delay_s
from swarm.model.objects import TaskStatus
from swarm.model.published_ports import mesh_ports
from swarm.model.states import TaskState
from swarm.plan.nodes.task_step import TaskOperation, TaskStep, delayed, failed, moved, next_step, recovered
from swarm.runtime import Actor, Message, Turn, on

log = logging.getLogger("swarm.task")

RETRY_S = 0.5
"""First pause after a temporary error. It doubles up to `RETRY_S_MAX`; the actual pause is drawn between half and all
of it."""
RETRY_S_MAX = 30.0
GATE_RETRY_S_MAX = 3.0
"""Nothing tells a task that waits for a volume when the wait is over."""
STOP_RETRY_S_MAX = 5.0
"""The same for stops and removals. Until they succeed, a task that was replaced while its runtime was silent runs
beside its replacement."""
SETTLED_S = 5.0
"""Seconds after which a wait for the task's end counts as working again: one that fails temporarily does so at once."""
FAREWELL_S = 1.0
"""Pause before the stop signal once no node leads to the task any more. Clients that looked a name up before have
connected by then."""
LIVES_MAX = 3
"""Crashes of this supervisor after which the task is given up: it triggers a bug in its executor."""


@frozen
class SetDesired(Message):
    """The state that the managers want now. A state earlier than the present one is ignored."""

    desired: TaskState


@frozen
class RemoveTask(Message):
    """The task no longer belongs to this node: stop it, delete what belongs to it, then send `TaskRemoved`."""


@frozen
class TaskRemoved(Message):
    """Nothing is left of the task on this node."""

    task_id: TaskId


@frozen
class RuntimeFailed(Message):
    """The task's runtime reported a temporary error."""


@define(eq=False)
class _Run:
    """An operation under way."""

    step: TaskStep | None
    """None for the removal."""
    cancel: trio.CancelScope | None = None
    is_farewell: bool = False
    """The stop of a task that others find: it waits until they no longer do."""


class TaskActor(Actor):
    """The actor `task/<id>`. The agent creates it, and after a crash creates it again with the newest `status`."""

    mailbox_capacity = 64

    def __init__(
        self,
        workload: Workload,
        status: TaskStatus,
        desired: TaskState,
        ports: TaskPorts,
        *,
        crashes: int = 0,
        is_being_removed: bool = False,
        is_held: bool = False,
    ) -> None:
        """`is_held`: the managers let the task start once other services are there."""
        self.workload = workload
        self.status = status
        self.desired = desired
        self._reported = status
        """The status that the reporter has, as far as this instance knows."""
        self._ports = ports
        self._operations = TaskOperations(workload, ports)
        self._crashes = crashes
        self._is_being_removed = is_being_removed
        self._is_held = is_held
        self._run: _Run | None = None
        self._retries = 0
        self._is_waiting_for_volume = False
        self._hopeless = ""
        """Why the task cannot be driven; empty when it has a working controller."""
        self._one_at_a_time = trio.Lock()
        """Held by the operation that really runs: a cancelled one may take a moment to end."""

    @property
    def id(self) -> TaskId:
        return self.workload.task_id

    async def started(self) -> None:
        """Begin in a turn, so that an executor's bug crashes this supervisor and not the agent."""
        self.soon(self._begin)

    async def _begin(self) -> None:
        """Create the controller and take the first step."""
        if self._crashes >= LIVES_MAX:
            often = f"its executor failed {self._crashes} times"
            self._hopeless = f"{often} because of a bug; see the log of this node"
        else:
            try:
                self._operations.open()
            except ExecutorError as error:
                self._hopeless = str(error)
        if self._hopeless and self.status.state <= TaskState.ACCEPTED:
            self.status = failed(self.status, self._hopeless, self._ports.clock.now())
        elif self._hopeless and self._operations.executor is None:
            self.status = failed(self.status, f"{self._hopeless}; {MAY_RUN}", self._ports.clock.now())
        await self._drive()

    # --- turns -----------------------------------------------------------------------------------------------------
    @on(SetDesired)
    async def wanted(self, message: SetDesired, turn: Turn[None]) -> None:
        """Move on to the newer state that is wanted."""
        if message.desired > self.desired:
            self.desired = message.desired
            await self._drive()

    @on(RemoveTask)
    async def remove(self, message: RemoveTask, turn: Turn[None]) -> None:
        """Stop the task and remove everything that belongs to it."""
        if not self._is_being_removed:
            self._is_being_removed = True
            await self._drive()

    async def _ended(self, run: _Run, outcome: Outcome) -> None:
        if self._run is not run:
            return  # cancelled: the outcome of the newer operation counts
        self._run = None
        self._is_waiting_for_volume = isinstance(outcome, NotAdmitted)
        if isinstance(outcome, TemporaryError):
            self._retries += 1
            if not self._is_waiting_for_volume:
                await self._ports.agent.tell(RuntimeFailed())
            if run.step is not None:
                self.status = delayed(self.status, str(outcome), self._ports.clock.now())
        else:
            self._retries = 0
            if run.step is None:
                await self._removed(outcome)
                return
            if run.step.operation is TaskOperation.END:
                self.status = failed(self.status, self._hopeless, self._ports.clock.now())
            else:
                self.status = status_after(self.status, run.step, outcome, self._ports.clock.now())
        await self._drive()

    async def _settled(self, run: _Run) -> None:
        """The task runs and is watched again: clear the error from its status."""
        if self._run is run:
            self._retries = 0
            self.status = recovered(self.status, self._ports.clock.now())
            await self._report()

    async def _removed(self, outcome: Outcome) -> None:
        if isinstance(outcome, ExecutorError):
            log.error("could not clean up after task %s: %s", self.id, outcome)
        await self._operations.delete_files()
        await self._ports.agent.tell(TaskRemoved(self.id))

    async def _report(self) -> None:
        """Send the reporter the status that the task has at the end of this turn."""
        if self.status is not self._reported:
            self._reported = self.status
            is_awaited = self._is_held and self.status.state is TaskState.READY
            await self._ports.reporter.tell(StatusChanged(self.id, self.status, is_awaited))

    # --- steps -----------------------------------------------------------------------------------------------------
    async def _drive(self) -> None:
        """Continue until an operation is under way or nothing is left to do."""
        step = None if self._is_being_removed else self._next()
        await self._report()
        if self.status.state.is_terminal:
            await self._operations.delete_files()
        if step is not None and step.operation is TaskOperation.NOTHING:
            self._cancel()
        else:
            self._operate(step)

    def _next(self) -> TaskStep:
        """Apply plain changes of the status, and return the next step that needs an operation."""
        if self._hopeless and not self.status.state.is_terminal:
            return TaskStep(TaskOperation.END)
        while (step := next_step(self.status.state, self.desired)).operation is TaskOperation.MOVE:
            assert step.to is not None, "a move leads to a state"
            self.status = moved(self.status, step.to, self._ports.clock.now())
        return step

    def _operate(self, step: TaskStep | None) -> None:
        """Make this the operation under way; None is the removal."""
        if self._run is not None and self._run.step == step:
            return
        if self._run is not None:
            self._cancel()
            self._retries = 0
        run = self._run = _Run(step)
        most = STOP_RETRY_S_MAX if step is None or step.operation is TaskOperation.SHUTDOWN else RETRY_S_MAX
        if self._is_waiting_for_volume:
            most = GATE_RETRY_S_MAX
        pause = growing_pause_s(RETRY_S, most, self._retries) if self._retries else 0.0
        name = "remove" if step is None else step.operation.value
        pause_s = self._ports.entropy.uniform(pause / 2, pause)
        if (
            step is not None
            and step.operation is TaskOperation.SHUTDOWN
            and self.status.state is TaskState.RUNNING
            and not self._retries
        ):
            pause_s = self._farewell_s()
            run.is_farewell = pause_s > 0
        run.cancel = self.job(self._work, run, pause_s, name=name)
        if self.status.error and step is not None and step.operation is TaskOperation.WAIT:
            self.after(pause + SETTLED_S, self._settled, run)

    def _farewell_s(self) -> float:
        """The pause before the stop signal. Without one, nobody is waited for."""
        with suppress(ValueError):  # managers refuse such a label, except older ones
            if (chosen_s := stop_delay_s(self.workload.spec.labels)) is not None:
                return chosen_s
        return FAREWELL_S if self.status.addresses or mesh_ports(self.workload.spec) else 0.0

    def _cancel(self) -> None:
        run, self._run = self._run, None
        if run is not None and run.cancel is not None:
            run.cancel.cancel()

    # --- jobs ------------------------------------------------------------------------------------------------------
    async def _work(self, run: _Run, pause_s: float) -> None:
        if run.is_farewell:
            await self._operations.leave(self.status)
        if pause_s:
            await trio.sleep(pause_s)
        async with self._one_at_a_time:
            outcome = await self._operations.run(run.step, self.status.error, self._hopeless)
        await self.in_turn(self._ended, run, outcome)
