"""Tasks that have to leave their node, since it is drained or lost, or since they have a better one."""

from __future__ import annotations

from attrs import evolve

from swarm.model.objects import NEVER, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import Origin, RestartCondition, TaskState
from swarm.plan.services.context import NodeCondition, ServiceContext, because, short
from swarm.plan.services.restart import end_text
from swarm.plan.services.slots import Slot, given_up_task
from swarm.plan.services.successor import Repair, kept_restarts, new_task
from swarm.plan.volumes.placement import has_the_only_data


def must_move(ctx: ServiceContext, task: Task) -> bool:
    """Whether the task has to leave its node."""
    return is_sent_away(task) or ctx.place_of(task) is not NodeCondition.FINE


def is_sent_away(task: Task) -> bool:
    """Whether a task that is still wanted moves to a node with fewer tasks (`plan/rebalance.py`)."""
    return task.is_live and task.reason is not None and task.reason.code is ReasonCode.SURPLUS


def replace_moving(
    ctx: ServiceContext, slot: Slot, moving: list[Task], good: list[Task], replaced: bool, work: Repair
) -> None:
    """Replace tasks first, and stop them once the replacement runs. A node that returns earlier keeps its task.

    A running task of an older spec does not replace one of the current spec. An update tries each slot only once, so
    dropping its step here would leave the slot outdated permanently. A replacement that ended and may not be restarted
    is the last one: the restart policy also applies to tasks that move.
    """
    fresh = [task for task in good if ctx.is_clean(task)]
    final = given_up_task(ctx, slot, work.given_up)
    for task in reversed(moving):
        code, where = _cause(ctx, task)
        able = fresh if ctx.is_clean(task) else good
        if any(one.status.state is TaskState.RUNNING for one in able) or (
            able and task.status.state < TaskState.RUNNING
        ):
            work.stop(task, code, f"{where}; {short(able[-1].id)} serves its slot")
        elif able or replaced:
            next_one = able[-1] if able else None
            if next_one is not None and next_one.status.state < TaskState.ASSIGNED and next_one.status.error:
                error = f"{short(next_one.id)} cannot be placed: {next_one.status.error}"
                if ctx.stops_stuck(task.node_id):
                    work.stop(task, code, f"{where}; {error}")
                else:
                    work.wait(task, f"{where}; keeps running: {error}")
        elif may_not_move(ctx, task) and not is_sent_away(task):
            stay(ctx, task, "replaced", work)
        elif (is_alone := ctx.spec_of(task).at_most_one or ctx.spec.at_most_one) and _goes_with_its_data(ctx, task):
            work.wait(task, f"{where}; runs on until its data are elsewhere")
        elif final is None or final is task:
            move(ctx, slot, task, work, at_once=is_alone or task.status.state < TaskState.RUNNING)
            replaced = True
        elif final.status.state is TaskState.COMPLETE:
            work.stop(task, code, f"{where}; {short(final.id)} completed in its place")
        else:
            how = f"{short(final.id)} {end_text(final)} and is not restarted"
            work.wait(task, f"{where}; not moved again: {how}")


def move(ctx: ServiceContext, slot: Slot, task: Task, work: Repair, *, at_once: bool) -> None:
    """Create a replacement. The task stops `at_once`, or continues until the replacement runs."""
    code, where = _cause(ctx, task)
    reason = because(code, f"replaces {short(task.id)}: {where}", task)
    if is_sent_away(task):  # its code would send the new task away, too
        reason = evolve(reason, code=ReasonCode.PLACED, made=reason.text)
    new = new_task(
        ctx,
        slot,
        reason,
        stopping=(task,) if at_once else (),
        start_after=ctx.start_of(task) if task.desired is TaskState.READY else NEVER,
        origin=Origin.LOSS if code is ReasonCode.NODE_DOWN else Origin.DRAIN,
        restarts=kept_restarts(ctx, task),
    )
    work.changes.append(new)
    if at_once:
        work.stop(task, code, f"{where}; {short(new.object.id)} takes its place")


def _goes_with_its_data(ctx: ServiceContext, task: Task) -> bool:
    """Whether a running task stays until the planner `moves` stops it, since only its node has its data."""
    is_drained = ctx.place_of(task) is NodeCondition.DRAINED and not ctx.stops_stuck(task.node_id)
    return is_drained and task.status.state is TaskState.RUNNING and has_the_only_data(ctx.view, task)


def may_not_move(ctx: ServiceContext, task: Task) -> bool:
    """Whether the task's own spec asks for no restarts, which includes moves."""
    return ctx.spec_of(task).task.restart.condition is RestartCondition.NONE


def stay(ctx: ServiceContext, task: Task, what: str, work: Repair) -> None:
    """Without restarts, a drained task stops and is not `what`. A lost one stays: it may return with its node."""
    code, where = _cause(ctx, task)
    text = f"{where}; not {what}: its restart condition is none"
    if code is ReasonCode.NODE_DRAINED:
        work.stop(task, ReasonCode.NOT_RESTARTED, text)
    else:
        work.wait(task, f"{text}; waits for its node")


def _cause(ctx: ServiceContext, task: Task) -> tuple[ReasonCode, str]:
    """Why the task has to leave its node."""
    if is_sent_away(task) and task.reason is not None and ctx.place_of(task) is NodeCondition.FINE:
        return ReasonCode.SURPLUS, f"it {task.reason.text}"
    name = ctx.name_of(task.node_id)
    if ctx.place_of(task) is NodeCondition.DRAINED:
        return ReasonCode.NODE_DRAINED, f"node {name} is being drained"
    return ReasonCode.NODE_DOWN, f"node {name} is lost"
