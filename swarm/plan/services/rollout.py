"""Repairs and updates a service's slots in one plan, and turns the decisions on them into groups of changes.

`roll` first repairs slots (`repair.py`), then asks `update.py` which slots to replace next. It begins with a service of
which every slot was examined. `follow` takes the next steps and examines only the slots involved. So an update of 100,000
slots examines all of them only when it begins and when it ends.

Two rules decide which changes commit together. Ended tasks commit with the update's status, so that each failure is
counted exactly once. The status commits with the steps that it starts, so that a plan for an outdated spec is refused as a
whole.
"""

from __future__ import annotations

from swarm.model.changes import Change
from swarm.model.objects import Task
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.keys import ALL, ITSELF, NEXT, SlotId
from swarm.plan.services.repair import is_tried, repair
from swarm.plan.services.slots import Slot, serves
from swarm.plan.services.successor import Repair
from swarm.plan.services.update import (
    Rollout,
    SlotNeed,
    UpdateStep,
    has_no_place,
    is_busy_step,
    is_dirty,
    need_of_slot,
    plan_update,
    ran_at,
    replace_slot,
)
from swarm.plan.services.work import Work
from swarm.plan.slices import Slices


def repair_alone(ctx: ServiceContext, slot: Slot) -> bool:
    """Repair a slot outside of an update. Returns False if the whole service has to be examined instead."""
    mend = _renew(ctx, slot)
    if mend is None and (not serves(ctx, slot) or _may_be_updated(ctx, slot)):
        return False
    ctx.draft.add(*(mend or repair(ctx, slot)).changes)
    return True


def roll(ctx: ServiceContext, rollout: Rollout, slots: list[Slot], *, complete: bool) -> bool:
    """Repair these slots, then continue the update. Returns whether nothing is left to do, as far as is known.

    With `complete`, every slot of the service was examined.
    """
    draft, under_way = ctx.draft, ctx.is_updating
    touched: set[str] = set()
    ended: list[Task] = []
    together: list[Change] = []
    for position, slot in enumerate(slots):
        if draft.changes_left <= 0:
            if complete:  # one by one: examining all of them again each time would take quadratic time
                draft.again.update((left.key, None) for left in slots[position:])
            break
        mend = _renew(ctx, slot) or repair(ctx, slot)
        if mend.changes:
            draft.changes_left -= 1
            touched.add(slot.key)
            if under_way or _may_be_updated(ctx, slot):
                draft.again[slot.key] = None
        if under_way and mend.ended:
            ended += mend.ended
            together += mend.changes
        else:
            draft.add(*mend.changes)
    if draft.changes_left > 0:
        step = plan_update(ctx, rollout, slots, ended, touched, complete=complete)
        together += step.changes
        begun = _start(ctx, rollout, step, together)
    else:
        # Nothing new starts, but the ends handled here must be counted now, since they are not seen again.
        together += plan_update(ctx, Rollout(rollout.slot_at), [], ended, touched, complete=False).changes
        ctx.plan_again(ALL if complete else ITSELF)
        # Repaired slots return through their keys; the others wait for the next examination.
        step, begun = UpdateStep(later=[slot for slot in slots if slot.key not in touched]), []
    draft.add(*together)
    rollout.later = {slot.id for slot in step.later}
    rollout.open.update([slot.id for slot in slots], begun)
    rollout.busy.update([slot.id for slot in slots if any(is_busy_step(ctx, task) for task in slot.tasks)], begun)
    return step.is_done


def follow(work: Work, rollout: Rollout) -> Slices[None]:
    """Continue an update as its slots change. Ends when the whole service has to be examined."""
    is_done = False
    while not is_done:
        yield from work.rest()
        ctx, named = work.ctx, work.take_changed()
        examined = named.union(rollout.open if ITSELF in named else rollout.later) - {ITSELF}
        slots: list[Slot] = []
        for slot_id in sorted(examined, key=lambda id: (len(id), id)):
            slot = rollout.slot_at(ctx, slot_id)
            if slot is None or not slot.tasks:
                continue
            if not serves(ctx, slot):
                return
            rollout.ran_at_max = max(rollout.ran_at_max, ran_at(ctx, slot.tasks))
            need = need_of_slot(ctx, slot.tasks)
            if need is SlotNeed.EXAMINE or (need is SlotNeed.UPDATE_LATER and slot_id in rollout.open):
                slots.append(slot)
        rollout.open -= examined
        rollout.busy -= examined
        is_done = roll(ctx, rollout, slots, complete=False)


def _start(ctx: ServiceContext, rollout: Rollout, step: UpdateStep, changes: list[Change]) -> list[SlotId]:
    """Replace the slots that the update starts now. Returns those that it has handled."""
    draft, more = ctx.draft, step.more
    draft.changes_left -= len(step.start)
    for slot in step.start:
        changes += replace_slot(ctx, slot)
    begun = [slot.id for slot in step.start]
    while more and rollout.waiting:
        if draft.changes_left <= 0:
            ctx.plan_again(NEXT)  # not the whole service: too much to examine
            break
        draft.changes_left -= 1
        begun.append(rollout.waiting.popleft())
        next_slot = rollout.slot_at(ctx, begun[-1])
        if next_slot is not None and need_of_slot(ctx, next_slot.tasks) is SlotNeed.UPDATE_LATER:
            changes += replace_slot(ctx, next_slot)
            more -= 1
        else:
            # Already handled elsewhere, and perhaps without further events: it must not count as a begun step.
            ctx.plan_again(begun[-1])
    return begun


def _renew(ctx: ServiceContext, slot: Slot) -> Repair | None:
    """Replaces an outdated task that waits for a node, so that it takes no node from a step of the update."""
    if ctx.is_halted or not has_no_place(slot.live) or not is_dirty(ctx, slot):
        return None
    return Repair(replace_slot(ctx, slot))


def _may_be_updated(ctx: ServiceContext, slot: Slot) -> bool:
    """Whether an update must replace the slot's task, now or after a repair."""
    return is_dirty(ctx, slot) and not is_tried(ctx, slot.tasks) and not ctx.is_halted
