"""Handles fencing, in which an operator confirms with `swarm node fence` that a node is powered off. Pure.

Nothing runs on a fenced node, so anything that only one node may hold can be moved elsewhere. A node stays fenced until
it is heard from again.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Advance, Transaction, Update
from swarm.model.ids import Instant
from swarm.model.objects import Node, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView


def is_fenced(node: Node) -> bool:
    """Return True if the node is DOWN and an operator has fenced it since it went down."""
    return node.status.state is NodeState.DOWN and 0 < node.status.since <= node.fenced_at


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
