"""Decides how long a stack's task may take to become healthy, if its health check has no start period. Pure.

Docker Compose never stops an unhealthy container, so most Compose files have no `start_period`. The invariant: **a slow
start is not cut off forever, and a bad release of a healthy service fails as soon as its check says so.**

1. A service that has never been healthy gets the default period.
2. A service that has been healthy gets only its check's retries. If its last start needed more, it gets twice as long as
   that start took, up to the default period.
3. A task that is stopped before it was healthy may have been migrating or recovering its data. The next attempt with the
   same spec gets the default period, and each further one twice as much.

The node extends the period of a task that may be migrating or recovering (`plan/nodes/health_limits.py`). If that is
not enough, the third rule doubles the period, even for a service that is not part of a stack.

Only the stored tasks count, so a service whose healthy tasks have left the history falls under the first rule again.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.health import DEFAULT_START_PERIOD_S, START_PERIOD_MAX_S, is_from_stack
from swarm.model.ids import RevisionNumber
from swarm.model.objects import Task
from swarm.model.states import TaskState
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.restart import get_end_time
from swarm.plan.services.slots import Slot


def choose_start_period_s(ctx: ServiceContext, slot: Slot, revision: RevisionNumber) -> float:
    """Return `Task.start_period_s` for the slot's next task, which has this revision."""
    default_s = DEFAULT_START_PERIOD_S if is_from_stack(ctx.spec) else 0.0
    last = slot.tasks[-1] if slot.tasks else None
    if last is not None and not _was_healthy(last):
        is_same_spec = last.revision == revision or (revision == ctx.service.revision and ctx.is_clean(last))
        if is_same_spec and last.status.state is TaskState.FAILED and last.status.failed_probe is not None:
            last_period_s = max(last.start_period_s, last.status.failed_probe.default_period_s)
            return min(max(default_s, 2 * last_period_s), START_PERIOD_MAX_S)
        if is_same_spec and last.start_period_s:
            return last.start_period_s
    if not default_s:
        return 0.0
    healthy = None if ctx.is_job else _find_newest_healthy(slot.tasks) or ctx.scan_once(_find_healthy_in_service)
    if healthy is None:
        return DEFAULT_START_PERIOD_S
    if not healthy.status.is_slow_start:
        return 0.0
    # A task with dependencies may have started before `start_after`, because a dependency's recovery ends the delay.
    began_at = healthy.created_at if ctx.spec_of(healthy).after else max(healthy.created_at, healthy.start_after)
    took_s = (healthy.status.running_at or get_end_time(healthy)) - began_at
    return float(min(max(0, round(2 * took_s)), DEFAULT_START_PERIOD_S))


def _was_healthy(task: Task) -> bool:
    # A program that exits with code 0 before it is healthy is reported as running for a moment.
    has_run = task.status.state is TaskState.RUNNING or bool(task.status.running_at)
    return has_run and not task.has_completed and task.one_off is None


def _find_newest_healthy(tasks: Iterable[Task]) -> Task | None:
    return max(filter(_was_healthy, tasks), key=lambda task: task.created_at, default=None)


def _find_healthy_in_service(ctx: ServiceContext) -> Task | None:
    return _find_newest_healthy(ctx.view.tasks_of_service(ctx.service.id))
