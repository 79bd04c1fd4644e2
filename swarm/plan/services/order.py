"""Decides whether a task may keep running until its successor does, in an update, a rollback, a drain or a rebalance. Pure.

The spec's order is a wish. At-most-one tasks and tasks with exclusive data always stop first. The answer can change
while a successor exists, when a node reports a database or its start gate holds the successor back.

If the order is automatic, the old and the new task share a writable directory only if the user has set `writers=many`,
or if it holds no database and two tasks of the application already write to it. Without that evidence, it may hold an
unrecognized store that a second writer would damage. A task with an image from another repository is no evidence,
because it may be a backup tool that only reads.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.image import get_repository
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Mount
from swarm.model.specs.services import get_image, is_job
from swarm.model.states import MountType, TaskOrigin, TaskState, UpdateOrder, Writers
from swarm.model.update_order import list_writable_mounts, may_start_first
from swarm.model.volumes.data_paths import list_written_paths
from swarm.model.volumes.writers import WriterConflictKind
from swarm.plan.scheduler.by_tie import fits_only_instead_of
from swarm.plan.services.context import NodeCondition, ServiceContext
from swarm.plan.services.keys import get_slot_id, make_slot_key
from swarm.plan.services.members import has_members
from swarm.plan.services.slots import must_wait_for_stop
from swarm.plan.volumes.exclusive import (
    DatabaseRole,
    ReportedPath,
    find_database_role,
    is_known_to_hold_no_database,
    list_slot_paths,
)

ROOM_RECHECK_S = 2.0
"""Seconds between checks of whether an update's task has to wait for room."""


def describe_overlap_ban(ctx: ServiceContext, task: Task, successor: Task | None = None) -> str:
    """Return why a task must end before the next task of its slot starts, whatever the spec's order, or an empty string."""
    if ctx.spec_of(task).at_most_one or ctx.spec.at_most_one:
        return "the service has --at-most-one"
    if has_members(ctx):
        return "a member runs only once"
    if successor is not None and is_held_back_by(successor, task):
        return "its data allows only one writer"
    return next((data.describe_exclusivity() for data in _list_contested_paths(ctx, task)), "")


def may_update_start_first(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the current update or rollback keeps this outdated task until its successor runs."""
    return may_start_first(ctx.spec, ctx.update_config) and not explain_stop_first(ctx, task)


def explain_stop_first(ctx: ServiceContext, task: Task, successor: Task | None = None) -> str:
    """Return why this task must stop first although the update allows start-first, or an empty string."""
    if ban := describe_overlap_ban(ctx, task, successor):
        return ban
    if ctx.update_config.is_order_automatic and task.status.image_volumes:  # the spec does not show this mount
        return f"its image declares the volume {task.status.image_volumes[0]}"
    if ctx.update_config.order is UpdateOrder.STOP_FIRST and (mount := _find_unshared_mount(ctx, task)):
        return f"it writes to {mount.source or mount.target}"
    return "no node has room for both" if successor is not None and needs_room_of(ctx, successor, task) else ""


def _find_unshared_mount(ctx: ServiceContext, task: Task) -> Mount | None:
    """Return a mount of the current spec that is not known to allow a second writer beside `task`, or None."""
    paths = list_slot_paths(ctx.view, ctx.spec, task.slot, task.node_id)
    shared = [data.path.mount for data in paths if _allows_second_writer(ctx, task, data)]
    return next((mount for mount in list_writable_mounts(ctx.spec) if mount not in shared), None)


def _allows_second_writer(ctx: ServiceContext, task: Task, data: ReportedPath) -> bool:
    if not data.path.source or data.path.mount.type is MountType.CLUSTER:
        return False
    if data.path.writers is not Writers.AUTO:
        return data.path.writers is Writers.MANY
    own = [record for record in data.records if record.is_in_use and record.node_id == task.node_id]
    if not is_known_to_hold_no_database(ctx.view, evolve(data, records=tuple(own))):
        return False
    repository = get_repository(get_image(ctx.spec_of(task)))
    return any(
        (other.node_id, other.subpath) == (own[0].node_id, own[0].subpath)
        and (other.service_name, other.slot) != (own[0].service_name, own[0].slot)
        and other.is_in_use
        and not other.is_read_only
        and (service := ctx.view.service(other.service_id)) is not None
        and not is_job(service.spec)
        and get_repository(get_image(service.spec)) == repository
        for other in ctx.view.data_mounts.list_for_source(own[0].source)
    )


def needs_room_of(ctx: ServiceContext, successor: Task, task: Task) -> bool:
    """Return True if the order is automatic, and `successor` has found no node but would fit in place of `task`."""
    is_refused = successor.status.state <= TaskState.PENDING and bool(successor.status.error)
    if not ctx.update_config.is_order_automatic or not is_refused or ctx.is_halted:
        return False
    # Room that a stopping task or a trial still takes is about to become free.
    if task.slot and ctx.scan_once(_has_overlapping_slot):
        ctx.draft.wake_at(make_slot_key(task.service_id, get_slot_id(task)), Instant(ctx.now + ROOM_RECHECK_S))
        return False
    return fits_only_instead_of(ctx.view, ctx.spec, task)


def _has_overlapping_slot(ctx: ServiceContext) -> bool:
    slots = ctx.view.slots_of_service(ctx.service.id).values()
    return any(sum(it.is_on_node and must_wait_for_stop(ctx, it) for it in tasks) > 1 for tasks in slots)


def format_order_note(ctx: ServiceContext, task: Task, successor: Task | None = None) -> str:
    """Return the text to append to a task's reason if the update departs from start-first, or an empty string."""
    ban = explain_stop_first(ctx, task, successor) if ctx.update_config.order is UpdateOrder.START_FIRST else ""
    return ban and f"; stop-first, because {ban}"


def is_held_back_by(successor: Task, task: Task) -> bool:
    """Return True if the node's start gate keeps `successor` from starting until `task` has ended."""
    conflict = successor.status.writer_conflict
    return conflict is not None and conflict.kind is WriterConflictKind.WAITS_FOR_TASK and conflict.task_id == task.id


def is_ready_to_take_over(ctx: ServiceContext, successor: Task, task: Task) -> bool:
    """Return True if `successor` is prepared on its node, and cannot start until `task` has ended."""
    is_prepared = successor.desired is TaskState.READY and successor.status.state is TaskState.READY
    return is_held_back_by(successor, task) or (
        is_prepared and (needs_standby(ctx, task, successor.origin) or bool(list_network_writers(ctx, [task])))
    )


def needs_standby(ctx: ServiceContext, task: Task, origin: TaskOrigin) -> bool:
    """Return True if the replacement of a running, outdated task must stay READY until that task has stopped.

    `origin` is why the replacement was created. See `must_outlast_placement` for why the old task may still run.
    """
    if not task.is_up or ctx.is_job or ctx.is_clean(task):
        return False
    condition = ctx.get_task_node_condition(task)
    if origin is TaskOrigin.UPDATE and condition is NodeCondition.FINE and not task.has_reason(ReasonCode.SURPLUS):
        return not may_update_start_first(ctx, task)
    return condition is not NodeCondition.LOST and bool(describe_overlap_ban(ctx, task))


def list_network_writers(ctx: ServiceContext, tasks: Iterable[Task]) -> list[Task]:
    """Return the tasks that may be writing to exclusive data on a network share. No start gate sees both such a task and a
    successor on another node, so the leader holds the successor back.
    """
    return [
        task
        for task in (tasks if getattr(ctx.spec.task.runtime, "mounts", ()) else ())
        if task.is_on_node
        and task.desired is not TaskState.READY
        and ctx.get_task_node_condition(task) is not NodeCondition.LOST
        and any(data.is_on_network for data in _list_contested_paths(ctx, task))
    ]


def has_exclusive_data(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task and its successor write to a directory that allows only one of them."""
    return bool(_list_contested_paths(ctx, task))


def _list_contested_paths(ctx: ServiceContext, task: Task) -> list[ReportedPath]:
    """Return the exclusive directories that both the task and a task of the current spec write to."""
    paths = list_slot_paths(ctx.view, ctx.spec, task.slot, task.node_id)
    exclusive = [it for it in paths if it.is_exclusive]
    exclusive = [it for it in exclusive if find_database_role(ctx.view, ctx.spec, it) is not DatabaseRole.BYSTANDER]
    old_paths = list_written_paths(ctx.spec_of(task), task.slot) if exclusive else []
    return [data for data in exclusive if not data.path.source or any(map(data.path.overlaps, old_paths))]
