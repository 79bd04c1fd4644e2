"""Whether a node should run a global service's or global job's task."""

from __future__ import annotations

from enum import Enum

from swarm.model.objects import Node
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import Availability, NodeState, TaskState
from swarm.plan.scheduler.filters import Filter, fixed_failure, is_offer_changed
from swarm.plan.services.context import ServiceContext, because, satisfies
from swarm.plan.services.slots import Slot, stop


class Standing(Enum):
    """A node's state for such a service."""

    GONE = "gone"
    """The node's record was deleted."""
    DRAINED = "drained"
    UNSUITABLE = "unsuitable"
    """The node does not meet the constraints."""
    SILENT = "silent"
    """The node is not READY. Its tasks are left alone, to be found running when it returns."""
    PAUSED = "paused"
    CLOSED = "closed"
    """The node could never take the task (no executor for it, another platform), but a task that is there stays."""
    OPEN = "open"


def standing_of(ctx: ServiceContext, node: Node | None) -> Standing:
    if node is None:
        return Standing.GONE
    if node.spec.availability is Availability.DRAIN:
        return Standing.DRAINED
    if not satisfies(node, ctx.spec.task.placement.constraints):
        return Standing.UNSUITABLE
    if node.status.state is not NodeState.READY:
        return Standing.SILENT
    if node.spec.availability is Availability.PAUSE:
        return Standing.PAUSED
    return Standing.CLOSED if fixed_failure(ctx.need, node) in (Filter.PLATFORM, Filter.RUNTIME) else Standing.OPEN


def evict(ctx: ServiceContext, slot: Slot, standing: Standing) -> bool:
    """Stop the tasks of a node that must not have any, except what a job has completed. Returns whether it is such a node."""
    name = ctx.name_of(slot.node)
    match standing:
        case Standing.GONE:
            reason = because(ReasonCode.NODE_REMOVED, f"node {name} was removed")
            ctx.draft.spend(*(stop(task, reason, TaskState.REMOVE) for task in slot.tasks))
            return True
        case Standing.DRAINED:
            reason = because(ReasonCode.NODE_DRAINED, f"node {name} is being drained")
        case Standing.UNSUITABLE:
            reason = because(ReasonCode.CONSTRAINT, f"node {name} does not meet the service's constraints")
        case _:
            return False
    stays = TaskState.COMPLETE if ctx.is_job else None
    ctx.draft.spend(*(stop(task, reason) for task in slot.live if task.status.state is not stays))
    return True


def concerns(before: Node | None, after: Node | None) -> bool:
    """Whether a change of a node can change its state for any service."""
    if before is None or after is None:
        return True
    return before.status.state is not after.status.state or is_offer_changed(before, after)
