"""Starts tasks once their dependencies are met, and restarts services that are configured to restart when a dependency
is updated.

Every task of a service with `after` is created with `waits_for` set, which holds it in READY on its node. This planner
checks the dependencies when the task is READY, so they apply at the time of each start, and then clears the field for
good. Running tasks are therefore never affected, and a new leader finds everything it needs in the store.

If a dependency recovers while a task is backing off, the field is cleared early, which ends the task's restart delay.

An update replaces no task while the new spec's dependencies are unmet (see `plan/services/readiness.py`). This planner
checks them for as long as the update lasts, and records the result in its status. A failed job triggers the update's
failure action. If that pauses the update, this planner resumes it once the job runs again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Advance, Change, Update
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, RevisionNumber, ServiceId, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import NEVER, Node, Revision, Service, Task, TaskStatus
from swarm.model.specs import Dependency, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.model.states import (
    ACTIVE_UPDATE_STATES,
    PAUSED_UPDATE_STATES,
    RestartCondition,
    TaskOrigin,
    TaskState,
    UpdateState,
)
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.services.revise import revise_service
from swarm.plan.services.update import DEPENDENCY_FAILURE_PREFIX, make_resumed_status
from swarm.plan.start_order.completed_jobs import CompletedJobs
from swarm.plan.start_order.waits import DependencyChecker, StartBlocker

STARTUP_KEY = "begin"
_FINISHED_UPDATE_STATES = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


@define
class _DependencySubscriptions:
    """A many-to-many index between services and the lowercase names of the services that they depend on."""

    names: dict[ServiceId, frozenset[str]] = field(factory=dict)
    _subscribers: dict[str, set[ServiceId]] = field(factory=dict)

    def replace(self, id: ServiceId, dependencies: Iterable[Dependency]) -> None:
        """Make the service watch exactly these dependencies."""
        for name in self.names.pop(id, ()):
            self._subscribers[name].remove(id)
            if not self._subscribers[name]:
                del self._subscribers[name]
        if names := frozenset(needed.service.casefold() for needed in dependencies):
            self.names[id] = names
            for name in names:
                self._subscribers.setdefault(name, set()).add(id)

    def find(self, names: Iterable[str]) -> set[ServiceId]:
        """Return the services that watch any of these names."""
        return {id for name in names for id in self._subscribers.get(name, ())}


@define
class StartOrderMemory:
    """The start order planner's memory, which tracks the services to replan after an event. It is modified in place."""

    declared: _DependencySubscriptions = field(factory=_DependencySubscriptions)
    """The direct dependencies of each service's current spec."""
    waiting: _DependencySubscriptions = field(factory=_DependencySubscriptions)
    """The direct dependencies of each service's waiting tasks, which may belong to earlier revisions."""
    jobs: CompletedJobs = field(factory=CompletedJobs)
    """The cache of completed jobs, used to find the services that depend on a service indirectly, through a completed
    job. Empty while no task is waiting.
    """
    aside: frozenset[str] = frozenset()
    """The IDs of the services that are quarantined because they caused the planner to crash."""
    led_since: Instant | None = None
    """The time at which `plan` was first called under the current leader."""


class StartOrderPlanner:
    """The `order` planner, which enforces start order. Its keys are the IDs of services that have dependencies."""

    name = "order"
    slice_keys = 20
    """The maximum number of services processed per `plan` call. With 100 tasks per service, this takes about 5 ms."""

    def __init__(self, *, is_new_leader: bool = True) -> None:
        """Create the planner.

        A new leader waits for nodes to report their tasks. A dry run that keeps the current leader passes
        `is_new_leader=False` to skip that wait.
        """
        self._is_new_leader = is_new_leader

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[StartOrderMemory, Iterable[str]]:
        """Return the initial memory and the IDs of all services that have dependencies.

        A dummy key is added so that `plan` runs and records when leadership began.
        """

        def may_wait(service: Service) -> bool:
            # A waiting task keeps the dependencies of its own revision, which the service may have dropped since.
            return bool(service.spec.after) or any(revision.spec.after for revision in view.revisions_of(service.id))

        return StartOrderMemory(aside=frozenset(quarantined_ids)), [
            STARTUP_KEY,
            *(service.id for service in view.services() if may_wait(service)),
        ]

    def dirty(self, event: Event, memory: StartOrderMemory) -> Iterable[str]:
        """Return the IDs of the services to replan after this event: services with a task that became ready to start,
        and services that are waiting for the changed object.
        """
        after = event.after
        match event.object:
            case Task() as task:
                name = memory.jobs.names.get(task.service_id)
                keys = set() if name is None else memory.waiting.find(memory.jobs.invalidate(name))
                if isinstance(after, Task) and after.waits_for and event.alters(Task, _get_task_states):
                    keys.add(after.service_id)
                return sorted(keys)
            case Service() as service:
                name = service.spec.name.casefold()
                keys = memory.declared.find([name]) | memory.waiting.find(memory.jobs.invalidate(name))
                if service.spec.after or service.id in memory.declared.names or service.id in memory.waiting.names:
                    keys.add(service.id)
                if after is None:
                    memory.jobs.names.pop(service.id, None)
                return sorted(keys)
            case Node() if memory.waiting.names and event.alters(Node, _get_node_presence):
                memory.jobs = CompletedJobs()
                return tuple(memory.waiting.names)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: StartOrderMemory, now: Instant, ids: IdGenerator
    ) -> Plan[StartOrderMemory]:
        """Release the waiting tasks of these services, or record what they are still waiting for."""
        groups: list[tuple[Change, ...]] = []
        wake: dict[str, Instant] = {}
        memory.led_since = min(memory.led_since or now, now)
        for key in map(ServiceId, keys):
            memory.declared.replace(key, ())
            memory.waiting.replace(key, ())
            service = view.service(key)
            if service is None or key in memory.aside:
                continue
            with working_on(key):
                memory.declared.replace(key, service.spec.after)
                if group := _propagate_dependency_update(view, service, now):
                    groups.append(group)
                conditions = DependencyChecker(
                    view, now, memory.led_since if self._is_new_leader else NEVER, jobs=memory.jobs
                )
                groups += [(change,) for change in _update_waiting_tasks(service, memory, conditions)]
                if conditions.again_at is not None:
                    wake[key] = conditions.again_at
        if not memory.waiting.names:
            memory.jobs = CompletedJobs()
        return Plan(memory, tuple(groups), wake)


def _get_task_states(task: Task) -> object:
    return task.status.state, task.desired


def _get_node_presence(node: Node) -> object:
    return node.status.state, node.description.silent, node.spec.availability


def _update_waiting_tasks(service: Service, memory: StartOrderMemory, checker: DependencyChecker) -> Iterable[Change]:
    """Yield the changes for the service's waiting tasks and update, and subscribe the service to their dependencies."""
    view = checker.view
    blockers: dict[tuple[RevisionNumber, TaskOrigin], StartBlocker] = {}
    recovered_at: dict[RevisionNumber, Instant] = {}
    dependencies: list[Dependency] = []
    for task in view.tasks_of_service(service.id):
        if not task.waits_for or not task.is_live or task.status.state.is_terminal:
            continue
        key = task.revision, task.origin
        # Changing a job's dependencies starts no new run, so the change must apply to the tasks that are waiting.
        spec = service.spec if is_job(service.spec) else view.spec_of(task) or service.spec
        if key not in blockers:
            blocker = checker.find_service_blocker(service, spec, task.origin)
            blockers[key] = blocker if _fails_with_dependency(spec) else evolve(blocker, failure="")
            dependencies += spec.after
        if change := _advance_waiting_task(task, blockers[key], checker.now):
            yield change
        elif not blockers[key].waits_for and _is_backing_off(task, spec, checker.now):
            if task.revision not in recovered_at:
                recovered_at[task.revision] = checker.find_recovery_time(spec)
            if recovered_at[task.revision] > _get_last_attempt_time(view, task):
                yield Advance(task.id, waits_for="")
    status = service.update_status
    is_active = status is not None and status.state in ACTIVE_UPDATE_STATES
    if status is not None and (status.waits_for or (is_active and service.spec.after)):
        dependencies += service.spec.after
        blocker = checker.find_service_blocker(service, service.spec)
        checked = evolve(
            status, waits_for=blocker.waits_for, dependency_failure=blocker.failure, checked_revision=service.revision
        )
        if status.state in PAUSED_UPDATE_STATES and status.dependency_failure and not blocker.failure:
            checked = make_resumed_status(checked)
        if checked != status:
            yield Update(evolve(service, update_status=checked))
    memory.waiting.replace(service.id, dependencies)


def _is_backing_off(task: Task, spec: ServiceSpec, now: Instant) -> bool:
    """Return True if the task is prepared, and is waiting for a restart delay that the user has not configured."""
    return task.status.state is TaskState.READY and task.start_after > now and spec.task.restart.has_backoff


def _get_last_attempt_time(view: StoreView, task: Task) -> Instant:
    """Return when the task's predecessor began to run, or the task's own creation time if that is unknown.

    The predecessor's exit time would be too late: a program that waits for a timeout may fail after its dependency is
    back.
    """
    previous = None if task.reason is None else view.task(TaskId(task.reason.previous_task))
    return (NEVER if previous is None else previous.status.running_at) or task.created_at


def _fails_with_dependency(spec: ServiceSpec) -> bool:
    """Return True if a task fails when a job that it waits for has failed.

    Only the tasks of a job whose run is meant to end do so. Any other task would just be restarted, with a growing
    delay, so it keeps waiting and starts as soon as the job has been repaired.
    """
    restart = spec.task.restart
    return is_job(spec) and (
        spec.schedule is not None or restart.condition is RestartCondition.NONE or restart.max_attempts > 0
    )


def _advance_waiting_task(task: Task, blocker: StartBlocker, now: Instant) -> Advance | None:
    """Return the change for a task that is waiting for dependencies, or None if nothing changes.

    The change lets the task start, fails it because a dependency has failed, or updates the reason why it is waiting.
    """
    if blocker.waits_for and blocker.waits_for != task.waits_for and not blocker.failure:
        return Advance(task.id, waits_for=blocker.waits_for)
    # Release or fail a task only when it is about to start, so that the dependencies are checked at that time.
    if task.status.state is not TaskState.READY or task.desired is TaskState.READY:
        return None
    if blocker.failure:
        text = DEPENDENCY_FAILURE_PREFIX + blocker.failure
        status = TaskStatus(TaskState.FAILED, at=now, message="failed", error=text, applied_at=now)
        return Advance(task.id, status=status)
    return None if blocker.waits_for else Advance(task.id, waits_for="")


def _is_same_release(first: Revision, second: Revision) -> bool:
    return (first.release, first.spec.labels.get(STACK_LABEL)) == (second.release, second.spec.labels.get(STACK_LABEL))


def _propagate_dependency_update(view: StoreView, service: Service, now: Instant) -> tuple[Change, ...]:
    """Return the changes that force an update of a service because one of its dependencies was updated.

    This applies only to dependencies with `is_followed` set, and only if the dependency's update finished after the
    service last changed.
    """
    spec, revision = service.spec, view.revision(service.id, service.revision)
    if revision is None or (service.update_status is not None and service.update_status.state in PAUSED_UPDATE_STATES):
        return ()
    if spec.schedule is not None or service.is_dormant:
        return ()  # the job's next run gets new tasks anyway
    if any(needed.is_followed for needed in spec.after) and view.stacks.has_pending_step(service):
        return ()  # a restart now would run the old version once more, just before the release replaces it
    for needed in spec.after:
        other = view.get_service_by_name(needed.service) if needed.is_followed else None
        status = None if other is None else other.update_status
        if (
            other is None
            or status is None
            or status.state not in _FINISHED_UPDATE_STATES
            or status.completed_at < revision.created_at
        ):
            continue
        # A release updates a service only after its dependencies, whatever the clocks of successive leaders say.
        if (
            revision.release
            and (latest := view.revision(other.id, other.revision))
            and _is_same_release(latest, revision)
        ):
            continue
        # Date the revision after the dependency's update regardless of this leader's clock, so that each update is
        # followed only once.
        revised_at = Instant(max(now, status.completed_at + 1e-3))
        task = evolve(spec.task, force_update=spec.task.force_update + 1)
        note = f"{other.spec.name} was updated"
        return revise_service(
            view, service, evolve(spec, task=task), revised_at, author=StartOrderPlanner.name, note=note
        )
    return ()
