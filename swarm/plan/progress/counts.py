"""Counts a service's tasks for service listings. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.one_shot import count_completed_slots
from swarm.model.specs import Global, Replicated, ReplicatedJob
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.cron.run_status import evaluate_run

REPEATED_FAILURE_WINDOW_S = 60.0
"""Seconds within which a second failure in the same slot marks a service as failing repeatedly."""


@frozen
class ServiceCounts:
    """The running, desired and completed task counts of a service."""

    running: int
    desired: int
    completed: int = 0
    """The number of completed tasks in a job's current run. For a service that is not a job, the number of slots whose
    task completed and will not be restarted.
    """


def count_service_tasks(view: StoreView, service: Service) -> ServiceCounts:
    """Return a service's task counts. This makes one pass over its tasks."""
    tasks = view.tasks_of_service(service.id)
    mode = service.spec.mode
    if isinstance(mode, Replicated):
        running = _count_running_tasks(view, tasks)
        # The second pass is needed only if the service has fewer running tasks than desired.
        return ServiceCounts(running, mode.replicas, count_completed_slots(tasks) if running < mode.replicas else 0)
    if isinstance(mode, Global):
        desired = sum(1 for task in tasks if task.desired <= TaskState.RUNNING)
        return ServiceCounts(_count_running_tasks(view, tasks), desired, count_completed_slots(tasks))
    run_tasks = [task for task in tasks if task.job_iteration == service.job_iteration]
    completed = sum(1 for task in run_tasks if task.status.state is TaskState.COMPLETE)
    if service.job_iteration not in service.active_iterations:
        desired = 0
    elif isinstance(mode, ReplicatedJob):
        desired = min(mode.max_concurrent, max(0, mode.total_completions - completed))
    else:
        unfinished = [task for task in run_tasks if task.is_live and task.status.state < TaskState.COMPLETE]
        left_out = set(evaluate_run(view, service).left_out) if unfinished else ()
        desired = sum(task.node_id not in left_out for task in unfinished)
    return ServiceCounts(_count_running_tasks(view, run_tasks), desired, completed)


def is_failing_repeatedly(view: StoreView, service: Service, now: Instant) -> bool:
    """Return True if the tasks of some slot have failed repeatedly, even if one is briefly running or starting right now."""
    if not isinstance(service.spec.mode, Replicated | Global):
        return False
    failed = Counter(
        task.slot or task.node_id
        for task in view.tasks_of_service(service.id)
        if task.status.state in (TaskState.FAILED, TaskState.REJECTED)
        and task.revision == service.revision
        and now - task.status.applied_at < REPEATED_FAILURE_WINDOW_S
    )
    return any(times > 1 for times in failed.values())


def _count_running_tasks(view: StoreView, tasks: Iterable[Task]) -> int:
    """Count the running tasks, excluding unhealthy ones, unready members, and those on DOWN nodes, whose reported state
    may be stale.
    """
    return sum(
        1
        for task in tasks
        if task.is_healthy
        and (task.status.member is None or task.status.member.is_ready)
        and ((node := view.node(task.node_id)) is None or node.status.state is not NodeState.DOWN)
    )
