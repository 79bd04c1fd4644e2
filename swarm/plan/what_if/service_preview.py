"""Previews a change of a service by running the real planners on a copy of the real state.

The copy is a separate store, and the real one is not touched. Tasks of the service obey at once, and time jumps from
wake to wake. Tasks of a job start and do not end, so the preview shows its first batch. Failures are not predicted:
they come from the programs, not from the plan.

The work is cut into slices of a few milliseconds. A preview of 200,000 tasks takes many seconds, and a leader that
computed it in one go would lose its followers.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from math import ceil

from attrs import evolve, frozen

from swarm.model.changes import Create, Update
from swarm.model.ids import Ids, Instant, NodeId, RevisionNumber, ServiceId, Version
from swarm.model.objects import Revision, Service, StoreObject, Task
from swarm.model.specs import ServiceSpec, UpdateConfig
from swarm.model.states import TaskState, UpdateState
from swarm.model.store.node_names import node_name
from swarm.model.store.store import Store
from swarm.model.store.tables import Tables
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.context import short
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.jobs import JobsPlanner
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.services.revise import revise
from swarm.plan.slices import Slices
from swarm.plan.start_order.planner import OrderPlanner
from swarm.plan.what_if.dry_run import Rehearsal
from swarm.plan.what_if.simulated_agents import Agents

STEPS_MAX = 100
"""Most steps of a previewed rolling update. If there are more slots, the preview raises the parallelism."""
ROUNDS_MAX = 2_000
"""Most rounds of placing tasks, updating their states and passing time. An update needs some ten for each step."""
SLICE = 500
"""Objects copied or slots compared in one slice: a few milliseconds."""

KEEP = "keep"
"""The verb for a task that does not change."""


@frozen
class PlannedStep:
    """One effect of the change: `start`, `stop`, `move` or `keep`."""

    verb: str
    slot: int
    node_id: NodeId
    """The node after the change; empty when no node takes the task."""
    node_name: str
    text: str


def preview_slices(
    objects: Iterable[StoreObject], version: Version, new_spec: ServiceSpec, now: Instant, ids: Ids
) -> Slices[list[PlannedStep]]:
    """The effects of the change on a dumped state, ordered by slot.

    Takes as long as planning the change; shares no data.
    """
    store = yield from copied(objects, version)
    existing = store.service_named(new_spec.name)
    before = [task for task in store.tasks_of_service(existing.id) if task.is_live] if existing else []
    rehearsal = Rehearsal(store, [planner() for planner in PLANNERS], now, ids)
    service_id = _declare(rehearsal, existing, new_spec, ids)
    _hasten(rehearsal, service_id, len(before))
    yield from _play(rehearsal, service_id)
    after = [task for task in store.tasks_of_service(service_id) if task.is_live]
    return (yield from _compare(store, before, after))


# --- the rehearsal -------------------------------------------------------------------------------------------------
PLANNERS = (ReplicatedPlanner, GlobalPlanner, JobsPlanner, Scheduler, OrderPlanner)
"""Those that decide which tasks run, and where."""


def copied(objects: Iterable[StoreObject], version: Version) -> Slices[Store]:
    """A store of its own with a dumped state."""
    store, tables, left = Store(), Tables(), iter(objects)
    while piece := list(islice(left, SLICE)):
        tables.load(piece)
        yield
    store.replace(tables, version)
    return store


def _declare(rehearsal: Rehearsal, existing: Service | None, spec: ServiceSpec, ids: Ids) -> ServiceId:
    """Write the change as the control API does."""
    if existing is None:
        service_id, number = ServiceId(ids.new()), RevisionNumber(1)
        revision = Revision(service_id, number, spec, created_at=rehearsal.now)
        rehearsal.commit([(Create(Service(service_id, spec)), Create(revision))])
        return service_id
    rehearsal.commit([revise(rehearsal.store, existing, spec, rehearsal.now)])
    return existing.id


def _hasten(rehearsal: Rehearsal, service_id: ServiceId, slots: int) -> None:
    """Limit the update to `STEPS_MAX` steps.

    Done after the change is declared, so that it does not affect which slots change.
    """
    service = rehearsal.store.service(service_id)
    assert service is not None, "it was declared"
    update = service.spec.update or UpdateConfig()
    if update.parallelism == 0 or slots <= STEPS_MAX:
        return
    faster = evolve(update, parallelism=max(update.parallelism, ceil(slots / STEPS_MAX)))
    rehearsal.commit([(Update(evolve(service, spec=evolve(service.spec, update=faster))),)])


def _play(rehearsal: Rehearsal, service_id: ServiceId) -> Iterator[None]:
    """Run until the service is at rest: no task moves, no update is in progress, nothing waits for a point in time."""
    agents = Agents(rehearsal, rehearsal.store.tasks_of_service(service_id))
    for _ in range(ROUNDS_MAX):
        yield from rehearsal.settling()
        if (yield from agents.obey()):
            continue
        wake = rehearsal.next_wake()
        if wake is None or _at_rest(rehearsal.store, service_id):
            return
        rehearsal.now = max(rehearsal.now, wake)


def _at_rest(store: Store, service_id: ServiceId) -> bool:
    service = store.service(service_id)
    status = service.update_status if service else None
    if status is not None and status.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED):
        return False
    return not any(task.desired is TaskState.READY for task in store.tasks_of_service(service_id) if task.is_live)


# --- the answer ----------------------------------------------------------------------------------------------------
def _compare(store: Store, before: Sequence[Task], after: Sequence[Task]) -> Slices[list[PlannedStep]]:
    old, new = _by_place(before), _by_place(after)
    steps: list[PlannedStep] = []
    for number, key in enumerate(sorted(old.keys() | new.keys())):
        steps += _steps_of_slot(store, old.get(key, []), new.get(key, []))
        if number % SLICE == SLICE - 1:
            yield
    return steps


def _by_place(tasks: Sequence[Task]) -> dict[tuple[int, NodeId], list[Task]]:
    """Tasks by slot; for global services and jobs, by node."""
    places: dict[tuple[int, NodeId], list[Task]] = {}
    for task in tasks:
        places.setdefault((task.slot, NodeId("") if task.slot else task.node_id), []).append(task)
    return places


def _steps_of_slot(store: Store, old: list[Task], new: list[Task]) -> list[PlannedStep]:
    kept = {task.id for task in old} & {task.id for task in new}
    steps = [_step(store, KEEP, task, "stays as it is") for task in new if task.id in kept]
    gone = [task for task in old if task.id not in kept]
    come = [task for task in new if task.id not in kept]
    if len(gone) == len(come) == 1 and come[0].node_id and gone[0].node_id not in ("", come[0].node_id):
        text = f"from node {_name(store, gone[0].node_id)}: {_why(store, come[0])}"
        return [*steps, _step(store, "move", come[0], text)]
    steps += [_step(store, "stop", task, _why_gone(store, task, come)) for task in gone]
    return steps + [_step(store, "start", task, _why(store, task)) for task in come]


def _why_gone(store: Store, task: Task, come: list[Task]) -> str:
    if not come:
        return _why(store, task)
    return f"task {short(task.id)} of revision {task.revision} is replaced by one of revision {come[0].revision}"


def _step(store: Store, verb: str, task: Task, text: str) -> PlannedStep:
    return PlannedStep(verb, task.slot, task.node_id, _name(store, task.node_id), text)


def _name(store: Store, node_id: NodeId) -> str:
    name = node_name(store, node_id)
    return short(name) if name == node_id else name


def _why(store: Store, task: Task) -> str:
    now = store.task(task.id) or task
    if now.status.state < TaskState.ASSIGNED and now.is_live:
        return f"would wait: {now.status.error or 'no node was found yet'}"
    return now.reason.text if now.reason is not None else ""
