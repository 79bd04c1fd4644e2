"""Computes the changes that one slot needs to get a running task again, using only that slot's data.

All input comes from the task records, so every leader reaches the same decision. The steps, in order:

1. After a rollback, a withdrawn task that would run beside a replacement is stopped.
2. Terminated tasks are restarted or given up on.
3. Tasks on drained and lost nodes are replaced, and stopped once the replacement is running (see `moves.py`).
4. If several tasks could fill the slot, only one is kept.
5. A task created with the desired state READY is started once its delay has expired and its predecessors have stopped.

A new task never starts alongside one that was asked to stop, unless that task is overdue or lost.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm.model.changes import Advance
from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import TaskOrigin, TaskState
from swarm.plan.scheduler.by_tie import must_outlast_placement
from swarm.plan.services.context import NodeCondition, ServiceContext, make_task_reason, shorten_id
from swarm.plan.services.handover import can_hand_over, find_incumbent
from swarm.plan.services.moves import must_leave_node, replace_moving_tasks
from swarm.plan.services.order import (
    format_order_note,
    is_ready_to_take_over,
    may_update_start_first,
    needs_room_of,
    needs_standby,
)
from swarm.plan.services.readiness import await_image, has_pulled_image
from swarm.plan.services.restart import (
    NODE_LOSS_STATES,
    compute_restart_count,
    compute_restart_delay_s,
    describe_termination,
    evaluate_task_end,
    resolve_restart_policy,
)
from swarm.plan.services.slots import Slot
from swarm.plan.services.successor import (
    SlotRepair,
    choose_replacement_revision,
    get_inherited_restarts,
    is_last_good_version,
    make_task_creation_change,
    promote_task,
    schedule_loss_wakeup,
)
from swarm.plan.services.takeover import drop_unproven_tasks, may_take_over, withdraw_new_version

FAILURE_STATES = (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
"""The terminal task states that count as failures during an update. A task that terminated because its node left or was
lost does not count, and neither does a one-shot task that has done its work (`completion.py`).
"""
_MOVE_ORIGINS = (TaskOrigin.LOSS, TaskOrigin.DRAIN)


def find_steady_task(ctx: ServiceContext, tasks: Iterable[Task]) -> Task | None:
    """Return the slot's only live task if it clearly needs no repair, otherwise None.

    This is a cheap check that almost every slot passes.
    """
    only: Task | None = None
    for task in tasks:
        if task.desired <= TaskState.COMPLETE:
            if only is not None:
                return None
            only = task
    if only is None or only.desired is not TaskState.RUNNING or only.status.state > TaskState.RUNNING:
        return None
    if only.reason is not None and only.reason.code in (ReasonCode.WAITING, ReasonCode.SURPLUS):
        return None
    return only if ctx.is_on_healthy_node(only) else None


def compute_repair(ctx: ServiceContext, slot: Slot) -> SlotRepair:
    """Return the changes that the slot needs now. A global service's task is never moved to another node, even if its
    node is drained or lost.
    """
    if withdrawal := withdraw_new_version(ctx, slot):
        return withdrawal
    work = SlotRepair()
    if (incumbent := find_incumbent(ctx, slot)) and not (
        must_leave_node(ctx, incumbent) and can_hand_over(ctx, incumbent)
    ):
        # A handover was called off. The slot is planned again without its standby.
        standbys = [it for it in slot.live if it.desired is TaskState.READY and it.origin is not TaskOrigin.UPDATE]
        stop_other_tasks(incumbent, standbys, work)
        if work.changes:
            return work
    terminated = [task for task in slot.live if task.status.state.is_terminal]
    active = [task for task in slot.live if not task.status.state.is_terminal]
    moving = [task for task in active if not slot.node and must_leave_node(ctx, task)]
    usable = [task for task in active if task not in moving]
    if len(slot.live) > 1 and (reduction := _keep_one_version(ctx, slot, usable)):
        return reduction
    if wanted := next((task for task in moving if ctx.is_clean(task) and task.is_up), None):
        # After a rollback, the moving task's replacement is outdated. Stop it before another replacement is created.
        starting = [task for task in usable if _is_move_replacement(ctx, task) and not task.is_up]
        stop_other_tasks(wanted, [task for task in starting if not ctx.is_clean(task)], work)
        if work.changes:
            return work
    replaced = replace_terminated_tasks(ctx, slot, terminated, usable, work)
    if moving:
        replace_moving_tasks(ctx, slot, moving, usable, replaced, work)
    else:
        usable = _drop_needless_replacements(ctx, slot, usable, work)
    for survivor in stop_surplus_tasks(ctx, usable, work):
        if survivor.desired is TaskState.READY:
            promote_task(ctx, slot, survivor, work)
        if not slot.node:
            schedule_loss_wakeup(ctx, slot, survivor)
        if survivor.has_reason(ReasonCode.WAITING):
            work.changes.append(
                Advance(
                    survivor.id,
                    reason=make_task_reason(ReasonCode.PLACED, "the node is back and the task is still running"),
                )
            )
    return work


def _is_move_replacement(ctx: ServiceContext, task: Task) -> bool:
    """Return True if `task` replaces the task that is moving out of its slot, or restarts that replacement.

    A restart of the last good version does not count. Its purpose is to keep serving until the new version is ready.
    """
    return task.origin in _MOVE_ORIGINS or (task.origin is TaskOrigin.RESTART and not is_last_good_version(ctx, task))


def is_slot_settled(ctx: ServiceContext, tasks: Iterable[Task]) -> bool:
    """Return True if the slot clearly needs neither a repair nor an update."""
    task = find_steady_task(ctx, tasks)
    return task is not None and ctx.is_clean(task)


# --- terminated tasks ----------------------------------------------------------------------------------------------
def replace_terminated_tasks(
    ctx: ServiceContext, slot: Slot, terminated_tasks: list[Task], usable_tasks: list[Task], repair: SlotRepair
) -> bool:
    """Restart or shut down the slot's terminated tasks. Return True if the slot already has a replacement task or will
    get a replacement later.
    """
    fresh = any(ctx.is_clean(task) for task in usable_tasks)
    replaced = False
    for task in reversed(terminated_tasks):
        is_covered = fresh or (usable_tasks and not ctx.is_clean(task))
        if replaced or (is_covered and not _is_needed_beside(ctx, task, usable_tasks)):
            repair.stop(
                task, ReasonCode.SURPLUS, f"{describe_termination(task)}; another task is active in the same slot"
            )
        elif defer_replacement_for_restart_delay(ctx, slot, task):
            replaced = True
            continue
        else:
            replaced = restart_task(ctx, slot, task, repair)
        repair.ended.append(task)
    return replaced


def _is_needed_beside(ctx: ServiceContext, task: Task, usable_tasks: list[Task]) -> bool:
    """Return True if a site's old task must be restarted although its slot has a task of the new version."""
    return (
        all(ctx.is_clean(other) and not other.is_ready for other in usable_tasks)
        and is_last_good_version(ctx, task)
        and choose_replacement_revision(ctx, task) == task.revision
        and may_update_start_first(ctx, task)
    )


def defer_replacement_for_restart_delay(ctx: ServiceContext, slot: Slot, ended_task: Task) -> bool:
    """Postpone replacing a task that failed before its restart delay expired.

    Return True if the replacement was postponed. In that case a wakeup is scheduled for the end of the delay.
    """
    if ended_task.desired is not TaskState.READY or ctx.get_start_time(ended_task) <= ctx.now:
        return False
    if _is_spec_changing(ctx, ended_task):
        return False
    ctx.draft.wake_at(slot.key, ended_task.start_after)
    return True


def _is_spec_changing(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task's replacement will have a different spec. It then owes nothing to the task's failures, and
    inherits no restart delay.
    """
    return not ctx.is_job and not ctx.is_clean(task) and choose_replacement_revision(ctx, task) != task.revision


def restart_task(ctx: ServiceContext, slot: Slot, task: Task, repair: SlotRepair) -> bool:
    """Replace a terminated task if its restart policy allows, otherwise give up on its slot. Return True if it is replaced."""
    policy = resolve_restart_policy(task, ctx.spec_of(task))
    lost = task.status.state in NODE_LOSS_STATES
    revision = choose_replacement_revision(ctx, task)
    decision = evaluate_task_end(task, policy, slot.tasks, revision, is_job_task=ctx.is_job)
    termination = describe_termination(task)
    if not decision.restart:
        repair.stop(task, ReasonCode.NOT_RESTARTED, f"{termination} and is not restarted: {decision.text}")
        repair.given_up = repair.given_up or task
        return False
    at_once = lost or _is_spec_changing(ctx, task) or ctx.get_task_node_condition(task) is NodeCondition.DRAINED
    delay_s = 0.0 if at_once else compute_restart_delay_s(task, policy)
    text = f"replaces {shorten_id(task.id)}, which {termination}"
    text += f"; starts after {delay_s:g} s" if delay_s else ""
    text += f"; {decision.text}" if decision.text else ""
    new = make_task_creation_change(
        ctx,
        slot,
        make_task_reason(ReasonCode.NODE_DOWN if lost else ReasonCode.RESTARTED, text, task),
        origin=_choose_restart_origin(ctx, slot, task),
        restarts=get_inherited_restarts(ctx, task) if lost else compute_restart_count(task, revision, policy),
        revision=revision,
        start_after=Instant(ctx.now + delay_s) if delay_s else NEVER,
    )
    repair.stop(task, ReasonCode.RESTARTED, f"{termination}; {shorten_id(new.object.id)} replaces it")
    repair.changes.append(new)
    return True


def _choose_restart_origin(ctx: ServiceContext, slot: Slot, task: Task) -> TaskOrigin:
    """Return the origin for the replacement of a terminated task."""
    origin = TaskOrigin.LOSS if task.status.state in NODE_LOSS_STATES else TaskOrigin.RESTART
    if not ctx.is_update_step(task):
        return origin
    # An interrupted step of an update is repeated, so that a bad version is still noticed after a reboot.
    if task.status.state is TaskState.SHUTDOWN:
        return TaskOrigin.UPDATE
    # Only a step waits for the old task to stop. A standby that has failed is not repeated, or it would count twice.
    is_failed_standby = origin is TaskOrigin.RESTART and task.desired is TaskState.READY
    must_wait = any(needs_standby(ctx, other, TaskOrigin.UPDATE) for other in slot.live)
    return TaskOrigin.UPDATE if must_wait and not is_failed_standby else origin


# --- slots with several live tasks ---------------------------------------------------------------------------------
def _keep_one_version(ctx: ServiceContext, slot: Slot, usable_tasks: list[Task]) -> SlotRepair | None:
    """Return the changes that keep two versions from running in a slot after a stop-first rollback, or None.

    They are needed if the up-to-date task must be replaced while the slot still has a task of the version that was
    rolled back. That *withdrawn* task is stopped, unless it is the only one that serves. In that case the up-to-date
    task is stopped, and the rollback replaces the withdrawn task as it would in any other slot.
    """
    if ctx.is_halted or ctx.is_job or any(map(ctx.is_clean, usable_tasks)) or is_update_attempted(ctx, slot.tasks):
        return None
    fresh = [task for task in slot.live if ctx.is_clean(task)]
    if (kept := select_task_to_keep(fresh)) is None:
        return None
    withdrawn = [it for it in usable_tasks if it.revision > kept.revision and not may_update_start_first(ctx, it)]
    if not withdrawn:
        return None
    repair, is_reachable = SlotRepair(), ctx.get_task_node_condition(kept) is not NodeCondition.LOST
    if all(not task.is_up or (is_reachable and may_take_over(ctx, kept, task)) for task in withdrawn):
        stop_other_tasks(kept, withdrawn, repair)
    else:
        stop_other_tasks(withdrawn[-1], fresh, repair)
        repair.ended += [task for task in fresh if task.status.state.is_terminal]
    return repair


def stop_surplus_tasks(ctx: ServiceContext, usable_tasks: list[Task], repair: SlotRepair) -> list[Task]:
    """Stop the slot's surplus tasks, and return the tasks that are kept.

    One task with the current spec is kept. One task with an older spec is also kept, until the up-to-date task may
    take over.

    If the new task of a start-first update cannot be scheduled alongside the old task, changing the update order to
    stop-first lets the update proceed.
    """
    if len(usable_tasks) < 2:
        return usable_tasks
    fresh = [task for task in usable_tasks if ctx.is_clean(task)]
    stale = [task for task in usable_tasks if task not in fresh]
    best, old = select_task_to_keep(fresh), select_task_to_keep(drop_unproven_tasks(stale))
    if best is not None and _may_stop_outdated_tasks(ctx, best, stale, repair):
        code, word = (ReasonCode.ROLLED_BACK, "rolled back") if ctx.rolling_back else (ReasonCode.UPDATED, "updated")
        outcome = "is running in the same slot" if best.status.state is TaskState.RUNNING else "replaces this task"
        for task in stale:
            repair.stop(task, code, f"{word}: {shorten_id(best.id)} {outcome}{format_order_note(ctx, task, best)}")
        old, stale = None, []
    for survivor, others in ((best, fresh), (old, stale)):
        if survivor is not None:
            stop_other_tasks(survivor, others, repair)
    return [survivor for survivor in (best, old) if survivor is not None]


def _may_stop_outdated_tasks(ctx: ServiceContext, new: Task, old_tasks: list[Task], repair: SlotRepair) -> bool:
    if new.status.state is TaskState.RUNNING:
        return all(may_take_over(ctx, new, task) for task in old_tasks)
    return _may_stop_for_step(ctx, new, old_tasks, repair)


def stop_other_tasks(kept_task: Task, tasks: Iterable[Task], repair: SlotRepair) -> None:
    """Stop all of `tasks` except `kept_task`, which remains the slot's task."""
    for task in tasks:
        if task is not kept_task:
            repair.stop(task, ReasonCode.SURPLUS, f"task {shorten_id(kept_task.id)} is kept in the same slot instead")


def _drop_needless_replacements(
    ctx: ServiceContext, slot: Slot, usable_tasks: list[Task], repair: SlotRepair
) -> list[Task]:
    """Stop unassigned replacement tasks if the slot still has an outdated task on a usable node. Return the remaining
    tasks.

    Such a replacement may need the outdated task's port or volume, and would then wait forever. The rolling update
    replaces the outdated task when it reaches the slot, unless it has already tried that slot.
    """
    old = (
        select_task_to_keep([task for task in usable_tasks if task.is_on_node and not ctx.is_clean(task)])
        if len(usable_tasks) > 1
        else None
    )
    if old is None or is_update_attempted(ctx, slot.tasks):
        return usable_tasks
    needless = [
        task for task in usable_tasks if task.origin in _MOVE_ORIGINS and task.status.state <= TaskState.PENDING
    ]
    stop_other_tasks(old, needless, repair)
    return [task for task in usable_tasks if task not in needless]


def is_update_attempted(ctx: ServiceContext, tasks: Collection[Task]) -> bool:
    """Return True if an update to the current revision has already replaced the slot's task.

    The evidence is either the task that the update created, or a task that was restarted under the current revision.
    The restarted task stays in the task history for longer. A slot whose node could not pull the image is tried again
    if a later pull succeeds.
    """
    return any(
        task.origin in (TaskOrigin.UPDATE, TaskOrigin.RESTART)
        and task.revision == ctx.service.revision
        and not _was_stopped_without_failure(task)
        for task in tasks
    ) and not has_pulled_image(ctx, tasks)


def _was_stopped_without_failure(task: Task) -> bool:
    """Return True if the task was stopped for a reason other than its own failure, such as its node lacking its volume."""
    return not task.is_live and (task.status.state not in FAILURE_STATES or task.has_reason(ReasonCode.CONSTRAINT))


def _may_stop_for_step(ctx: ServiceContext, step: Task, old_tasks: list[Task], repair: SlotRepair) -> bool:
    """Return True if `step` is the new task of an update that has become stop-first, and the old tasks may stop for it
    now. If the step's image must be pulled first, add that request to `repair`.
    """
    if ctx.is_halted and step.restarts:
        return False  # The new version has already failed in this slot.
    if not ctx.is_halted and any(is_ready_to_take_over(ctx, step, task) for task in old_tasks):
        return True
    running = [] if step.node_id else [task for task in old_tasks if task.is_up]
    starts_first = all(may_update_start_first(ctx, task) and not needs_room_of(ctx, step, task) for task in old_tasks)
    if step.origin is not TaskOrigin.UPDATE or must_outlast_placement(
        ctx.view, ctx.spec, running, starts_first=starts_first
    ):
        return False
    if ctx.awaits_dependencies:
        return False
    requests = await_image(ctx, old_tasks)
    repair.changes += requests or ()
    return requests is None


def select_task_to_keep(tasks: list[Task]) -> Task | None:
    """Choose which of several equivalent tasks to keep. Return the newest ready task, else the newest running one, else
    the one that is closest to running.
    """
    if not tasks:
        return None
    runs = [task.status.state is TaskState.RUNNING for task in tasks]
    ranked = [
        (
            runs[position],
            task.is_ready,
            task.desired >= TaskState.RUNNING,
            0 if runs[position] else task.status.state,
            position,
        )
        for position, task in enumerate(tasks)
    ]
    return tasks[max(ranked)[-1]]
