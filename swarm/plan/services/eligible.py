"""Decides whether a node should run a task of a global service or global job."""

from __future__ import annotations

from enum import Enum

from attrs import evolve

from swarm.model.objects import Node, NodeStatus
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import Availability, NodeState, TaskState
from swarm.plan.scheduler.filters import Filter, find_static_failure, has_scheduling_change
from swarm.plan.scheduler.requirements import NodeRequirements
from swarm.plan.services.context import ServiceContext, make_task_reason
from swarm.plan.services.slots import Slot, make_stop_change


class NodeEligibility(Enum):
    """A node's eligibility to run a task of a global service or global job."""

    GONE = "gone"
    """The node's record was deleted."""
    DRAINED = "drained"
    UNSUITABLE = "unsuitable"
    """The node does not meet the constraints."""
    SILENT = "silent"
    """The node is not READY. Its tasks are left alone, since they may still be running when it returns."""
    PAUSED = "paused"
    CLOSED = "closed"
    """The node cannot run a new task (no suitable executor, or a different platform), but an existing task stays."""
    OPEN = "open"


def get_node_eligibility(ctx: ServiceContext, node: Node | None) -> NodeEligibility:
    if node is None:
        return NodeEligibility.GONE
    if node.spec.availability is Availability.DRAIN:
        return NodeEligibility.DRAINED
    if not satisfies_constraints(node, ctx.spec.task.placement.constraints):
        return NodeEligibility.UNSUITABLE
    if node.status.state is not NodeState.READY:
        return NodeEligibility.SILENT
    if node.spec.availability is Availability.PAUSE:
        return NodeEligibility.PAUSED
    return (
        NodeEligibility.CLOSED
        if find_static_failure(ctx.need, node) in (Filter.PLATFORM, Filter.RUNTIME)
        else NodeEligibility.OPEN
    )


def should_run_on_node(requirements: NodeRequirements, node: Node) -> bool:
    """Return True if the node is eligible for a task of a global job, or would be if it were ready and not paused."""
    if node.spec.availability is Availability.DRAIN:
        return False
    available = evolve(
        node, status=NodeStatus(NodeState.READY), spec=evolve(node.spec, availability=Availability.ACTIVE)
    )
    return find_static_failure(requirements, available) not in (Filter.CONSTRAINTS, Filter.PLATFORM, Filter.RUNTIME)


def evict_if_ineligible(ctx: ServiceContext, slot: Slot, eligibility: NodeEligibility) -> bool:
    """Stop the slot's tasks if its node must not run any, and return True in that case. A job's completed tasks are
    left alone.
    """
    name = ctx.get_node_name(slot.node)
    match eligibility:
        case NodeEligibility.GONE:
            reason = make_task_reason(ReasonCode.NODE_REMOVED, f"node {name} was removed")
            ctx.draft.add_slot_changes(*(make_stop_change(task, reason, TaskState.REMOVE) for task in slot.tasks))
            return True
        case NodeEligibility.DRAINED:
            reason = make_task_reason(ReasonCode.NODE_DRAINED, f"node {name} is being drained")
        case NodeEligibility.UNSUITABLE:
            reason = make_task_reason(ReasonCode.CONSTRAINT, f"node {name} does not meet the service's constraints")
        case _:
            return False
    stays = TaskState.COMPLETE if ctx.is_job else None
    ctx.draft.add_slot_changes(
        *(make_stop_change(task, reason) for task in slot.live if task.status.state is not stays)
    )
    return True


def affects_eligibility(before: Node | None, after: Node | None) -> bool:
    """Return True if this change to a node can affect its eligibility for any service."""
    if before is None or after is None:
        return True
    return before.status.state is not after.status.state or has_scheduling_change(before, after)
