"""Orchestrates global services, which run one task on every eligible node. Each node is a slot.

The task records of an unresponsive node are left unchanged, because the tasks cannot run elsewhere and may still be
running when the node returns. A node that is drained, removed or no longer eligible loses its tasks. A node that joins,
returns or becomes eligible immediately gets a task with the current spec. Restarts and rolling updates work as they do
for other services.

A task that was stopped because of its node is replaced when the node accepts tasks again, regardless of the restart
condition. The only task that is not replaced is one that exited on its own and must not be restarted.
"""

from __future__ import annotations

from itertools import islice

from swarm.model.objects import Node, Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import Global
from swarm.plan.services.context import ServiceContext, make_task_reason
from swarm.plan.services.eligible import NodeEligibility, affects_eligibility, evict_if_ineligible, get_node_eligibility
from swarm.plan.services.keys import FULL_RESCAN_SLOT, NODE_KEY_PREFIX, SlotId
from swarm.plan.services.orchestrator import Orchestrator
from swarm.plan.services.restart import describe_termination
from swarm.plan.services.rollout import advance_rollout, follow_rollout, repair_single_slot
from swarm.plan.services.slots import Slot, build_slot, find_finished_task, load_slot, make_stop_change
from swarm.plan.services.successor import choose_vacant_slot_revision, make_task_creation_change
from swarm.plan.services.update import Rollout, SlotNeed, classify_slot, get_latest_update_task_start
from swarm.plan.services.work import ServiceWork
from swarm.plan.slices import Slices


class GlobalPlanner(Orchestrator):
    """The `global` planner, which orchestrates global services."""

    name = "global"

    def owns(self, service: Service) -> bool:
        return isinstance(service.spec.mode, Global)

    def is_on_every_node(self, service: Service) -> bool:
        return True

    def owns_task(self, task: Task) -> bool:
        return task.slot == 0 and task.job_iteration is None and task.one_off is None

    def is_node_change_relevant(self, before: Node | None, after: Node | None) -> bool:
        return affects_eligibility(before, after)

    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Plan the service's task on one node. During an update, the node is instead planned together with all other nodes."""
        slot = _reconcile_node(ctx, load_slot(ctx, slot_id))
        if ctx.is_updating:
            return slot_id  # even without a slot: if a step's node is gone, the next step must start
        return None if slot is None or repair_single_slot(ctx, slot) else FULL_RESCAN_SLOT

    def work(self, work: ServiceWork) -> Slices[None]:
        """Plan the service on every node, including removed nodes that still have tasks."""
        while True:
            ctx, rollout = work.ctx, Rollout(_get_eligible_slot)
            work.changed.clear()
            slots: list[Slot] = []
            on_nodes = ctx.group_tasks_by_node()
            ctx.draft.slots_left -= len(on_nodes)
            for position, (node_id, tasks) in enumerate(on_nodes.items()):
                if ctx.draft.changes_left <= 0:  # requeue each remaining node, then the whole service
                    for remaining_id in islice(on_nodes, position, None):
                        ctx.plan_again(NODE_KEY_PREFIX + remaining_id)
                    return ctx.plan_again(FULL_RESCAN_SLOT)
                slot = _reconcile_node(ctx, build_slot(ctx.service.id, NODE_KEY_PREFIX + node_id, tasks))
                if slot is None:
                    continue
                rollout.ran_at_max = max(rollout.ran_at_max, get_latest_update_task_start(ctx, slot.tasks))
                need = classify_slot(ctx, slot.tasks)
                if need is SlotNeed.UPDATE_LATER:
                    rollout.waiting.append(slot.id)
                elif need is SlotNeed.EXAMINE:
                    slots.append(slot)
            advance_rollout(ctx, rollout, slots, is_full_scan=True)
            if not ctx.is_updating:
                return None
            yield from follow_rollout(work, rollout)


def _get_eligible_slot(ctx: ServiceContext, slot_id: SlotId) -> Slot | None:
    """Return the slot of a global service if the slot's node may run a task, otherwise None.

    Unlike `_reconcile_node`, this function has no side effects, because a slot may be read twice in one planner call.
    """
    slot = load_slot(ctx, slot_id)
    return (
        slot
        if get_node_eligibility(ctx, ctx.view.node(slot.node)) in (NodeEligibility.OPEN, NodeEligibility.CLOSED)
        else None
    )


def _reconcile_node(ctx: ServiceContext, slot: Slot) -> Slot | None:
    """Evict the slot's tasks or create its first task, as needed. Return the slot if it still needs the normal repair
    and update.
    """
    eligibility = get_node_eligibility(ctx, ctx.view.node(slot.node))
    if evict_if_ineligible(ctx, slot, eligibility):
        return None
    if eligibility in (NodeEligibility.SILENT, NodeEligibility.PAUSED):
        _release_terminated_tasks(ctx, slot, eligibility)
        return None
    if slot.live or _is_slot_finished(ctx, slot):
        return slot
    if eligibility is NodeEligibility.OPEN:
        reason = make_task_reason(
            ReasonCode.SCALED_UP, f"global service: node {ctx.get_node_name(slot.node)} had no task"
        )
        revision = choose_vacant_slot_revision(ctx, slot)
        ctx.draft.add_slot_changes(make_task_creation_change(ctx, slot, reason, revision=revision))
    return None


def _release_terminated_tasks(ctx: ServiceContext, slot: Slot, eligibility: NodeEligibility) -> None:
    """Mark terminated tasks as shut down on a node that cannot start tasks now. They are replaced once it accepts tasks
    again.
    """
    word = "paused" if eligibility is NodeEligibility.PAUSED else "not ready"
    where = f"node {ctx.get_node_name(slot.node)} is {word}"
    ctx.draft.add_slot_changes(
        *(
            make_stop_change(
                task,
                make_task_reason(ReasonCode.NODE_PAUSED, f"{describe_termination(task)}; not restarted while {where}"),
            )
            for task in slot.live
            if task.status.state.is_terminal
        ),
    )


def _is_slot_finished(ctx: ServiceContext, slot: Slot) -> bool:
    newest = slot.newest
    gave_up = newest is not None and newest.has_reason(ReasonCode.NOT_RESTARTED)
    return gave_up and find_finished_task(ctx, slot) is not None
