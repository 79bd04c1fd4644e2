"""Reports the progress of a drain: the tasks and volumes that it waits for, and the data that stays behind. Pure."""

from __future__ import annotations

from collections import Counter

from swarm.model.ids import NodeId
from swarm.model.objects import Node, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.progress.reports import DrainProgress
from swarm.plan.volumes.left_behind import list_drain_warnings
from swarm.plan.volumes.migration import find_drain_moves

BLOCKED_REASONS_MAX = 5
"""The maximum number of distinct reasons to report. More would not fit on a screen."""
_UNSCHEDULABLE_REPLACEMENT_MESSAGE = "cannot be placed elsewhere"
_DEFERRED_STOP_MESSAGE = "the node is down, and will stop its old tasks when it comes back"


def compute_drain_progress(view: StoreView, node_id: NodeId) -> DrainProgress:
    """Return the tasks and volumes that remain on a draining node, and why they remain.

    A drain has converged when no task and no migrating volume remains. A DOWN node cannot confirm that a task has
    stopped. Tasks that such a node was asked to stop are not counted, because their replacements already run elsewhere.
    """
    node = view.node(node_id)
    state = node.status.state if node is not None else NodeState.DOWN
    remaining = [task for task in view.tasks_of_node(node_id) if task.is_on_node]
    if state is NodeState.DOWN:
        live = [task for task in remaining if task.is_live]
        if remaining and not live:
            return DrainProgress(
                node_id,
                0,
                converged=True,
                blocked=(_DEFERRED_STOP_MESSAGE,),
                left_behind=list_drain_warnings(view, node_id),
            )
        remaining = live
    waits = Counter(
        _describe_unplaced_replacement(view, task) or task.reason.text
        for task in remaining
        if task.reason is not None and task.reason.code is ReasonCode.WAITING
    )
    texts = [f"{count} {text}" if _UNSCHEDULABLE_REPLACEMENT_MESSAGE in text else text for text, count in waits.items()]
    migrations = (
        [] if node is None or state is NodeState.DOWN else _describe_migrations(view, node, is_idle=not remaining)
    )
    texts += migrations or (_describe_failed_moves(view, node_id) if remaining else [])
    if not remaining and not migrations:
        return DrainProgress(node_id, 0, converged=True, left_behind=list_drain_warnings(view, node_id))
    if state in (NodeState.DISCONNECTED, NodeState.UNKNOWN):
        texts.insert(0, "the node is not responding")
    return DrainProgress(node_id, len(remaining), False, tuple(texts)[:BLOCKED_REASONS_MAX], len(migrations))


def _describe_migrations(view: StoreView, node: Node, *, is_idle: bool) -> list[str]:
    """Return a line for each volume that is migrating off the node. `is_idle` means that the node has no tasks."""
    moves = [(volume.name, volume.move) for volume in view.volumes.all() if volume.move is not None]
    descriptions = [
        f"volume {name} is moving to {format_node_name(view, move.target)}" + (f" ({move.error})" if move.error else "")
        for name, move in moves
        if move.source == node.id
    ]
    if is_idle and not descriptions:
        # The client starts to watch before the planner has reacted to the drain. Without this, a node that has only idle
        # volumes would count as drained in that window.
        pending = [volume for move in find_drain_moves(view) for volume in move.volumes if volume.nodes == [node.id]]
        return [
            f"volume {volume.name} is about to move"
            + (f" (last attempt: {volume.move_failure.error})" if volume.move_failure else "")
            for volume in pending
        ]
    return descriptions


def _describe_failed_moves(view: StoreView, node_id: NodeId) -> list[str]:
    failures = [
        (volume.name, volume.move_failure)
        for volume in view.volumes.all()
        if volume.move_failure and volume.nodes == [node_id]
    ]
    return [
        f"volume {name} did not move to {format_node_name(view, failure.target)}: {failure.error}"
        for name, failure in failures
    ]


def _describe_unplaced_replacement(view: StoreView, task: Task) -> str:
    """Explain why the task's replacement has no node yet. Return an empty string if it has one or there is no replacement."""
    for other in () if task.one_off else view.slots_of_service(task.service_id).get(task.slot, ()):
        if not other.node_id and other.desired <= TaskState.RUNNING and other.status.error:
            service = view.service(task.service_id)
            return (
                f"of {service.spec.name if service else task.service_id} {_UNSCHEDULABLE_REPLACEMENT_MESSAGE}: "
                f"{other.status.error}"
            )
    return ""
