"""Places an update's new task on the node that pulled its image in advance (see `plan/services/readiness.py`).

On any other node, the slot would have no running task for as long as the pull takes. This is only a preference: a task
that the node cannot run is placed like any other.
"""

from __future__ import annotations

from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.prefetch import make_update_prefetch_id
from swarm.model.specs import ServiceSpec
from swarm.model.states import TaskOrigin
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.filters import Filter, find_first_failure
from swarm.plan.scheduler.memory import PendingGroup
from swarm.plan.scheduler.turn import SchedulerRun, is_no_longer_pending

_HAS_IMAGE_REASON = TaskReason(ReasonCode.PLACED, "the node ran the previous task and has pulled the new image")


def place_on_prefetching_nodes(scheduler_run: SchedulerRun, group: PendingGroup, spec: ServiceSpec) -> bool:
    """Assign the group's update steps to the nodes that pulled their image. Return True if any task was assigned.

    The group's other tasks must then wait for the next plan, because its node pool has not counted these assignments.
    """
    view, memory = scheduler_run.view, scheduler_run.memory
    demand, used = memory.get_demand(spec, view), dict[str, int]()
    for id in group.list_next_tasks(scheduler_run.changes_left):
        task = view.task(id)
        old = None if task is None or is_no_longer_pending(task) else _find_prefetching_task(view, task, spec)
        capacity = None if old is None else memory.fleet.get(old.node_id)
        if task is None or old is None or capacity is None:
            continue
        replicas = view.get_node_usage(old.node_id).active_by_service.get(task.service_id, 0) + used.get(old.node_id, 0)
        failed = find_first_failure(demand, capacity, replicas)
        if failed is None:
            claimed = capacity.claim(demand.need, demand.ports)
            scheduler_run.assign(task, old.node_id, scheduler_run.assigned, claimed, _HAS_IMAGE_REASON)
            used[old.node_id] = used.get(old.node_id, 0) + 1
            memory.fleet.mark_stale(old.node_id)
            group.drop(id)
        elif failed in (Filter.RESOURCES, Filter.HOST_PORTS) and old.is_on_node:
            # The predecessor still holds its reservations and ports. The task cannot start before it has stopped anyway.
            memory.waiting.setdefault(old.node_id, {})[id] = None
            group.drop(id)
    return bool(used)


def _find_prefetching_task(view: StoreView, task: Task, spec: ServiceSpec) -> Task | None:
    """Return the predecessor of an update step if its node was asked to pull the step's image, otherwise None."""
    revision = view.revision(task.service_id, task.revision) if task.origin is TaskOrigin.UPDATE else None
    if revision is None:
        return None
    request_id = make_update_prefetch_id(revision.number, revision.created_at)
    for old in view.slots_of_service(task.service_id).get(task.slot, ()):
        if old.prefetch is not None and old.prefetch.id == request_id and (old_spec := view.spec_of(old)) is not None:
            # New placement preferences are a request to spread the tasks differently.
            return old if old_spec.task.placement.preferences == spec.task.placement.preferences else None
    return None
