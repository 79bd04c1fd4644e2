"""Nodes that are surely off, since an operator has said so: `swarm node fence`. Pure.

Nothing runs on such a node, so what only one node may have can go elsewhere. It counts until the node is heard from again.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Advance, Group, Update
from swarm.model.ids import Instant
from swarm.model.objects import Node, TaskStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView


def is_fenced(node: Node) -> bool:
    """Whether the node is lost, and an operator has said since then that it is off."""
    return node.status.state is NodeState.DOWN and 0 < node.status.since <= node.fenced_at


def fence(view: StoreView, node: Node, now: Instant) -> Group:
    """The changes after an operator's word. They give up the node's tasks."""
    why = f"its node {node_name(view, node.id)} is off, as an operator says"
    status = TaskStatus(TaskState.ORPHANED, at=now, error=why, applied_at=now)
    given_up = [
        Advance(task.id, status=status, reason=Reason(ReasonCode.NODE_DOWN, why))
        for task in view.tasks_of_node(node.id)
        if task.is_on_node
    ]
    return (Update(evolve(node, fenced_at=max(now, node.status.since))), *given_up)
