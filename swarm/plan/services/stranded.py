"""Lets an update skip a slot whose node is lost while no other node has room for its task. Pure.

Such a slot is *stranded*. The update would wait indefinitely for the slot's *step*, the task that it creates there
(`update.py`). The slot therefore gets a pending task that has the new spec but is not a step, and the update continues
with the other slots. The scheduler places steps first, so this task cannot take the capacity that they need.

A replica with data of its own is never stranded. It may be a member of a replicated database, which would lose its
quorum if the update stopped a second member, so the update waits until the node returns.
"""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.model.ids import Slot as SlotNumber
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.specs import ProcessSpec, Replicated
from swarm.model.states import TaskOrigin, TaskState
from swarm.model.volumes.data_paths import list_written_paths
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.model.volumes.programs import parse_command_line
from swarm.plan.services.context import NodeCondition, ServiceContext, make_task_reason, shorten_id
from swarm.plan.services.order import has_exclusive_data
from swarm.plan.services.slots import Slot, build_slot
from swarm.plan.services.successor import SlotRepair, make_task_creation_change
from swarm.plan.volumes.local_state import list_local_state


def list_displaced_tasks(ctx: ServiceContext, slot: Slot) -> list[Task]:
    """Return the slot's pending tasks if its replica is stateless, was on a node before, and now cannot be scheduled."""
    usable = [task for task in slot.live if not _is_lost(ctx, task)]
    if any(task.node_id or not task.status.error or task.status.state > TaskState.PENDING for task in usable):
        return []
    placed = [task for task in slot.tasks if task.node_id]
    return usable if placed and not any(_has_own_data(ctx, task) for task in placed) else []


def find_lost_node(ctx: ServiceContext, slot: Slot) -> NodeId | None:
    """Return a lost node on which the slot has had a task. Removed nodes do not count, because they cannot return."""
    return next((it.node_id for it in reversed(slot.tasks) if _is_lost(ctx, it) and ctx.view.node(it.node_id)), None)


def count_stranded_replicas(ctx: ServiceContext) -> int:
    """Count the replicas, of any revision, that are missing only because nodes are lost."""
    id = ctx.service.id
    if not any(it.is_live and not it.node_id and it.status.error for it in ctx.view.tasks_of_service(id)):
        return 0  # the common case, as while a large service starts
    slots = [build_slot(id, str(number), tasks) for number, tasks in ctx.view.slots_of_service(id).items()]
    displaced = sum(1 for slot in slots if list_displaced_tasks(ctx, slot))
    return min(displaced, sum(1 for slot in slots if slot.live and find_lost_node(ctx, slot)))


def renew_stranded_task(ctx: ServiceContext, slot: Slot) -> SlotRepair | None:
    """Return the changes that give a stranded slot an up-to-date pending task for which the update does not wait.

    Return None if the slot needs no such change.
    """
    has_other_slots = isinstance(ctx.spec.mode, Replicated) and ctx.spec.mode.replicas > 1
    if not has_other_slots or ctx.is_halted or ctx.awaits_dependencies or ctx.spec.at_most_one:
        return None
    pending = list_displaced_tasks(ctx, slot)
    if all(ctx.is_clean(task) and task.origin is not TaskOrigin.UPDATE for task in pending):
        return None
    # A slot that has run elsewhere since the loss lacks a node for another reason, such as the new spec.
    last = [task for task in (*slot.tasks, *slot.live) if task.node_id][-1]
    if not _is_lost(ctx, last):
        return None
    text = f"replaces {shorten_id(last.id)}: node {ctx.get_node_name(last.node_id)} is lost"
    reason = make_task_reason(ReasonCode.NODE_DOWN, text, last)
    new = make_task_creation_change(ctx, slot, reason, stopping=pending, origin=TaskOrigin.LOSS)
    repair = SlotRepair()
    for task in pending:
        repair.stop(task, ReasonCode.UPDATED, f"{shorten_id(new.object.id)} waits for a node instead")
    repair.changes.append(new)
    return repair


def _is_lost(ctx: ServiceContext, task: Task) -> bool:
    return ctx.get_task_node_condition(task) is NodeCondition.LOST


def _has_own_data(ctx: ServiceContext, task: Task) -> bool:
    spec = ctx.spec_of(task)
    if isinstance(spec.task.runtime, ProcessSpec) and parse_command_line("", spec.task.runtime.command).server:
        return True  # a process has no mounts, so only its command shows that it is a database
    if list_written_paths(spec, task.slot) != list_written_paths(spec, SlotNumber(task.slot + 1)):
        return True  # each slot has its own volume, which may be on a network share or a volume plugin
    return bool(list_local_state(spec, task) or find_csi_mounts(spec)) or has_exclusive_data(ctx, task)
