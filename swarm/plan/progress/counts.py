"""Counts a service's tasks as lists of services show them. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from attrs import frozen

from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Global, Replicated, ReplicatedJob
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.cron.run_status import verdict_of

FAILING_S = 60.0
"""Seconds within which a second failure in one slot means that a service keeps failing."""


@frozen
class ServiceCounts:
    """The numbers of a service's tasks."""

    running: int
    desired: int
    completed: int = 0
    """For a job, in the present iteration. For others, the slots whose task completed and is not restarted."""


def service_counts(view: StoreView, service: Service) -> ServiceCounts:
    """The counts of a service. Costs a pass over its tasks."""
    tasks = view.tasks_of_service(service.id)
    mode = service.spec.mode
    if isinstance(mode, Replicated):
        running = _running(view, tasks)
        # The second pass is only for services that lack tasks.
        return ServiceCounts(running, mode.replicas, _finished(tasks) if running < mode.replicas else 0)
    if isinstance(mode, Global):
        wanted = sum(1 for task in tasks if task.desired <= TaskState.RUNNING)
        return ServiceCounts(_running(view, tasks), wanted, _finished(tasks))
    present = [task for task in tasks if task.job_iteration == service.job_iteration]
    completed = sum(1 for task in present if task.status.state is TaskState.COMPLETE)
    if service.job_iteration not in service.open_iterations:
        wanted = 0
    elif isinstance(mode, ReplicatedJob):
        wanted = min(mode.max_concurrent, max(0, mode.total_completions - completed))
    else:
        unfinished = [task for task in present if task.is_live and task.status.state < TaskState.COMPLETE]
        left_out = set(verdict_of(view, service).left_out) if unfinished else ()
        wanted = sum(task.node_id not in left_out for task in unfinished)
    return ServiceCounts(_running(view, present), wanted, completed)


def keeps_failing(view: StoreView, service: Service, now: Instant) -> bool:
    """Whether tasks of one slot have failed again and again. In between they run for a moment, or are about to."""
    if not isinstance(service.spec.mode, Replicated | Global):
        return False
    failed = Counter(
        task.slot or task.node_id
        for task in view.tasks_of_service(service.id)
        if task.status.state in (TaskState.FAILED, TaskState.REJECTED)
        and task.revision == service.revision
        and now - task.status.applied_at < FAILING_S
    )
    return any(times > 1 for times in failed.values())


def _finished(tasks: Iterable[Task]) -> int:
    """Number of slots, or nodes of a global service, whose newest task completed and is not restarted.

    `tasks` must be in order of creation within each slot.
    """
    newest = {task.slot or task.node_id: task for task in tasks if task.desired is not TaskState.REMOVE}
    return sum(
        1
        for task in newest.values()
        if task.status.state is TaskState.COMPLETE and task.has_reason(ReasonCode.NOT_RESTARTED)
    )


def _running(view: StoreView, tasks: Iterable[Task]) -> int:
    """Number of running tasks, without those on machines that are down: their state is only the last one reported."""
    return sum(
        1
        for task in tasks
        if task.is_up and ((node := view.node(task.node_id)) is None or node.status.state is not NodeState.DOWN)
    )
