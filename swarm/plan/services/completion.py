"""Tells a one-shot service from a server, when a task that is not part of a job exits with code 0. Pure.

The invariant: **exit code 0 never ends a server by accident, and never fails a one-shot service.**

- A task that was stopped from outside, as by a reboot, has not completed, whatever its exit code. Its node detects and
  reports such a stop.
- Without a restart policy, a service is a server once one of its tasks has run as one (`restart.has_run_as_server`). Each
  new task records that, so the fact outlives the task history, and a node without a leader knows it.
- Otherwise the task has completed, as with the condition `on-failure` or `none`. A completed task fails an update only
  if it replaces a server. For this purpose, any task that has run for the monitor period counts as a server.

Docker Compose treats every exit code 0 as completion. With that rule, a worker that exits every hour to free its memory
would stay down, and so would a server that got a stop signal which its engine did not see.
"""

from __future__ import annotations

from swarm.model.ids import RevisionNumber
from swarm.model.objects import Task
from swarm.model.one_shot import looks_like_server
from swarm.model.readiness import list_routed_ports
from swarm.model.states import RestartCondition, TaskState
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.keys import get_slot_id, list_slot_tasks
from swarm.plan.services.restart import has_run_as_server, resolve_restart_policy, was_stable
from swarm.plan.services.slots import Slot


def has_been_stable(ctx: ServiceContext, slot: Slot) -> bool:
    """Return True if one of the slot's tasks has run as a server, and no later one has completed.

    If none of the slot's tasks has done either, return whether any live task of the service has run as a server.
    """
    for task in reversed((*slot.leaving, *slot.tasks)):
        if task.has_completed:
            return False
        if has_run_as_server(task, ctx.spec_of(task), ctx.now):
            return True
    return ctx.scan_once(_has_stable_task)


def _has_stable_task(ctx: ServiceContext) -> bool:
    tasks = ctx.view.tasks_of_service(ctx.service.id)
    return any(
        task.is_live and not _is_done(ctx, task) and has_run_as_server(task, ctx.spec_of(task), ctx.now)
        for task in tasks
    )


def _is_done(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task has exited with code 0, and its policy does not restart it."""
    return (
        task.status.state is TaskState.COMPLETE
        and resolve_restart_policy(task, ctx.spec_of(task)).condition is not RestartCondition.ANY
    )


def has_succeeded(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task has done its work, as opposed to being a server that has exited with code 0."""
    spec = ctx.spec_of(task)
    if not _is_done(ctx, task) or list_routed_ports(spec):
        return False
    # Repeating a failed update must not turn the server's bad version into a success.
    return not looks_like_server(spec) or was_stable(task, spec, ctx.now) or not _replaces_server(ctx, task)


def is_successful_step(ctx: ServiceContext, task: Task) -> bool:
    """Return True if an update's task has done its work, and the update is not replacing a server with it."""
    return has_succeeded(ctx, task) and not _replaces_server(ctx, task)


def _replaces_server(ctx: ServiceContext, task: Task) -> bool:
    exited, is_server_running = ctx.scan_once(_survey_outdated_tasks)
    outdated = [it for it in list_slot_tasks(ctx.view, task.service_id, get_slot_id(task)) if not ctx.is_clean(it)]
    return is_server_running or any(_is_server(ctx, it, exited) for it in outdated[-1:])


def _survey_outdated_tasks(ctx: ServiceContext) -> tuple[set[RevisionNumber], bool]:
    """Return the earlier revisions of which a task has exited with code 0, and whether an outdated server is running."""
    outdated = [task for task in ctx.view.tasks_of_service(ctx.service.id) if not ctx.is_clean(task)]
    exited = {task.revision for task in outdated if task.status.state is TaskState.COMPLETE}
    return exited, any(task.is_up and _is_server(ctx, task, exited) for task in outdated)


def _is_server(ctx: ServiceContext, task: Task, exited_revisions: set[RevisionNumber]) -> bool:
    spec = ctx.spec_of(task)
    if looks_like_server(spec):
        return task.status.was_ready and not task.has_completed
    # A program that exits by itself is a slow one-shot service, whose author may be adding the restart policy now.
    return task.revision not in exited_revisions and was_stable(task, spec, ctx.now)
