"""How far a node's drain is, and which tasks still wait. Pure, from one view."""

from __future__ import annotations

from collections import Counter

from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.reasons import ReasonCode
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.progress.reports import DrainProgress

BLOCKED_MAX = 5
"""Most distinct reasons that are reported; more would not fit on a screen."""
_UNPLACED = "cannot be placed elsewhere"
_STOPS_LATER = "the node is down, and stops its old tasks when it comes back"


def drain_progress(view: StoreView, node_id: NodeId) -> DrainProgress:
    """The tasks that the node still holds, and why. They stop only once their replacements run.

    A node that is down cannot confirm an end. What it is to stop no longer counts, as it runs elsewhere already.
    """
    node = view.node(node_id)
    state = node.status.state if node is not None else NodeState.DOWN
    held = [task for task in view.tasks_of_node(node_id) if task.is_on_node]
    if state is NodeState.DOWN:
        left = [task for task in held if task.is_live]
        if held and not left:
            return DrainProgress(node_id, 0, converged=True, blocked=(_STOPS_LATER,))
        held = left
    waits = Counter(
        _unplaced(view, task) or task.reason.text
        for task in held
        if task.reason is not None and task.reason.code is ReasonCode.WAITING
    )
    texts = [f"{count} {text}" if _UNPLACED in text else text for text, count in waits.items()]
    if held and state in (NodeState.DISCONNECTED, NodeState.UNKNOWN):
        texts.insert(0, "the node does not answer")
    return DrainProgress(node_id, len(held), not held, tuple(texts)[:BLOCKED_MAX])


def _unplaced(view: StoreView, task: Task) -> str:
    """Why the task's replacement has no node yet. Empty when it has one, or there is no replacement."""
    for other in view.slots_of_service(task.service_id).get(task.slot, ()):
        if not other.node_id and other.desired <= TaskState.RUNNING and other.status.error:
            service = view.service(task.service_id)
            return f"of {service.spec.name if service else task.service_id} {_UNPLACED}: {other.status.error}"
    return ""
