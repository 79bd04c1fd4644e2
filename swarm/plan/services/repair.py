"""Decides what one slot needs to run again, from nothing but the slot.

All input comes from the task records, so every leader decides the same. In this order:

1. Tasks that ended are restarted or given up.
2. Tasks on drained and lost nodes are replaced, and stopped once the replacement runs (`moves.py`).
3. If several tasks could serve the slot, one is kept.
4. A task that was created READY may start once its delay has passed and its predecessors have stopped.

A new task never starts beside one that was told to stop, unless that one is overdue or lost.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.changes import Advance
from swarm.model.ids import Instant
from swarm.model.objects import NEVER, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import Origin, RestartCondition, TaskState, UpdateOrder
from swarm.plan.services.context import NodeCondition, ServiceContext, because, short
from swarm.plan.services.moves import must_move, replace_moving
from swarm.plan.services.restart import WITH_ITS_NODE, Verdict, delay_before_s, end_text, judge, restarts_after
from swarm.plan.services.slots import Slot
from swarm.plan.services.successor import Repair, kept_restarts, new_task, promote, wake_at_loss

FAILURES = (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
"""Ends that count as failures of an update. Tasks that ended with their node do not."""


def steady_task(ctx: ServiceContext, tasks: Iterable[Task]) -> Task | None:
    """The slot's only live task if it clearly needs no repair, else None.

    A cheap test that nearly every slot passes.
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
    return only if ctx.is_well(only) else None


def repair(ctx: ServiceContext, slot: Slot) -> Repair:
    """The changes that the slot needs now. The task of a global service is never replaced because of its node."""
    work = Repair()
    over = [task for task in slot.live if task.status.state.is_terminal]
    standing = [task for task in slot.live if not task.status.state.is_terminal]
    moving = [task for task in standing if not slot.node and must_move(ctx, task)]
    good = [task for task in standing if task not in moving]
    replaced = replace_ended(ctx, slot, over, good, work)
    if moving:
        replace_moving(ctx, slot, moving, good, replaced, work)
    else:
        good = _drop_needless_replacements(ctx, slot, good, work)
    for kept in drop_surplus(ctx, good, work):
        if kept.desired is TaskState.READY:
            promote(ctx, slot, kept, work)
        if not slot.node:
            wake_at_loss(ctx, slot, kept)
        if kept.has_reason(ReasonCode.WAITING):
            work.changes.append(
                Advance(kept.id, reason=because(ReasonCode.PLACED, "its node is back and it still runs"))
            )
    return work


def is_quiet(ctx: ServiceContext, tasks: Iterable[Task]) -> bool:
    """Whether a slot clearly needs nothing, not even an update."""
    task = steady_task(ctx, tasks)
    return task is not None and ctx.is_clean(task)


# --- tasks that ended ----------------------------------------------------------------------------------------------
def replace_ended(ctx: ServiceContext, slot: Slot, over: list[Task], good: list[Task], work: Repair) -> bool:
    """Handle ended tasks. Returns whether the slot has or gets a replacement."""
    fresh = any(ctx.is_clean(task) for task in good)
    replaced = False
    for task in reversed(over):
        if fresh or replaced or (good and not ctx.is_clean(task)):
            work.stop(task, ReasonCode.SURPLUS, f"{end_text(task)}; another task serves its slot")
        elif keeps_delay(ctx, slot, task):
            replaced = True
            continue
        else:
            replaced = restart(ctx, slot, task, work)
        work.ended.append(task)
    return replaced


def keeps_delay(ctx: ServiceContext, slot: Slot, ended: Task) -> bool:
    """Whether a task failed during its restart delay: it is replaced when that is over."""
    if ended.desired is not TaskState.READY or ctx.start_of(ended) <= ctx.now:
        return False
    ctx.draft.wake_at(slot.key, ended.start_after)
    return True


def restart(ctx: ServiceContext, slot: Slot, task: Task, work: Repair) -> bool:
    """Replace an ended task, or give up its slot. Returns whether it is replaced."""
    policy = ctx.spec_of(task).task.restart
    lost = task.status.state in WITH_ITS_NODE
    verdict = Verdict(True)  # one that ended with its node does not count, and is replaced unless its condition is none
    if not lost or policy.condition is RestartCondition.NONE:
        verdict = judge(task, policy, slot.tasks, ctx.service.revision, job=ctx.is_job)
    how = end_text(task)
    if not verdict.restart:
        work.stop(task, ReasonCode.NOT_RESTARTED, f"{how} and is not restarted: {verdict.text}")
        work.given_up = work.given_up or task
        return False
    at_once = lost or ctx.place_of(task) is NodeCondition.DRAINED
    delay_s = 0.0 if at_once else delay_before_s(task, policy)
    text = f"replaces {short(task.id)}, which {how}"
    text += f"; starts after {delay_s:g} s" if delay_s else ""
    text += f"; {verdict.text}" if verdict.text else ""
    new = new_task(
        ctx,
        slot,
        because(ReasonCode.NODE_DOWN if lost else ReasonCode.RESTARTED, text, task),
        origin=Origin.LOSS if lost else Origin.RESTART,
        restarts=kept_restarts(ctx, task) if lost else restarts_after(task, ctx.service.revision, policy),
        start_after=Instant(ctx.now + delay_s) if delay_s else NEVER,
    )
    work.stop(task, ReasonCode.RESTARTED, f"{how}; {short(new.object.id)} replaces it")
    work.changes.append(new)
    return True


# --- several tasks that could serve --------------------------------------------------------------------------------
def drop_surplus(ctx: ServiceContext, good: list[Task], work: Repair) -> list[Task]:
    """Keep one task of the current spec, and one of an older spec until the former runs. Returns the kept ones.

    If a start-first step finds no room beside the old task, it continues once the order is changed to stop-first.
    """
    if len(good) < 2:
        return good
    fresh = [task for task in good if ctx.is_clean(task)]
    stale = [task for task in good if task not in fresh]
    best, old = best_of(fresh), best_of(stale)
    if best is not None and (best.status.state is TaskState.RUNNING or _goes_before(ctx, best)):
        code, word = (ReasonCode.ROLLED_BACK, "rolled back") if ctx.rolling_back else (ReasonCode.UPDATED, "updated")
        how = "runs in its slot" if best.status.state is TaskState.RUNNING else "takes its place"
        for task in stale:
            work.stop(task, code, f"{word}: {short(best.id)} {how}")
        old, stale = None, []
    for kept, others in ((best, fresh), (old, stale)):
        if kept is not None:
            stop_others(kept, others, work)
    return [kept for kept in (best, old) if kept is not None]


def stop_others(kept: Task, tasks: Iterable[Task], work: Repair) -> None:
    """Stop all tasks but the one that serves their slot."""
    for task in tasks:
        if task is not kept:
            work.stop(task, ReasonCode.SURPLUS, f"its slot has another task, {short(kept.id)}, which is kept")


def _drop_needless_replacements(ctx: ServiceContext, slot: Slot, good: list[Task], work: Repair) -> list[Task]:
    """Stop replacements that have no node yet, if the slot has an outdated task on a usable node. Return the other tasks.

    A replacement may need that task's port or volume, and would wait forever. The update replaces the task in its turn,
    unless it has tried the slot already.
    """
    old = best_of([task for task in good if task.is_on_node and not ctx.is_clean(task)]) if len(good) > 1 else None
    if old is None or is_tried(ctx, slot.tasks):
        return good
    needless = [it for it in good if it.origin in (Origin.LOSS, Origin.DRAIN) and it.status.state <= TaskState.PENDING]
    stop_others(old, needless, work)
    return [task for task in good if task not in needless]


def is_tried(ctx: ServiceContext, tasks: Iterable[Task]) -> bool:
    """Whether an update to the current revision has already replaced the slot's task.

    Restarts prove it too: they stay in the history longer than the update's own task.
    """
    return any(
        task.origin in (Origin.UPDATE, Origin.RESTART)
        and task.revision == ctx.service.revision
        and not _is_withdrawn(task)
        for task in tasks
    )


def _is_withdrawn(task: Task) -> bool:
    """Return whether the task was told to stop for a reason other than its failure, such as a node without its volume."""
    return not task.is_live and (task.status.state not in FAILURES or task.has_reason(ReasonCode.CONSTRAINT))


def _goes_before(ctx: ServiceContext, step: Task) -> bool:
    """Whether the old task must stop before this step of an update starts."""
    return step.origin is Origin.UPDATE and ctx.update_config.order is UpdateOrder.STOP_FIRST


def best_of(tasks: list[Task]) -> Task | None:
    """The task to keep among equals: the newest running one, or if none runs, the one that is furthest along."""
    if not tasks:
        return None
    runs = [task.status.state is TaskState.RUNNING for task in tasks]
    ranked = [
        (runs[position], task.desired >= TaskState.RUNNING, 0 if runs[position] else task.status.state, position)
        for position, task in enumerate(tasks)
    ]
    return tasks[max(ranked)[-1]]
