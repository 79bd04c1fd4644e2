"""Fails the steps of a rolling update that wait only for a missing path. Pure.

An update waits for a task that cannot be placed, and by then it may have stopped the slot's old task. A node would have
rejected the task for its missing source, so the leader does that instead, and the update's `failure_action` applies.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from attrs import evolve

from swarm.model.changes import Advance, Transaction
from swarm.model.host_paths import list_required_paths
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Task
from swarm.model.reports.host_checks import PathFacts
from swarm.model.states import TaskOrigin, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.enforce import REJECTION_MESSAGE
from swarm.plan.scheduler.explain import explain_pending_task
from swarm.plan.scheduler.filters import Filter

EXAMINED_STEPS_MAX = 20
"""The number of a service's steps that are examined at a time. Each costs a pass over all nodes."""


def list_waiting_steps(view: StoreView, service_ids: Iterable[ServiceId]) -> Iterator[TaskId]:
    """Yield the tasks that an update of these services has created, and for which the scheduler has found no node."""
    for id in service_ids:
        yield from [task.id for task in view.tasks_of_service(id) if _is_waiting_step(task)][:EXAMINED_STEPS_MAX]


def _is_waiting_step(task: Task) -> bool:
    is_refused = task.status.state <= TaskState.PENDING and bool(task.status.error)
    return task.origin is TaskOrigin.UPDATE and task.is_live and is_refused


def reject_steps_without_paths(
    view: StoreView, steps: Iterable[TaskId], facts: Mapping[NodeId, PathFacts], now: Instant
) -> list[Transaction]:
    """Return the changes that reject each of the steps that fits nowhere, but would fit on a node if it had a path.

    `facts` must be newer than the steps, because an earlier job of the same release may have created the path.
    """
    rejections: list[Transaction] = []
    for task in filter(_is_waiting_step, filter(None, map(view.task, steps))):
        spec, explanation = view.spec_of(task), explain_pending_task(view, task)
        if spec is None or explanation is None:
            continue
        failed = {node.node_id: {obstacle.filter for obstacle in node.obstacles} for node in explanation.nodes}
        if not all(failed.values()):
            continue
        lacking = (facts.get(id, PathFacts()) for id, filters in failed.items() if filters == {Filter.PATHS.label})
        if paths := sorted({path for reply in lacking for path in reply.missing} & {*list_required_paths(spec)}):
            error = f"bind source path or device does not exist: {', '.join(paths)}"
            status = evolve(
                task.status, state=TaskState.REJECTED, at=now, applied_at=now, message=REJECTION_MESSAGE, error=error
            )
            rejections.append((Advance(task.id, status=status),))
    return rejections
