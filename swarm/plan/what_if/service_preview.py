"""Previews a change to a service by running the real planners on a copy of the real state.

The copy is a separate store, so the real one is not touched. The service's tasks reach their desired state instantly,
and simulated time jumps from one wakeup to the next. Job tasks start but never finish, so the preview shows only a
job's first batch. Failures are not predicted, because they come from the workloads and not from the plan.

The work is split into slices of a few milliseconds. A preview of 200,000 tasks takes many seconds, and a leader that
computed it without yielding would lose its followers.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from math import ceil

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Create, Update
from swarm.model.ids import IdGenerator, Instant, NodeId, RevisionNumber, ServiceId, Version
from swarm.model.objects import Revision, Service, StoreObject, Task
from swarm.model.specs import ServiceSpec, UpdateConfig
from swarm.model.states import TaskState, UpdateState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.store import Store
from swarm.plan.ingress.hidden_ports import assign_hidden_ports
from swarm.plan.nodes.fencing import describe_fence_wait
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.context import shorten_id
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.jobs import JobsPlanner
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.services.revise import revise_service
from swarm.plan.slices import ITEMS_PER_SLICE, Slices
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.plan.store_copy import build_store_copy
from swarm.plan.what_if.dry_run import DryRun
from swarm.plan.what_if.simulated_agents import SimulatedAgents

PREVIEW_UPDATE_STEPS_MAX = 100
"""The maximum number of steps in a previewed rolling update. If there are more slots, the preview raises the parallelism."""
SIMULATION_ROUNDS_MAX = 2_000
"""The maximum number of simulation rounds. Each round places tasks, updates their states and advances time. One step of
a rolling update takes about ten rounds.
"""

KEEP_VERB = "keep"
"""The action that a preview shows for a task that does not change."""


@frozen
class PlannedStep:
    """One predicted effect of a service change on a task: `start`, `stop`, `move` or `keep`."""

    verb: str
    slot: int
    node_id: NodeId
    """The task's node after the change. Empty if no node can run the task."""
    node_name: str
    text: str


def preview_service_change(
    objects: Iterable[StoreObject], version: Version, new_spec: ServiceSpec, now: Instant, ids: IdGenerator
) -> Slices[list[PlannedStep]]:
    """Return the effects of applying `new_spec` to a dump of the store, ordered by slot.

    This takes as long as planning the real change, and runs on its own copy of the state.
    """
    store = yield from build_store_copy(objects, version)
    existing = store.get_service_by_name(new_spec.name)
    before = [task for task in store.tasks_of_service(existing.id) if task.is_live] if existing else []
    rehearsal = DryRun(store, [planner() for planner in PREVIEW_PLANNERS], now, ids)
    service_id = _apply_spec(rehearsal, existing, new_spec, ids)
    _limit_update_steps(rehearsal, service_id, len(before))
    yield from simulate_until_converged(rehearsal, [service_id], store.tasks_of_service(service_id))
    after = [task for task in store.tasks_of_service(service_id) if task.is_live]
    return (yield from _diff_tasks(store, before, after))


# --- the simulation ------------------------------------------------------------------------------------------------
PREVIEW_PLANNERS = (ReplicatedPlanner, GlobalPlanner, JobsPlanner, Scheduler, StartOrderPlanner)
"""The planners that decide which tasks run and where."""


def _apply_spec(dry_run: DryRun, existing_service: Service | None, spec: ServiceSpec, ids: IdGenerator) -> ServiceId:
    """Create or update the service the same way the control API does, and return its ID."""
    if existing_service is None:
        service_id, number = ServiceId(ids.new()), RevisionNumber(1)
        spec = assign_hidden_ports(dry_run.store, service_id, spec)
        revision = Revision(service_id, number, spec, created_at=dry_run.now)
        dry_run.commit([(Create(Service(service_id, spec)), Create(revision))])
        return service_id
    # An update replaces nothing while a dependency is unmet. The preview shows what it does once they are all met.
    dry_run.commit([revise_service(dry_run.store, existing_service, evolve(spec, after=()), dry_run.now)])
    return existing_service.id


def _limit_update_steps(dry_run: DryRun, service_id: ServiceId, slot_count: int) -> None:
    """Raise the update's parallelism so that it takes at most `PREVIEW_UPDATE_STEPS_MAX` steps.

    This is done after the spec is applied, so that it does not affect which slots change.
    """
    service = dry_run.store.service(service_id)
    assert service is not None, "the service must exist after it was created or updated"
    update = service.spec.update or UpdateConfig()
    if update.parallelism == 0 or slot_count <= PREVIEW_UPDATE_STEPS_MAX:
        return
    faster = evolve(update, parallelism=max(update.parallelism, ceil(slot_count / PREVIEW_UPDATE_STEPS_MAX)))
    dry_run.commit([(Update(evolve(service, spec=evolve(service.spec, update=faster))),)])


def simulate_until_converged(
    dry_run: DryRun, service_ids: Sequence[ServiceId], tasks: Iterable[Task]
) -> Iterator[None]:
    """Simulate until the services have converged: no task is changing state, no update is in progress and no delay is
    pending. `tasks` are the existing tasks that the simulated agents advance.
    """
    agents = SimulatedAgents(dry_run, tasks)
    for _ in range(SIMULATION_ROUNDS_MAX):
        yield from dry_run.settle_in_slices()
        if (yield from agents.advance_tasks()):
            continue
        wake = dry_run.get_next_wakeup()
        if wake is None or all(_has_converged(dry_run.store, id) for id in service_ids):
            return
        dry_run.now = max(dry_run.now, wake)


def _has_converged(store: Store, service_id: ServiceId) -> bool:
    service = store.service(service_id)
    status = service.update_status if service else None
    if status is not None and status.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED):
        return False
    return not any(task.desired is TaskState.READY for task in store.tasks_of_service(service_id) if task.is_live)


# --- the results ---------------------------------------------------------------------------------------------------
def _diff_tasks(store: Store, old_tasks: Sequence[Task], new_tasks: Sequence[Task]) -> Slices[list[PlannedStep]]:
    old, new = _group_by_slot(old_tasks), _group_by_slot(new_tasks)
    steps: list[PlannedStep] = []
    for number, key in enumerate(sorted(old.keys() | new.keys())):
        steps += _diff_slot(store, old.get(key, []), new.get(key, []))
        if number % ITEMS_PER_SLICE == ITEMS_PER_SLICE - 1:
            yield
    return steps


def _group_by_slot(tasks: Sequence[Task]) -> dict[tuple[int, NodeId], list[Task]]:
    """Group tasks by slot, or by node for global services and global jobs."""
    slots: dict[tuple[int, NodeId], list[Task]] = {}
    for task in tasks:
        slots.setdefault((task.slot, NodeId("") if task.slot else task.node_id), []).append(task)
    return slots


def _diff_slot(store: Store, old_tasks: list[Task], new_tasks: list[Task]) -> list[PlannedStep]:
    kept_ids = {task.id for task in old_tasks} & {task.id for task in new_tasks}
    steps = [_make_planned_step(store, KEEP_VERB, task, "unchanged") for task in new_tasks if task.id in kept_ids]
    removed = [task for task in old_tasks if task.id not in kept_ids]
    added = [task for task in new_tasks if task.id not in kept_ids]
    if len(removed) == len(added) == 1 and added[0].node_id and removed[0].node_id not in ("", added[0].node_id):
        text = f"from node {_get_node_name(store, removed[0].node_id)}: {_describe_task_reason(store, added[0])}"
        return [*steps, _make_planned_step(store, "move", added[0], text)]
    steps += [_make_planned_step(store, "stop", task, _describe_stop(store, task, added)) for task in removed]
    return steps + [_make_planned_step(store, "start", task, _describe_task_reason(store, task)) for task in added]


def _describe_stop(store: Store, task: Task, new_tasks: list[Task]) -> str:
    if not new_tasks:
        return _describe_task_reason(store, task)
    return f"task {shorten_id(task.id)} of revision {task.revision} is replaced by a task of revision {new_tasks[0].revision}"


def _make_planned_step(store: Store, verb: str, task: Task, text: str) -> PlannedStep:
    return PlannedStep(verb, task.slot, task.node_id, _get_node_name(store, task.node_id), text)


def _get_node_name(store: Store, node_id: NodeId) -> str:
    name = format_node_name(store, node_id)
    return shorten_id(name) if name == node_id else name


def _describe_task_reason(store: Store, task: Task) -> str:
    now = store.task(task.id) or task
    if now.status.state < TaskState.ASSIGNED and now.is_live:
        return f"would wait: {now.status.error or 'no suitable node has been found yet'}"
    if fence := describe_fence_wait(store, now):
        return f"would wait: {fence}"
    return now.reason.text if now.reason is not None else ""
