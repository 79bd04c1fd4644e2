"""Orchestrates replicated services, which have a fixed number of slots with one task each, on nodes that the scheduler
chooses.

A single planner handles scaling, repairs, restarts, updates and rollbacks, in that order, so that no two planners
compete for a slot. A change to one task replans one slot. The whole service is scanned only when its spec has changed,
when a task record has disappeared, or during an update. The planner never deletes records; that is the reaper's job. It
never starts a new task in a slot where another task was asked to stop but may still be running.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from itertools import chain

from attrs import define, field

from swarm.model.changes import Change
from swarm.model.ids import Instant
from swarm.model.ids import Slot as Number
from swarm.model.objects import NEVER, Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Replicated
from swarm.model.states import TaskState
from swarm.plan.services.context import ServiceContext, make_task_reason
from swarm.plan.services.keys import FULL_RESCAN_SLOT, SlotId, list_slot_tasks
from swarm.plan.services.members import has_members, pace_member_stops
from swarm.plan.services.orchestrator import Orchestrator
from swarm.plan.services.repair import is_slot_settled
from swarm.plan.services.rollout import advance_rollout, follow_rollout, repair_single_slot
from swarm.plan.services.slots import (
    RemovalCandidate,
    build_removal_candidate,
    choose_slots_to_remove,
    is_slot_serving,
    load_slot,
    make_stop_change,
)
from swarm.plan.services.successor import choose_vacant_slot_revision, make_task_creation_change
from swarm.plan.services.update import Rollout, SlotNeed, classify_slot, get_latest_update_task_start
from swarm.plan.services.work import ServiceWork
from swarm.plan.slices import Slices


class ReplicatedPlanner(Orchestrator):
    """The `replicated` planner, which orchestrates replicated services."""

    name = "replicated"

    def owns(self, service: Service) -> bool:
        return isinstance(service.spec.mode, Replicated)

    def owns_task(self, task: Task) -> bool:
        return task.slot >= 1 and task.job_iteration is None and task.one_off is None

    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Plan one slot. During an update, the slot is instead planned together with the service's other slots."""
        if ctx.is_updating:
            return slot_id
        if is_slot_settled(ctx, list_slot_tasks(ctx.view, ctx.service.id, slot_id)):
            return None
        slot = load_slot(ctx, slot_id)
        return None if not slot.tasks or repair_single_slot(ctx, slot) else FULL_RESCAN_SLOT

    def work(self, work: ServiceWork) -> Slices[None]:
        """Repair and update the slots that the service keeps, then scale the service up or down."""
        while True:
            scan = yield from scan_slots(work, _get_desired_replicas(work.ctx))
            surplus = scan.serving_count - _get_desired_replicas(work.ctx)
            # Choose the slots to remove first, so that no repair or update step is spent on them.
            removed = (yield from choose_slots_to_remove(scan.candidates.values(), surplus)) if surplus > 0 else []
            if has_members(work.ctx):  # members know each other by their numbers
                removed = sorted(scan.candidates, key=int, reverse=True)[: len(removed)]
            removed_ids = frozenset(removed)
            waiting = deque(scan.iter_slots_needing(SlotNeed.UPDATE_LATER, excluded=removed_ids))
            rollout = Rollout(load_slot, waiting, scan.ran_at_max)
            repaired = scan.iter_slots_needing(SlotNeed.EXAMINE, excluded=removed_ids)
            advance_rollout(
                work.ctx, rollout, [load_slot(work.ctx, slot_id) for slot_id in repaired], is_full_scan=True
            )
            last = yield from _create_missing_tasks(work, -surplus)
            yield from _remove_slot_tasks(
                work, removed, f"the service was scaled down to {_get_desired_replicas(work.ctx)}"
            )
            unused = [slot_id for slot_id in scan.needs[SlotNeed.VACANT] if int(slot_id) > last]
            yield from _remove_slot_tasks(work, unused, "the slot is no longer used")
            if not work.ctx.is_updating:
                return
            yield from follow_rollout(work, rollout)


def _get_desired_replicas(ctx: ServiceContext) -> int:
    assert isinstance(ctx.spec.mode, Replicated), "this planner handles only replicated services"
    return max(0, ctx.spec.mode.replicas)


def _create_missing_tasks(work: ServiceWork, missing_count: int) -> Slices[int]:
    """Create the missing tasks in the lowest free slots. Return the number of the last slot that was filled.

    In a slot whose old tasks are still stopping, the new task waits with the desired state READY.
    """
    reason = make_task_reason(ReasonCode.SCALED_UP, f"one of {_get_desired_replicas(work.ctx)} desired replicas")
    changes: list[Change] = []
    number = 0
    while missing_count > 0:
        if work.draft.is_budget_spent:
            work.draft.add(*changes)
            changes = []
            yield
        number += 1
        work.draft.slots_left -= 1
        slot = load_slot(work.ctx, str(number))
        if not is_slot_serving(work.ctx, slot):
            revision = choose_vacant_slot_revision(work.ctx, slot) if slot.tasks else None
            changes.append(make_task_creation_change(work.ctx, slot, reason, revision=revision))
            missing_count -= 1
            work.draft.changes_left -= 1
    work.draft.add(*changes)
    return number


def _remove_slot_tasks(work: ServiceWork, slots: Iterable[SlotId], reason_text: str) -> Slices[None]:
    """Remove all tasks of these slots. The reaper deletes their records once they have stopped."""
    reason = make_task_reason(ReasonCode.SCALED_DOWN, reason_text)
    for slot_id in slots:
        if work.draft.is_budget_spent:
            yield
        work.draft.slots_left -= 1
        tasks = load_slot(work.ctx, slot_id).tasks
        stops: list[Change] = [make_stop_change(task, reason, TaskState.REMOVE) for task in tasks]
        work.draft.add_slot_changes(*pace_member_stops(work.ctx, stops))


# --- scanning all slots --------------------------------------------------------------------------------------------
@define(eq=False)
class SlotScan:
    """The result of scanning a service's slots, grouped by what each slot needs."""

    is_shrinking: bool
    """Whether slots may have to be removed."""
    needs: dict[SlotNeed, dict[SlotId, None]] = field(factory=lambda: {need: {} for need in SlotNeed})
    """The slot IDs grouped by the action that the slot needs (`SlotNeed`), in scan order."""
    extra: dict[SlotId, int] = field(factory=dict)
    """The number of tasks beyond the expected single task, by slot (-1 for an empty slot). Slots that have had exactly
    one task throughout the scan are omitted.
    """
    candidates: dict[SlotId, RemovalCandidate] = field(factory=dict)
    """The candidates for removal, one for each slot that counts as a replica. Collected only if the service may be
    scaling down.
    """
    ran_at_max: Instant = NEVER

    @property
    def serving_count(self) -> int:
        """The number of slots that count toward the replica count."""
        return sum(len(slots) for need, slots in self.needs.items() if need is not SlotNeed.VACANT)

    def examine(self, ctx: ServiceContext, slot_id: SlotId) -> None:
        """Record what a slot currently needs."""
        tasks = ctx.view.slots_of_service(ctx.service.id).get(Number(int(slot_id)), ())
        if len(tasks) != 1 or slot_id in self.extra:
            self.extra[slot_id] = len(tasks) - 1
        need = classify_slot(ctx, tasks)
        if need is SlotNeed.EXAMINE and not is_slot_serving(ctx, load_slot(ctx, slot_id)):
            need = SlotNeed.VACANT
        self.needs[need][slot_id] = None
        if ctx.is_updating:
            self.ran_at_max = max(self.ran_at_max, get_latest_update_task_start(ctx, tasks))
        if self.is_shrinking and need is not SlotNeed.VACANT:
            self.candidates[slot_id] = build_removal_candidate(ctx, int(slot_id), tasks)

    def forget(self, slot_id: SlotId) -> SlotId:
        """Discard a slot's results so that it can be examined again, and return its ID."""
        for slot_ids in self.needs.values():
            slot_ids.pop(slot_id, None)
        self.candidates.pop(slot_id, None)
        return slot_id

    def iter_slots_needing(self, need: SlotNeed, excluded: Collection[SlotId] = ()) -> Iterator[SlotId]:
        """Return an iterator over the IDs of the slots classified as `need`, except those in `excluded`."""
        return (slot_id for slot_id in self.needs[need] if slot_id not in excluded)


def scan_slots(work: ServiceWork, desired_replicas: int) -> Slices[SlotScan]:
    """Scan all slots of the service and classify them, yielding between slices of work."""
    work.is_examining = True
    while True:
        numbers = list(work.ctx.view.slots_of_service(work.ctx.service.id))
        scan = SlotScan(is_shrinking=len(numbers) > desired_replicas)
        work.changed.clear()
        for slot_id in chain(map(str, numbers), map(scan.forget, work.drain_changed_slots())):
            if work.draft.slots_left <= 0:
                yield
            work.draft.slots_left -= 1
            scan.examine(work.ctx, slot_id)
        tasks = sum(map(len, scan.needs.values())) + sum(scan.extra.values())
        # If the task counts differ, the view is ahead of the events seen so far, and the scan must be repeated.
        is_complete = tasks == work.ctx.view.count_tasks_of_service(work.ctx.service.id)
        if is_complete and (scan.is_shrinking or scan.serving_count <= desired_replicas):
            work.is_examining = False
            return scan
        yield
