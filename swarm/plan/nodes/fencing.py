"""Handles fencing, in which an operator confirms with `swarm node fence` that a node is powered off. Pure.

Nothing runs on a fenced node, so anything that only one node may hold can be moved elsewhere. A node stays fenced until
it is heard from again.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Advance, Transaction, Update
from swarm.model.ids import Instant
from swarm.model.objects import Node, Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name, format_task_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.leases import needs_fencing


def is_fenced(node: Node) -> bool:
    """Return True if the node is DOWN and an operator has fenced it since it went down."""
    return node.status.state is NodeState.DOWN and 0 < node.status.since <= node.fenced_at


def describe_needed_fence(view: StoreView, task: Task) -> str:
    """Return a message that asks the operator to fence the task's node, or an empty string if no fence is needed.

    A fence is needed if the task was asked to stop, its node is down, and its lease never expires.
    """
    node = view.node(task.node_id) if needs_fencing(task) and not task.is_live else None
    if node is None or node.status.state is not NodeState.DOWN:
        return ""
    name = format_node_name(view, node.id)
    return (
        f"{format_task_name(view, task)} may still be running on {name}, which is down, and no replacement can start "
        f"(--at-most-one); if {name} is powered off, run `swarm node fence {name}`"
    )


def describe_fence_wait(view: StoreView, task: Task) -> str:
    """Return a message that asks the operator to fence a node, if this task cannot start until its predecessor's node
    is fenced. Otherwise return an empty string.
    """
    if not task.is_live or not task.slot:
        return ""
    slot_tasks = view.slots_of_service(task.service_id).get(task.slot, ())
    return next(filter(None, (describe_needed_fence(view, other) for other in slot_tasks)), "")


def build_fence_transaction(view: StoreView, node: Node, now: Instant) -> Transaction:
    """Return the transaction that marks a node as fenced and its tasks as ORPHANED."""
    reason = f"node {format_node_name(view, node.id)} was fenced by an operator"
    status = TaskStatus(TaskState.ORPHANED, at=now, error=reason, applied_at=now)
    given_up = [
        Advance(task.id, status=status, reason=TaskReason(ReasonCode.NODE_DOWN, reason))
        for task in view.tasks_of_node(node.id)
        if task.is_on_node
    ]
    return (Update(evolve(node, fenced_at=max(now, node.status.since))), *given_up)
