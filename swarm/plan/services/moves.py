"""Replaces tasks that must leave their node because it is drained or lost, or because of rebalancing."""

from __future__ import annotations

from attrs import evolve

from swarm.model.objects import NEVER, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import RestartCondition, TaskOrigin, TaskState
from swarm.plan.services.context import NodeCondition, ServiceContext, make_task_reason, shorten_id
from swarm.plan.services.handover import can_hand_over, is_standby_prepared
from swarm.plan.services.members import schedule_member_recheck
from swarm.plan.services.order import (
    is_ready_to_take_over,
)
from swarm.plan.services.restart import describe_termination
from swarm.plan.services.slots import Slot, find_abandoned_task
from swarm.plan.services.successor import (
    SlotRepair,
    choose_replacement_revision,
    get_inherited_restarts,
    make_task_creation_change,
)
from swarm.plan.services.takeover import may_take_over
from swarm.plan.volumes.members import list_member_volumes
from swarm.plan.volumes.migration import find_drain_moves
from swarm.plan.volumes.placement import is_on_sole_primary
from swarm.plan.volumes.reboots import is_preparing_reboot
from swarm.plan.volumes.ties import NodeTie, describe_tied_data, find_required_tie, format_release_advice


def must_leave_node(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task must leave its node."""
    return is_marked_for_rebalance(task) or ctx.get_task_node_condition(task) is not NodeCondition.FINE


def is_marked_for_rebalance(task: Task) -> bool:
    """Return True if a live task is marked to move to a less loaded node (see `plan/rebalance.py`)."""
    return task.is_live and task.reason is not None and task.reason.code is ReasonCode.SURPLUS


def replace_moving_tasks(
    ctx: ServiceContext,
    slot: Slot,
    moving_tasks: list[Task],
    usable_tasks: list[Task],
    has_replacement: bool,
    repair: SlotRepair,
) -> None:
    """Start replacements for tasks that must move, and stop each old task once its replacement may take over.

    If the node recovers before that, it keeps its task. A running task with an older spec cannot replace a task with
    the current spec: an update tries each slot only once, so dropping the update's task here would leave the slot
    permanently outdated. If a replacement terminated and may not be restarted, no further replacement is created,
    because the restart policy also applies to moved tasks.
    """
    fresh = [task for task in usable_tasks if ctx.is_clean(task)]
    final = find_abandoned_task(ctx, slot, repair.given_up)
    for task in reversed(moving_tasks):
        code, cause = _get_move_reason(ctx, task)
        successors = fresh if ctx.is_clean(task) else usable_tasks
        if ctx.spec.members is not None and task.is_up and code is not ReasonCode.NODE_DOWN:
            _move_member(ctx, slot, task, repair, has_replacement=has_replacement or bool(usable_tasks))
            has_replacement = True
        elif any(may_take_over(ctx, successor, task) for successor in successors) or (
            successors and not _is_worth_keeping(ctx, task, successors)
        ):
            repair.stop(task, code, f"{cause}; {shorten_id(successors[-1].id)} is active in the same slot")
        elif any(is_ready_to_take_over(ctx, successor, task) for successor in successors):
            repair.stop(task, code, f"{cause}; it stops first, because its data allows only one writer")
        elif successors and can_hand_over(ctx, task) and is_standby_prepared(ctx, successors[-1]):
            repair.stop(task, code, f"{cause}; {shorten_id(successors[-1].id)} is prepared to take its place")
        elif successors or has_replacement:
            # A replacement exists but is not ready yet. The old task keeps running, unless the drain is forced and
            # the replacement cannot be scheduled or reached.
            if successors and (error := _describe_stuck_replacement(successors[-1])):
                if ctx.is_force_drained(task.node_id):
                    repair.stop(task, code, f"{cause}; {error}")
                else:
                    repair.mark_waiting(task, f"{cause}; keeps running: {error}")
        elif _is_superseded(ctx, task, moving_tasks):
            continue
        elif tie := _find_drain_obstacle(ctx, task):
            advice = format_release_advice(ctx.view, tie, ctx.spec.name)
            repair.mark_waiting(task, f"{cause}; keeps running: {describe_tied_data(tie)} cannot be moved; {advice}")
        elif is_move_forbidden(ctx, task) and not is_marked_for_rebalance(task):
            handle_unmovable_task(ctx, task, "replaced", repair)
        elif (is_alone := ctx.spec_of(task).at_most_one or ctx.spec.at_most_one) and _must_wait_for_volume_move(
            ctx, task
        ):
            repair.mark_waiting(task, f"{cause}; the task keeps running until its data has been moved")
        elif final is None or final is task:
            stops_first = is_alone and not can_hand_over(ctx, task)
            move_task(ctx, slot, task, repair, stop_immediately=stops_first or not _is_worth_keeping(ctx, task, []))
            has_replacement = True
        elif final.status.state is TaskState.COMPLETE:
            repair.stop(task, code, f"{cause}; {shorten_id(final.id)} completed instead")
        else:
            outcome = f"{shorten_id(final.id)} {describe_termination(final)} and is not restarted"
            repair.mark_waiting(task, f"{cause}; not moved again: {outcome}")


def _is_superseded(ctx: ServiceContext, task: Task, moving_tasks: list[Task]) -> bool:
    """Return True if an outdated task needs no replacement, because the slot's up-to-date task gets one.

    That applies if the up-to-date task is running, or is the older of the two, as after a rollback. A replacement for
    the outdated task could have its old spec, and would then be stopped and created again without end.
    """
    fresh = filter(ctx.is_clean, moving_tasks)
    return not ctx.is_clean(task) and any(other.is_up or other.revision < task.revision for other in fresh)


def _move_member(ctx: ServiceContext, slot: Slot, task: Task, repair: SlotRepair, *, has_replacement: bool) -> None:
    """Stop a member whether or not another node can take it, because the other members do its work.

    If its volumes can move, the `moves` planner stops it once they have been copied.
    """
    code, cause = _get_move_reason(ctx, task)
    volumes = list_member_volumes(ctx.view, ctx.service, task.slot)
    if any(it.move for it in volumes) or any(
        it in move.volumes for move in find_drain_moves(ctx.view) for it in volumes
    ):
        schedule_member_recheck(ctx)
    elif has_replacement:
        repair.stop(task, code, cause)
    else:
        move_task(ctx, slot, task, repair, stop_immediately=True)


def _is_worth_keeping(ctx: ServiceContext, task: Task, successors: list[Task]) -> bool:
    """Return True if a task that must leave its node should keep going while its successors start.

    Besides a running task, that is one that is starting on a lost node while no successor has a node. The lost node may
    only be slow, and the task may be a database in the middle of its recovery.
    """
    if task.status.state is TaskState.STARTING and ctx.get_task_node_condition(task) is NodeCondition.LOST:
        return not any(successor.node_id for successor in successors)
    return task.status.state >= TaskState.RUNNING


def _describe_stuck_replacement(task: Task) -> str:
    """Return why waiting will not make a replacement ready, or an empty string."""
    if task.status.state < TaskState.ASSIGNED and task.status.error:
        return f"{shorten_id(task.id)} cannot be placed: {task.status.error}"
    return f"{shorten_id(task.id)} {describe_termination(task)}" if task.is_unreachable else ""


def move_task(ctx: ServiceContext, slot: Slot, task: Task, repair: SlotRepair, *, stop_immediately: bool) -> None:
    """Create a replacement on another node. The old task stops at once if `stop_immediately` is true, otherwise once
    the replacement is running.
    """
    code, where = _get_move_reason(ctx, task)
    reason = make_task_reason(code, f"replaces {shorten_id(task.id)}: {where}", task)
    if is_marked_for_rebalance(task):  # SURPLUS would mark the new task for moving too
        reason = evolve(reason, code=ReasonCode.PLACED, made=reason.text)
    revision = choose_replacement_revision(ctx, task)
    keeps_delay = task.desired is TaskState.READY and (revision == task.revision or ctx.is_clean(task))
    new = make_task_creation_change(
        ctx,
        slot,
        reason,
        stopping=(task,) if stop_immediately else (),
        start_after=ctx.get_start_time(task) if keeps_delay else NEVER,
        origin=TaskOrigin.LOSS if code is ReasonCode.NODE_DOWN else _choose_drained_task_origin(ctx, task),
        restarts=get_inherited_restarts(ctx, task),
        revision=revision,
    )
    repair.changes.append(new)
    if stop_immediately:
        repair.stop(task, code, f"{where}; {shorten_id(new.object.id)} takes its place")


def _choose_drained_task_origin(ctx: ServiceContext, task: Task) -> TaskOrigin:
    """Return the origin for the replacement of a task that leaves a working node. An update's step that has never been
    ready is repeated on the next node, so that a bad version is still noticed.
    """
    return TaskOrigin.UPDATE if ctx.is_update_step(task) and not task.status.was_ready else TaskOrigin.DRAIN


def _find_drain_obstacle(ctx: ServiceContext, task: Task) -> NodeTie | None:
    """Return the tie that keeps a running task on its drained node, or None."""
    is_drained = ctx.get_task_node_condition(task) is NodeCondition.DRAINED and not ctx.is_force_drained(task.node_id)
    return find_required_tie(ctx.view, task) if is_drained and task.is_up else None


def _must_wait_for_volume_move(ctx: ServiceContext, task: Task) -> bool:
    """Return True if a running task must stay on its node because its volume's data exists only there. The `moves`
    planner stops the task as part of moving the volume.
    """
    is_drained = ctx.get_task_node_condition(task) is NodeCondition.DRAINED and not ctx.is_force_drained(task.node_id)
    return is_drained and task.status.state is TaskState.RUNNING and is_on_sole_primary(ctx.view, task)


def is_move_forbidden(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task's own spec has the restart condition `none`, which also rules out moving it."""
    return ctx.spec_of(task).task.restart.condition is RestartCondition.NONE


def handle_unmovable_task(ctx: ServiceContext, task: Task, action: str, repair: SlotRepair) -> None:
    """Handle a task that must leave its node but may not be restarted.

    On a drained node the task is stopped. On a lost node it is kept, because it may return with the node. `action` is
    the verb phrase that follows "not" in the reason text, such as "replaced".
    """
    code, cause = _get_move_reason(ctx, task)
    text = f"{cause}; not {action}: its restart condition is none"
    if code is ReasonCode.NODE_DRAINED:
        repair.stop(task, ReasonCode.NOT_RESTARTED, text)
    else:
        repair.mark_waiting(task, f"{text}; waiting for the node to return")


def _get_move_reason(ctx: ServiceContext, task: Task) -> tuple[ReasonCode, str]:
    """Return the reason code and text that explain why the task must leave its node."""
    if (
        is_marked_for_rebalance(task)
        and task.reason is not None
        and ctx.get_task_node_condition(task) is NodeCondition.FINE
    ):
        return ReasonCode.SURPLUS, f"the task {task.reason.text}"
    name = ctx.get_node_name(task.node_id)
    if ctx.get_task_node_condition(task) is NodeCondition.DRAINED:
        node = ctx.view.node(task.node_id)
        cause = "is about to reboot" if node is not None and is_preparing_reboot(node) else "is being drained"
        return ReasonCode.NODE_DRAINED, f"node {name} {cause}"
    return ReasonCode.NODE_DOWN, f"node {name} is lost"
