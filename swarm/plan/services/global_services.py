"""Global services: one task on every suitable node. Each node is a slot.

The tasks of a silent node stay on record unchanged: they can run nowhere else, and are found running when the node
returns. A node that is drained, removed or no longer suitable loses its tasks. One that joins, returns or becomes
suitable gets a task of the current spec at once. Restarts and rolling updates work as for other services.

A task that stopped because of its node is replaced when the node accepts tasks again, whatever the restart condition.
Only a task that ended by itself and must not be restarted is not replaced.
"""

from __future__ import annotations

from itertools import islice

from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Global
from swarm.plan.services.context import ServiceContext, because
from swarm.plan.services.eligible import Standing, concerns, evict, standing_of
from swarm.plan.services.keys import ALL, ON_NODE, SlotId
from swarm.plan.services.orchestrator import Orchestrator
from swarm.plan.services.restart import end_text
from swarm.plan.services.rollout import follow, repair_alone, roll
from swarm.plan.services.slots import Slot, finished_task, slot_at, slot_of, stop
from swarm.plan.services.successor import new_task
from swarm.plan.services.update import Rollout, SlotNeed, need_of_slot, ran_at
from swarm.plan.services.work import Work
from swarm.plan.slices import Slices


class GlobalPlanner(Orchestrator):
    """The planner `global`."""

    name = "global"

    def owns(self, service: Service) -> bool:
        return isinstance(service.spec.mode, Global)

    def is_on_every_node(self, service: Service) -> bool:
        return True

    def owns_task(self, task: Task) -> bool:
        return task.slot == 0 and task.job_iteration is None

    def node_concerns(self, before: Node | None, after: Node | None) -> bool:
        return concerns(before, after)

    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Plan the task on one node. During an update, the node is planned together with the others."""
        slot = _settled(ctx, slot_at(ctx, slot_id))
        if ctx.is_updating:
            return slot_id  # also without a slot: if a step's node is gone, the next step takes its turn
        return None if slot is None or repair_alone(ctx, slot) else ALL

    def work(self, work: Work) -> Slices[None]:
        """Plan every node, and every removed node that still has tasks."""
        while True:
            ctx, rollout = work.ctx, Rollout(_usable_slot_at)
            work.changed.clear()
            slots: list[Slot] = []
            on_nodes = ctx.tasks_by_node()
            ctx.draft.slots_left -= len(on_nodes)
            for position, (node_id, tasks) in enumerate(on_nodes.items()):
                if ctx.draft.changes_left <= 0:  # the remaining nodes one by one, then all of them again
                    for left in islice(on_nodes, position, None):
                        ctx.plan_again(ON_NODE + left)
                    return ctx.plan_again(ALL)
                slot = _settled(ctx, slot_of(ctx.service.id, ON_NODE + node_id, tasks))
                if slot is None:
                    continue
                rollout.ran_at_max = max(rollout.ran_at_max, ran_at(ctx, slot.tasks))
                need = need_of_slot(ctx, slot.tasks)
                if need is SlotNeed.UPDATE_LATER:
                    rollout.waiting.append(slot.id)
                elif need is SlotNeed.EXAMINE:
                    slots.append(slot)
            roll(ctx, rollout, slots, complete=True)
            if not ctx.is_updating:
                return None
            yield from follow(work, rollout)


def _usable_slot_at(ctx: ServiceContext, slot_id: SlotId) -> Slot | None:
    """The slot, if its node may have a task. Changes nothing, unlike `_settled`: one turn may read a slot twice."""
    slot = slot_at(ctx, slot_id)
    return slot if standing_of(ctx, ctx.view.node(slot.node)) in (Standing.OPEN, Standing.CLOSED) else None


def _settled(ctx: ServiceContext, slot: Slot) -> Slot | None:
    """Evict from a node or create a task there. Returns the slot if it needs the usual repair and update."""
    standing = standing_of(ctx, ctx.view.node(slot.node))
    if evict(ctx, slot, standing):
        return None
    if standing in (Standing.SILENT, Standing.PAUSED):
        _give_up_ended(ctx, slot, standing)
        return None
    if slot.live or _finished(ctx, slot):
        return slot
    if standing is Standing.OPEN:
        reason = because(ReasonCode.SCALED_UP, f"one on every node: node {ctx.name_of(slot.node)} had none")
        ctx.draft.spend(new_task(ctx, slot, reason))
    return None


def _give_up_ended(ctx: ServiceContext, slot: Slot, standing: Standing) -> None:
    """Give up tasks that ended on a node where none may start now. The next one comes when it accepts tasks again."""
    word = "paused" if standing is Standing.PAUSED else "not ready"
    where = f"node {ctx.name_of(slot.node)} is {word}"
    ctx.draft.spend(
        *(
            stop(task, because(ReasonCode.NODE_PAUSED, f"{end_text(task)}; not restarted while {where}"))
            for task in slot.live
            if task.status.state.is_terminal
        ),
    )


def _finished(ctx: ServiceContext, slot: Slot) -> bool:
    newest = slot.newest
    gave_up = newest is not None and newest.has_reason(ReasonCode.NOT_RESTARTED)
    return gave_up and finished_task(ctx, slot) is not None
