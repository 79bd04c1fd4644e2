"""Applies the rule of `plan/members/quorum.py` to the orchestrator's changes, so that members stop one at a time. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.changes import Advance, Change
from swarm.model.ids import Instant
from swarm.model.objects import Task
from swarm.model.readiness import ELECTION_S_MAX
from swarm.model.states import TaskState
from swarm.plan.members.quorum import RECHECK_S, build_stop_guard, find_stop_obstacle, is_member_task, is_working_member
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.keys import FULL_RESCAN_SLOT, make_slot_key
from swarm.plan.services.slots import Slot


def has_members(ctx: ServiceContext) -> bool:
    """Return True if the service has members, including former ones that an update has yet to replace."""
    return ctx.spec.members is not None or ctx.scan_once(_has_former_members)


def _has_former_members(ctx: ServiceContext) -> bool:
    if all(revision.spec.members is None for revision in ctx.view.revisions_of(ctx.service.id)):
        return False  # an ordinary service may have too many tasks to scan
    tasks = ctx.view.tasks_of_service(ctx.service.id)
    return any(task.is_live and is_member_task(ctx.view, ctx.service, task) for task in tasks)


def schedule_member_recheck(ctx: ServiceContext) -> None:
    ctx.draft.wake_at(make_slot_key(ctx.service.id, FULL_RESCAN_SLOT), Instant(ctx.now + RECHECK_S))


def pace_member_stops(ctx: ServiceContext, changes: list[Change]) -> list[Change]:
    """Return one slot's changes, or none if they would stop a member too early."""
    if not has_members(ctx):
        return changes
    stops = (it for it in changes if isinstance(it, Advance) and (it.desired or 0) >= TaskState.SHUTDOWN)
    for task in filter(None, (ctx.view.task(stop.task_id) for stop in stops)):
        guard = build_stop_guard(ctx.view, task)
        is_blocked = find_stop_obstacle(ctx.view, task, ctx.now)
        if guard or is_blocked:
            schedule_member_recheck(ctx)  # the store may also refuse the guard
            if is_blocked or ctx.has_stopped_member:
                return []
            ctx.has_stopped_member = True
            return [*changes, *guard]
    return changes


def choose_members_to_update(ctx: ServiceContext, outdated: Sequence[Slot], *, is_busy: bool) -> list[Slot]:
    """Return the outdated slots that an update replaces now, whatever its parallelism."""
    if outdated:
        schedule_member_recheck(ctx)
    # A member whose node does not respond would stop only when the node returns, at a time that nobody has checked.
    reachable = [slot for slot in outdated if not any(_is_out_of_reach(ctx, task) for task in slot.live)]
    # One member at a time, and first one that may stop.
    if not is_busy:
        return sorted(reachable, key=lambda slot: _rank_slot(ctx, slot))[:1]
    # The new member is still starting.
    steps = [task for task in ctx.view.tasks_of_service(ctx.service.id) if task.is_live and ctx.is_update_step(task)]
    if any(abs(ctx.now - task.created_at) < ELECTION_S_MAX for task in steps):
        return []
    # The new member may need the others for a quorum. Those that the update has not broken itself lose nothing.
    return [slot for slot in reachable if all(_was_broken_before_update(ctx, task) for task in slot.live)]


def _rank_slot(ctx: ServiceContext, slot: Slot) -> tuple[bool, bool]:
    is_blocked = any(find_stop_obstacle(ctx.view, task, ctx.now) for task in slot.live)
    return is_blocked, any(is_working_member(ctx.view, task) for task in slot.live)


def _was_broken_before_update(ctx: ServiceContext, task: Task) -> bool:
    status, member = ctx.service.update_status, task.status.member
    since = member.since if member is not None and member.was_ready else task.created_at
    return status is not None and since < status.started_at and not is_working_member(ctx.view, task)


def _is_out_of_reach(ctx: ServiceContext, task: Task) -> bool:
    node = ctx.view.node(task.node_id)
    return task.is_up and node is not None and node.status.state.is_unreachable
