"""Replicated services: a number of slots with one task each, on any nodes that the scheduler chooses.

One planner decides on scaling, repair, restarts, updates and rollbacks, in this order, so that no two planners compete
for a slot. A change of one task plans one slot. The whole service is examined only when its spec has changed, when a
record has vanished, or during an update. The planner never deletes a record; the reaper does. It never lets a new task
start in a slot where another was told to stop and may still run.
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
from swarm.plan.services.context import ServiceContext, because
from swarm.plan.services.keys import ALL, SlotId, tasks_of
from swarm.plan.services.orchestrator import Orchestrator
from swarm.plan.services.repair import is_quiet
from swarm.plan.services.rollout import follow, repair_alone, roll
from swarm.plan.services.slots import Candidate, candidate, choose_removed, serves, slot_at, stop
from swarm.plan.services.successor import new_task
from swarm.plan.services.update import Rollout, SlotNeed, need_of_slot, ran_at
from swarm.plan.services.work import Work
from swarm.plan.slices import Slices


class ReplicatedPlanner(Orchestrator):
    """The planner `replicated`."""

    name = "replicated"

    def owns(self, service: Service) -> bool:
        return isinstance(service.spec.mode, Replicated)

    def owns_task(self, task: Task) -> bool:
        return task.slot >= 1 and task.job_iteration is None

    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Plan one slot. During an update, it is planned together with the others."""
        if ctx.is_updating:
            return slot_id
        if is_quiet(ctx, tasks_of(ctx.view, ctx.service.id, slot_id)):
            return None
        slot = slot_at(ctx, slot_id)
        return None if not slot.tasks or repair_alone(ctx, slot) else ALL

    def work(self, work: Work) -> Slices[None]:
        """Repair the slots that stay, update them, and scale the service."""
        while True:
            found = yield from survey(work, _replicas(work.ctx))
            surplus = found.serving - _replicas(work.ctx)
            removed = (yield from choose_removed(found.candidates.values(), surplus)) if surplus > 0 else []
            gone = frozenset(removed)
            waiting = deque(found.those_that(SlotNeed.UPDATE_LATER, but=gone))
            rollout = Rollout(slot_at, waiting, found.ran_at_max)
            repaired = found.those_that(SlotNeed.EXAMINE, but=gone)
            roll(work.ctx, rollout, [slot_at(work.ctx, slot_id) for slot_id in repaired], complete=True)
            last = yield from _fill(work, -surplus)
            yield from _empty(work, removed, f"the service was scaled down to {_replicas(work.ctx)}")
            unused = [slot_id for slot_id in found.needs[SlotNeed.VACANT] if int(slot_id) > last]
            yield from _empty(work, unused, "its slot is no longer used")
            if not work.ctx.is_updating:
                return
            yield from follow(work, rollout)


def _replicas(ctx: ServiceContext) -> int:
    assert isinstance(ctx.spec.mode, Replicated), "the planner was called for its own kind"
    return max(0, ctx.spec.mode.replicas)


def _fill(work: Work, missing: int) -> Slices[int]:
    """Create missing tasks in the lowest free slots. Returns the number of the last one.

    Where old tasks are still stopping, the new one waits as READY.
    """
    reason = because(ReasonCode.SCALED_UP, f"one of the {_replicas(work.ctx)} replicas that were asked for")
    changes: list[Change] = []
    number = 0
    while missing > 0:
        if work.draft.is_spent:
            work.draft.add(*changes)
            changes = []
            yield
        number += 1
        work.draft.slots_left -= 1
        slot = slot_at(work.ctx, str(number))
        if not serves(work.ctx, slot):
            changes.append(new_task(work.ctx, slot, reason))
            missing -= 1
            work.draft.changes_left -= 1
    work.draft.add(*changes)
    return number


def _empty(work: Work, slots: Iterable[SlotId], why: str) -> Slices[None]:
    """Remove all tasks of these slots. The reaper deletes their records once they have stopped."""
    reason = because(ReasonCode.SCALED_DOWN, why)
    for slot_id in slots:
        if work.draft.is_spent:
            yield
        work.draft.slots_left -= 1
        work.draft.spend(*(stop(task, reason, TaskState.REMOVE) for task in slot_at(work.ctx, slot_id).tasks))


# --- a look at all slots -------------------------------------------------------------------------------------------
@define(eq=False)
class Survey:
    """What the slots of a service need."""

    is_shrinking: bool
    """Whether slots may have to be removed."""
    needs: dict[SlotNeed, dict[SlotId, None]] = field(factory=lambda: {need: {} for need in SlotNeed})
    """The slots with each need, in order."""
    extra: dict[SlotId, int] = field(factory=dict)
    """How many tasks a slot has besides one, if it had not always one."""
    candidates: dict[SlotId, Candidate] = field(factory=dict)
    """The slots that serve, if some may have to be removed."""
    ran_at_max: Instant = NEVER

    @property
    def serving(self) -> int:
        """Number of slots that count towards the replicas."""
        return sum(len(slots) for need, slots in self.needs.items() if need is not SlotNeed.VACANT)

    def examine(self, ctx: ServiceContext, slot_id: SlotId) -> None:
        """Note what a slot needs now."""
        tasks = ctx.view.slots_of_service(ctx.service.id).get(Number(int(slot_id)), ())
        if len(tasks) != 1 or slot_id in self.extra:
            self.extra[slot_id] = len(tasks) - 1
        need = need_of_slot(ctx, tasks)
        if need is SlotNeed.EXAMINE and not serves(ctx, slot_at(ctx, slot_id)):
            need = SlotNeed.VACANT
        self.needs[need][slot_id] = None
        if ctx.is_updating:
            self.ran_at_max = max(self.ran_at_max, ran_at(ctx, tasks))
        if self.is_shrinking and need is not SlotNeed.VACANT:
            self.candidates[slot_id] = candidate(ctx, int(slot_id), tasks)

    def forget(self, slot_id: SlotId) -> SlotId:
        """Forget a slot that is examined again, and return it."""
        for found in self.needs.values():
            found.pop(slot_id, None)
        self.candidates.pop(slot_id, None)
        return slot_id

    def those_that(self, need: SlotNeed, but: Collection[SlotId] = ()) -> Iterator[SlotId]:
        """The slots with this need."""
        return (slot_id for slot_id in self.needs[need] if slot_id not in but)


def survey(work: Work, wanted: int) -> Slices[Survey]:
    """Examine all slots of the service, of which `wanted` should serve."""
    work.is_examining = True
    while True:
        numbers = list(work.ctx.view.slots_of_service(work.ctx.service.id))
        found = Survey(is_shrinking=len(numbers) > wanted)
        work.changed.clear()
        for slot_id in chain(map(str, numbers), map(found.forget, work.news())):
            if work.draft.slots_left <= 0:
                yield
            work.draft.slots_left -= 1
            found.examine(work.ctx, slot_id)
        tasks = sum(map(len, found.needs.values())) + sum(found.extra.values())
        # If a task was missed, the view is newer than the events seen so far.
        is_complete = tasks == work.ctx.view.count_tasks_of_service(work.ctx.service.id)
        if is_complete and (found.is_shrinking or found.serving <= wanted):
            work.is_examining = False
            return found
        yield
