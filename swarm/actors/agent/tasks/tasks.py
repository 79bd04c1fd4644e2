"""The tasks that a node holds anything of, from their assignment until nothing is left of them.

A task is written to disk before anything is done for it, and deleted there last. So a crash at any moment only repeats
a step. Only the agent uses this, in its turns.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence

from attrs import define, evolve, field

from swarm.actors.agent.reporter import ForgetTask, StatusChanged
from swarm.actors.agent.tasks.csi_mounts import Use
from swarm.actors.agent.tasks.operations import TaskPorts
from swarm.actors.agent.tasks.supervisor import LIVES_MAX, RemoveTask, SetDesired, TaskActor
from swarm.executors.base import Workload
from swarm.model.ids import TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.specs import ContainerSpec, ProcessSpec
from swarm.model.states import TaskState
from swarm.model.volumes.csi import owner_of
from swarm.model.volumes.mounts import driver_volumes
from swarm.plan.nodes.assignments import NodeSpecs
from swarm.plan.nodes.task_step import failed
from swarm.ports.storage.task_store import StoredTask, TaskStore
from swarm.runtime import ErrorCode, LocalRef, Restart, SwarmError
from swarm.wire.messages.dispatcher import Assignments


@define(eq=False)
class KnownTask:
    """A task of this node. `actor` is the present instance of its supervisor; `ref` stays valid when that is
    replaced."""

    stored: StoredTask
    actor: TaskActor | None = None
    ref: LocalRef | None = None
    crashes: int = 0
    is_assigned: bool = True
    """False while the task is being removed. True again when the managers still list it because this node could not
    leave."""
    is_being_removed: bool = False
    was_over: bool = False
    """Whether the task had ended for the managers when this node first heard of it. Whatever its executor holds of it
    then stems from an earlier run that left no record."""

    @property
    def recorded_status(self) -> TaskStatus:
        """The status that the first supervisor starts from."""
        return self.stored.task.status if self.stored.status is None else self.stored.status

    @property
    def status(self) -> TaskStatus:
        return self.recorded_status if self.actor is None else self.actor.status


@define(eq=False)
class AgentRecord:
    """The tasks on disk, which may lag behind while the disk is full.

    Known tasks still run, stop and are removed while the disk takes nothing, since that is what frees space. Only a new
    task must be on disk before anything is done for it. Once there is space again, everything is written at once.
    """

    store: TaskStore
    problem: str = ""
    """Why the record is behind; empty while it is up to date."""
    _new: set[TaskId] = field(factory=set)
    """Tasks that the record lacks. The statuses of all others are recorded by the reporter."""
    _gone: set[TaskId] = field(factory=set)

    async def assign(self, tasks: Sequence[StoredTask], removed: Collection[TaskId] = ()) -> None:
        """Record the assignment now, or in `catch_up` if the disk refuses it. A new task comes with a status."""
        if not self.problem:
            try:
                await self.store.assign(tasks, removed)
                return
            except SwarmError as error:
                self.problem = error.text
        self._new.update(stored.task.id for stored in tasks if stored.status is not None)
        self._gone.difference_update(stored.task.id for stored in tasks)
        self._new.difference_update(removed)
        self._gone.update(removed)

    async def catch_up(self, tasks: Iterable[StoredTask]) -> None:
        """Write everything that is missing, if the disk takes it now."""
        try:
            await self.store.assign(
                [stored if stored.task.id in self._new else evolve(stored, status=None) for stored in tasks], self._gone
            )
        except SwarmError:
            return
        self.problem = ""
        self._new.clear()
        self._gone.clear()


class AgentTasks:
    """All tasks of this node, including those being removed. `fell_behind` is called when the disk stops taking
    writes."""

    def __init__(
        self,
        store: TaskStore,
        workload_of: Callable[[StoredTask], Workload],
        fell_behind: Callable[[], None],
    ) -> None:
        self.known: dict[TaskId, KnownTask] = {}
        self.ports: TaskPorts | None = None
        """None until the supervisors' scope is open. Nothing is assigned or removed before that."""
        self._record = AgentRecord(store)
        self.workload_of = workload_of
        self._fell_behind = fell_behind
        self._specs = NodeSpecs()
        """The specs received in this session. Each task keeps its own as well."""

    @property
    def unable(self) -> str:
        """Why this node takes no new tasks; empty when it does."""
        return f"this node takes no new tasks: {self._record.problem}" if self._record.problem else ""

    @property
    def grace_s(self) -> float:
        """The longest grace period among the tasks, in seconds; services that set none do not count."""
        runtimes = (known.stored.spec.task.runtime for known in self.known.values())
        return max(
            (one.stop_grace_s or 0.0 for one in runtimes if isinstance(one, ProcessSpec | ContainerSpec)), default=0.0
        )

    def volumes_in_use(self, given: set[TaskId]) -> set[Use]:
        """The volumes of drivers that the tasks have. One that is yet to be prepared has none, unless it is in `given`. Tasks
        that are gone are taken out of that."""
        found: set[Use] = set()
        for id, known in self.known.items():
            state = known.status.state
            if state <= TaskState.RUNNING and (state >= TaskState.READY or id in given):
                task, spec = known.stored.task, known.stored.spec
                found.update([(source, owner_of(spec, task.slot, task.node_id)) for source in driver_volumes(spec)])
        given.intersection_update(self.known)
        return found

    def accounts_for(self, containers: Collection[TaskId], given: Collection[TaskId]) -> bool:
        """Return whether `volumes_in_use` covers the volumes of all these containers.

        It does not after the record was lost or set back, until each container was adopted or removed.
        """
        for known in map(self.known.get, containers):
            if known is None or known.was_over:
                return False
            is_counted = known.status.state >= TaskState.READY or known.stored.task.id in given
            if not is_counted and driver_volumes(known.stored.spec):
                return False
        return True

    async def read(self) -> None:
        """Read the tasks that were recorded before the agent started."""
        for stored in await self._record.store.open():
            was_over = stored.status is None and stored.task.status.state.is_terminal
            self.known[stored.task.id] = KnownTask(stored, was_over=was_over)

    async def catch_up(self) -> None:
        """Write what the disk refused earlier, if it takes it now."""
        await self._record.catch_up(known.stored for known in self.known.values())

    async def take(self, assignments: Assignments) -> None:
        """Apply the assignments. After a `SwarmError` nothing was done."""
        if assignments.full:
            self._specs.clear()
        specs = [((spec.service_id, spec.revision), spec.spec) for spec in assignments.specs]
        self._specs.learn(specs, (assigned.task for assigned in assignments.tasks))
        newer = [self._stored(assigned.task) for assigned in assignments.tasks]
        await self._write(newer)
        for stored in newer:
            await self._assign(stored)
        gone: Iterable[TaskId] = assignments.removed
        if assignments.full:
            mentioned = {stored.task.id for stored in newer}
            gone = [id for id in self.known if id not in mentioned]
        for id in gone:
            await self.remove(id)
        self._specs.forget(assignments.removed)

    async def supervise(self, id: TaskId) -> None:
        """Start the task's supervisor. When it crashes, a new one continues from its newest status."""
        assert self.ports is not None, "tasks are supervised once their scope is open"
        known, ports = self.known[id], self.ports
        workload = self.workload_of(known.stored)

        def make() -> TaskActor:
            task = known.stored.task
            known.crashes += known.actor is not None
            known.actor = TaskActor(
                workload,
                known.status,
                task.desired,
                ports,
                crashes=known.crashes,
                is_being_removed=known.is_being_removed,
                is_held=bool(task.waits_for),
            )
            return known.actor

        known.ref = await ports.scope.start(f"task/{id}", make, restart=Restart(intensity=LIVES_MAX))

    async def remove(self, id: TaskId) -> None:
        """Tell the task's supervisor, once, to remove it; `removed` is called once nothing is left of it."""
        known = self.known.get(id)
        if known is None:
            return
        known.is_assigned = False
        if known.ref is not None and not known.is_being_removed:
            known.is_being_removed = True
            await known.ref.tell(RemoveTask())

    async def removed(self, id: TaskId) -> bool:
        """Forget a task of which nothing is left. Its record is deleted last, so that a crash only repeats the removal.

        False when the task was not known.
        """
        if self.ports is None:
            return False  # sent to an agent that has crashed since: the managers will repeat what they want of the task
        known = self.known.pop(id, None)
        if known is None:
            return False
        if known.ref is not None:
            await self.ports.scope.end(known.ref, "the task was removed")
        await self.ports.reporter.tell(ForgetTask(id))
        await self._write((), [id])
        if known.is_assigned:  # assigned again since: take the managers' status, and act on it
            stored = evolve(known.stored, status=known.stored.task.status)
            await self._write([stored])
            await self._assign(stored)
        return True

    def _stored(self, task: Task) -> StoredTask:
        """The task with its spec. A known task keeps its own status, and its desired state never goes back."""
        known = self.known.get(task.id)
        spec = self._specs.get(task)
        if spec is None and known is not None:
            spec = known.stored.spec
        if spec is None:
            raise SwarmError(ErrorCode.INVALID, f"task {task.id} was assigned without the spec that it is made from")
        if known is None:
            return StoredTask(task, spec, None if task.status.state.is_terminal else task.status)
        return StoredTask(evolve(task, desired=max(task.desired, known.stored.task.desired)), spec)

    async def _assign(self, stored: StoredTask) -> None:
        known = self.known.get(stored.task.id)
        if known is None:
            if self.unable and stored.task.status.state <= TaskState.ASSIGNED:
                stored = await self._refuse(stored)
            self.known[stored.task.id] = KnownTask(stored, was_over=stored.task.status.state.is_terminal)
            await self.supervise(stored.task.id)
            return
        if known.was_over and known.status.state.is_terminal and not stored.task.status.state.is_terminal:
            # The managers were restored from a backup. The reporter has no status to repeat, since they knew of the end first.
            assert self.ports is not None, "tasks are assigned once their scope is open"
            await self.ports.reporter.tell(StatusChanged(stored.task.id, known.status))
        before = known.stored.task.desired
        known.stored, known.is_assigned = evolve(stored, status=known.stored.status), True
        if known.ref is not None and stored.task.desired is not before:
            await known.ref.tell(SetDesired(stored.task.desired))

    async def _refuse(self, stored: StoredTask) -> StoredTask:
        """Reject a new task that cannot be recorded, so that it is placed elsewhere."""
        assert self.ports is not None, "tasks are assigned once their scope is open"
        status = failed(stored.task.status, self.unable, self.ports.clock.now())
        await self.ports.reporter.tell(StatusChanged(stored.task.id, status))
        return evolve(stored, status=status)

    async def _write(self, tasks: Sequence[StoredTask], removed: Collection[TaskId] = ()) -> None:
        was_able = not self.unable
        await self._record.assign(tasks, removed)
        if self.unable and was_able:
            self._fell_behind()
