"""Combines the repairs and update steps for a service's slots into one plan, and groups them into transactions.

`advance_rollout` first repairs slots (see `repair.py`), then asks `update.py` which slots to replace next. It is first
called after a scan of every slot. `follow_rollout` then takes the remaining steps and examines only the slots involved,
so an update of 100,000 slots scans all of them only at its start and its end.

Two rules determine which changes are committed together. Terminated tasks are committed with the update status, so that
each failure is counted exactly once. The status is committed with the steps it starts, so that a plan based on an
outdated spec is rejected as a whole.
"""

from __future__ import annotations

from swarm.model.changes import Change
from swarm.model.objects import Task
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.keys import FULL_RESCAN_SLOT, RESUME_SLOT, SERVICE_ITSELF_SLOT, SlotId
from swarm.plan.services.members import pace_member_stops
from swarm.plan.services.readiness import find_failed_prefetch, reject_update_step
from swarm.plan.services.repair import compute_repair, is_update_attempted
from swarm.plan.services.slots import Slot, is_slot_serving
from swarm.plan.services.stranded import renew_stranded_task
from swarm.plan.services.successor import SlotRepair, choose_replacement_revision
from swarm.plan.services.update import (
    Rollout,
    SlotNeed,
    UpdateStep,
    classify_slot,
    fails_update_late,
    get_latest_update_task_start,
    is_slot_busy,
    is_slot_dirty,
    is_unplaced_slot,
    plan_update,
    replace_slot,
)
from swarm.plan.services.work import ServiceWork
from swarm.plan.slices import Slices


def repair_single_slot(ctx: ServiceContext, slot: Slot) -> bool:
    """Repair a slot outside of an update. Return False if the whole service must be scanned instead."""
    if any(task.is_live and fails_update_late(ctx, task) for task in slot.tasks):
        return False
    renewal = _replace_outdated_pending_task(ctx, slot)
    if renewal is None and (not is_slot_serving(ctx, slot) or _needs_update(ctx, slot)):
        return False
    ctx.draft.add(*(renewal or _compute_paced_repair(ctx, slot)).changes)
    return True


def _compute_paced_repair(ctx: ServiceContext, slot: Slot) -> SlotRepair:
    repair = compute_repair(ctx, slot)
    repair.changes = pace_member_stops(ctx, repair.changes)
    return repair if repair.changes else SlotRepair()


def advance_rollout(ctx: ServiceContext, rollout: Rollout, slots: list[Slot], *, is_full_scan: bool) -> bool:
    """Repair these slots, then advance the rolling update. Return True if no known work remains.

    `is_full_scan` means that every slot of the service has been examined.
    """
    draft, under_way = ctx.draft, ctx.is_updating
    touched: set[str] = set()
    ended: list[Task] = []
    is_image_missing = False
    transaction: list[Change] = []
    for position, slot in enumerate(slots):
        if draft.changes_left <= 0:
            if is_full_scan:  # requeue individually, since repeated full scans would take quadratic time
                draft.again.update((remaining.key, None) for remaining in slots[position:])
            break
        slot_repair = (
            _replace_outdated_pending_task(ctx, slot)
            or _record_failed_pull(ctx, slot)
            or _compute_paced_repair(ctx, slot)
        )
        is_image_missing |= slot_repair.is_image_missing
        if slot_repair.changes:
            draft.changes_left -= 1
            touched.add(slot.key)
            if under_way or _needs_update(ctx, slot):
                draft.again[slot.key] = None
        # Failures during an update must commit with the update status, so that each is counted exactly once.
        if any(under_way or fails_update_late(ctx, task) for task in slot_repair.ended):
            ended += slot_repair.ended
            transaction += slot_repair.changes
        else:
            draft.add(*slot_repair.changes)
    if draft.changes_left > 0:
        step = plan_update(
            ctx, rollout, slots, ended, touched, is_full_scan=is_full_scan, is_image_missing=is_image_missing
        )
        transaction += step.changes
        begun = _start_update_steps(ctx, rollout, step, transaction)
    else:
        # The budget is spent, so no new step starts. The terminations handled here must still be counted now, because
        # they will not be seen again.
        transaction += plan_update(
            ctx, Rollout(rollout.slot_at), [], ended, touched, is_full_scan=False, is_image_missing=is_image_missing
        ).changes
        ctx.plan_again(FULL_RESCAN_SLOT if is_full_scan else SERVICE_ITSELF_SLOT)
        # Repaired slots return through their keys; the others wait for the next examination.
        step, begun = UpdateStep(later=[slot for slot in slots if slot.key not in touched]), []
    draft.add(*transaction)
    rollout.later = {slot.id for slot in step.later}
    rollout.open.update([slot.id for slot in slots], begun)
    rollout.busy.update([slot.id for slot in slots if is_slot_busy(ctx, slot.tasks)], begun)
    return step.is_done


def follow_rollout(work: ServiceWork, rollout: Rollout) -> Slices[None]:
    """Advance an update as its slots change. Return when the whole service must be scanned again."""
    is_done = False
    while not is_done:
        yield from work.wait_for_changes()
        ctx, changed = work.ctx, work.pop_changed_slots()
        examined = changed.union(rollout.open if SERVICE_ITSELF_SLOT in changed else rollout.later) - {
            SERVICE_ITSELF_SLOT
        }
        slots: list[Slot] = []
        for slot_id in sorted(examined, key=lambda id: (len(id), id)):
            slot = rollout.slot_at(ctx, slot_id)
            if slot is None or not slot.tasks:
                continue
            if not is_slot_serving(ctx, slot):
                return
            rollout.ran_at_max = max(rollout.ran_at_max, get_latest_update_task_start(ctx, slot.tasks))
            need = classify_slot(ctx, slot.tasks)
            if need is SlotNeed.EXAMINE or (need is SlotNeed.UPDATE_LATER and slot_id in rollout.open):
                slots.append(slot)
        rollout.open -= examined
        rollout.busy -= examined
        is_done = advance_rollout(ctx, rollout, slots, is_full_scan=False)


def _start_update_steps(ctx: ServiceContext, rollout: Rollout, step: UpdateStep, changes: list[Change]) -> list[SlotId]:
    """Replace the tasks of the slots that are next in the rolling update. Return the IDs of the slots that were handled."""
    draft, more = ctx.draft, step.more
    draft.changes_left -= len(step.start)
    for slot in step.start:
        changes += pace_member_stops(ctx, replace_slot(ctx, slot))
    begun = [slot.id for slot in step.start]
    started = frozenset(begun)
    while more and rollout.waiting:
        if draft.changes_left <= 0:
            ctx.plan_again(RESUME_SLOT)  # resume here, since a full rescan would be too expensive
            break
        draft.changes_left -= 1
        slot_id = rollout.waiting.popleft()
        if slot_id in started:
            continue  # it needed attention after it was queued, and the view does not show its new task yet
        begun.append(slot_id)
        next_slot = rollout.slot_at(ctx, slot_id)
        if next_slot is not None and classify_slot(ctx, next_slot.tasks) is SlotNeed.UPDATE_LATER:
            changes += replace_slot(ctx, next_slot)
            more -= 1
        else:
            # This slot was already handled elsewhere and may get no further events. Replan it, so that it does not
            # count as a started step.
            ctx.plan_again(slot_id)
    return begun


def _replace_outdated_pending_task(ctx: ServiceContext, slot: Slot) -> SlotRepair | None:
    """Replace an outdated task that is still waiting for a node, so that it does not compete for capacity with the
    tasks that the update creates.
    """
    if renewal := renew_stranded_task(ctx, slot):
        return renewal
    if ctx.is_halted or not is_unplaced_slot(slot.live) or not is_slot_dirty(ctx, slot):
        return None
    if choose_replacement_revision(ctx, slot.live[0]) != ctx.service.revision:
        return None  # the old task may still find a node, whereas the new one cannot start
    return SlotRepair(replace_slot(ctx, slot))


def _record_failed_pull(ctx: ServiceContext, slot: Slot) -> SlotRepair | None:
    """Fail the slot's update step, once, if its node could not pull the new image."""
    old = find_failed_prefetch(ctx, slot.tasks) if ctx.is_updating else None
    return reject_update_step(ctx, slot, old) if old is not None and _needs_update(ctx, slot) else None


def _needs_update(ctx: ServiceContext, slot: Slot) -> bool:
    """Return True if an update must replace the slot's task, either now or after a repair."""
    return is_slot_dirty(ctx, slot) and not is_update_attempted(ctx, slot.tasks) and not ctx.is_halted
