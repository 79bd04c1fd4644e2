"""Lets tasks start once the services that they come after are there, and has services follow the updates of others.

Every task of a service with `after` is created with `waits_for`, which keeps it READY on its node. This planner looks at the
condition when the task is READY, so that it counts at the moment of each start, and clears the field, which never comes back.
So tasks that run are not touched by anything here, and a new leader finds all that it needs in the store.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from swarm.model.changes import Advance, Change
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, RevisionNumber, ServiceId
from swarm.model.objects import NEVER, Node, Service, Task, TaskStatus
from swarm.model.specs import Dependency
from swarm.model.states import HALTED, TaskState, UpdateState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.services.revise import revise
from swarm.plan.start_order.completed_jobs import CompletedJobs
from swarm.plan.start_order.waits import Conditions, Hindrance

BEGIN = "begin"
_FOLLOWED = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


@define
class _Subscriptions:
    """A many-to-many index between services and the lowercase names that they watch."""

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
class Watched:
    """The planner's memory: which services to plan again after an event. It is changed in place."""

    declared: _Subscriptions = field(factory=_Subscriptions)
    """The direct dependencies of each service's current spec."""
    waiting: _Subscriptions = field(factory=_Subscriptions)
    """The direct dependencies of each service's waiting tasks, which may belong to earlier revisions."""
    jobs: CompletedJobs = field(factory=CompletedJobs)
    """Leads from a service to those that wait for it through completed jobs. Empty while no task waits."""
    aside: frozenset[str] = frozenset()
    led_since: Instant | None = None
    """When this leader planned first."""


class OrderPlanner:
    """The planner `order`. Its keys are ids of services that come after others."""

    name = "order"
    slice_keys = 20
    """Services in one call: with 100 tasks each, about 5 ms."""

    def __init__(self, *, is_new_leader: bool = True) -> None:
        """A rehearsal of a leader that goes on is no new leader: it waits for no reports."""
        self._is_new_leader = is_new_leader

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Watched, Iterable[str]]:
        """Start with all services that come after others, and with a key that only has the time noted."""

        def may_wait(service: Service) -> bool:
            # A waiting task keeps the dependencies of its own revision, which the service may have dropped since.
            return bool(service.spec.after) or any(one.spec.after for one in view.revisions_of(service.id))

        return Watched(aside=frozenset(aside)), [BEGIN, *(one.id for one in view.services() if may_wait(one))]

    def dirty(self, event: Event, memory: Watched) -> Iterable[str]:
        """Services whose tasks got ready to start, and those that wait for what has changed."""
        after = event.after
        match event.object:
            case Task() as task:
                name = memory.jobs.names.get(task.service_id)
                found = set() if name is None else memory.waiting.find(memory.jobs.invalidate(name))
                if isinstance(after, Task) and after.waits_for and event.alters(Task, _states):
                    found.add(after.service_id)
                return sorted(found)
            case Service() as service:
                name = service.spec.name.casefold()
                found = memory.declared.find([name]) | memory.waiting.find(memory.jobs.invalidate(name))
                if service.spec.after or service.id in memory.declared.names or service.id in memory.waiting.names:
                    found.add(service.id)
                if after is None:
                    memory.jobs.names.pop(service.id, None)
                return sorted(found)
            case Node() if memory.waiting.names and event.alters(Node, _presence):
                memory.jobs = CompletedJobs()
                return tuple(memory.waiting.names)
        return ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Watched, now: Instant, ids: Ids) -> Plan[Watched]:
        """Let the tasks of these services start, or say what they wait for."""
        groups: list[tuple[Change, ...]] = []
        wake: dict[str, Instant] = {}
        memory.led_since = min(memory.led_since or now, now)
        for key in map(ServiceId, keys):
            memory.declared.replace(key, ())
            memory.waiting.replace(key, ())
            service = view.service(key)
            if service is None or key in memory.aside:
                continue
            with about(key):
                memory.declared.replace(key, service.spec.after)
                if group := _follow(view, service, now):
                    groups.append(group)
                conditions = Conditions(view, now, memory.led_since if self._is_new_leader else NEVER, jobs=memory.jobs)
                groups += [(change,) for change in _release(service, memory, conditions)]
                if conditions.again_at is not None:
                    wake[key] = conditions.again_at
        if not memory.waiting.names:
            memory.jobs = CompletedJobs()
        return Plan(memory, tuple(groups), wake)


def _states(task: Task) -> object:
    return task.status.state, task.desired


def _presence(node: Node) -> object:
    return node.status.state, node.description.silent, node.spec.availability


def _release(service: Service, memory: Watched, conditions: Conditions) -> Iterable[Advance]:
    """What changes for the service's tasks that wait."""
    view = conditions.view
    known: dict[RevisionNumber, Hindrance] = {}
    dependencies: list[Dependency] = []
    for task in view.tasks_of_service(service.id):
        if not task.waits_for or not task.is_live or task.status.state.is_terminal:
            continue
        if task.revision not in known:
            spec = view.spec_of(task) or service.spec
            known[task.revision] = conditions.hindrance_of(spec)
            dependencies += spec.after
        if change := _next_of(task, known[task.revision], conditions.now):
            yield change
    memory.waiting.replace(service.id, dependencies)


def _next_of(task: Task, found: Hindrance, now: Instant) -> Advance | None:
    """What becomes of a task that waits: it may start, fails with what it waits for, or has another text."""
    if found.waits_for and found.waits_for != task.waits_for and not found.failure:
        return Advance(task.id, waits_for=found.waits_for)
    if task.status.state is not TaskState.READY or task.desired is TaskState.READY:
        return None
    if found.failure:
        text = f"what it waits for will not come: {found.failure}"
        status = TaskStatus(TaskState.FAILED, at=now, message="failed", error=text, applied_at=now)
        return Advance(task.id, status=status)
    return None if found.waits_for else Advance(task.id, waits_for="")


def _follow(view: StoreView, service: Service, now: Instant) -> tuple[Change, ...]:
    """Replace the tasks of a service that follows another one, if that was updated after this one's last change."""
    spec, own = service.spec, view.revision(service.id, service.revision)
    if own is None or (service.update_status is not None and service.update_status.state in HALTED):
        return ()
    if spec.schedule is not None:
        return ()  # its next run comes in time, with new tasks anyway
    for needed in spec.after:
        other = view.service_named(needed.service) if needed.is_followed else None
        status = None if other is None else other.update_status
        if other is None or status is None or status.state not in _FOLLOWED or status.completed_at < own.created_at:
            continue
        # Dated after the update, whatever this leader's clock says, so that it is followed once.
        at = Instant(max(now, status.completed_at + 1e-3))
        task = evolve(spec.task, force_update=spec.task.force_update + 1)
        note = f"{other.spec.name} was updated"
        return revise(view, service, evolve(spec, task=task), at, author=OrderPlanner.name, note=note)
    return ()
