"""Decides when a routed task may take a slot over from the task that serves it, and when it must give up. Pure.

The invariant: **a task that serves a site is not stopped for a successor that has not shown that it can serve.**

1. The successor must be ready (`model/readiness.py`). Its node first keeps a new version on trial without requests, so
   a version that crashes soon after it starts costs no request.
2. A new version then shares the requests with the old task for the same period, so a version that crashes on its first
   request leaves the old task running. Once one task of the new version has passed both trials, the tasks in the other
   slots skip them.
3. Once the update is paused, the slot returns to its old task. Restarting the new one would lose requests each time, and
   it could outlast its trials by chance.
"""

from __future__ import annotations

from math import inf

from swarm.model.ids import Instant
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.readiness import compute_trial_s, list_routed_ports
from swarm.model.states import TaskState
from swarm.plan.services.context import NodeCondition, ServiceContext, shorten_id
from swarm.plan.services.keys import get_slot_id, make_slot_key
from swarm.plan.services.restart import describe_termination, get_end_time
from swarm.plan.services.slots import Slot
from swarm.plan.services.successor import SlotRepair, choose_replacement_revision


def may_take_over(ctx: ServiceContext, successor: Task, task: Task) -> bool:
    """Return True if `task` may be stopped because `successor` does its work. If only time is missing, schedule a wakeup."""
    new, old = successor.status.readiness, task.status.readiness
    if successor.status.state is not TaskState.RUNNING or successor.status.is_unhealthy:
        return False
    if new is None:
        return True
    if not new.is_ready:
        # A route to a port that the program never opens must not keep the task on its node forever.
        is_no_worse = old is not None and old.is_overdue and set(new.closed_ports) <= set(old.closed_ports)
        return is_no_worse and not new.trial_since
    if task.status.state is not TaskState.RUNNING or ctx.is_clean(task) or not ctx.is_clean(successor):
        return True
    proven_at = min(_compute_trial_end(ctx, successor), ctx.scan_once(_find_first_trial_end))
    if proven_at > ctx.now:
        ctx.draft.wake_at(make_slot_key(ctx.service.id, get_slot_id(task)), proven_at)
    return proven_at <= ctx.now


def _compute_trial_end(ctx: ServiceContext, ready_task: Task) -> Instant:
    trial_s = compute_trial_s(ctx.spec)
    return Instant(ctx.correct_for_skew(get_end_time(ready_task), trial_s) + trial_s)


def _find_first_trial_end(ctx: ServiceContext) -> Instant:
    """Return the earliest time, past or future, by which an up-to-date task has served requests for a whole trial.

    The search stops at the first time that is in the past. The result is infinite if no such task is ready.
    """
    first = Instant(inf)
    for task in ctx.view.tasks_of_service(ctx.service.id):
        if task.is_ready and task.status.readiness is not None and ctx.is_clean(task) and ctx.is_on_healthy_node(task):
            first = min(first, _compute_trial_end(ctx, task))
            if first <= ctx.now:
                break
    return first


def drop_unproven_tasks(outdated_tasks: list[Task]) -> list[Task]:
    """Return a slot's outdated tasks, except the routed ones that had yet to take over from an earlier, ready task."""
    first = min((task.revision for task in outdated_tasks if task.is_ready), default=None)
    return [task for task in outdated_tasks if first is None or task.revision <= first or task.status.readiness is None]


def withdraw_new_version(ctx: ServiceContext, slot: Slot) -> SlotRepair | None:
    """Return the changes that stop the new tasks of a paused update in a slot whose old, routed task is ready.

    Return None if there is nothing to stop. A resumed update tries the slot again.
    """
    if not ctx.is_halted or len(slot.live) < 2:
        return None
    old = next((task for task in slot.live if task.is_ready and not ctx.is_clean(task)), None)
    if old is None or not list_routed_ports(ctx.spec_of(old)):
        return None
    condition = ctx.get_task_node_condition(old)
    must_move = condition is not NodeCondition.FINE or old.has_reason(ReasonCode.SURPLUS)
    if must_move and choose_replacement_revision(ctx, old) != old.revision:
        return None  # only the new version can replace the old task
    repair = SlotRepair()
    for task in filter(ctx.is_clean, slot.live):
        cause = describe_termination(task) if task.status.state.is_terminal else "the update is paused"
        repair.stop(task, ReasonCode.SURPLUS, f"{cause}; {shorten_id(old.id)} keeps serving")
    return repair if repair.changes else None
