"""Checks that slow is not taken for dead: a task on a stalled runtime is given up only if a replacement can run."""

from __future__ import annotations

from swarm.model.objects import Task
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.store import Store
from swarm.model.volumes.data_paths import list_written_paths


def describe_needless_orphaning(store: Store, task: Task) -> str:
    """Return why it was wrong to orphan a task, or an empty string. `task` is its record from before that change."""
    node, spec = store.node(task.node_id), store.spec_of(task)
    if node is None or spec is None or spec.at_most_one or node.status.state is not NodeState.READY:
        return ""
    if spec.task.runtime_kind not in node.description.stalled:
        return ""
    prefix = f"task {task.id} was orphaned on a runtime that had only stalled"
    if task.is_up and task.job_iteration is None:
        return f"{prefix}, before a replacement had taken over"
    if task.desired is TaskState.REMOVE:
        # A drain is the operator's way out of a stall. It must still wait for a task that can write data.
        is_released = node.spec.availability is Availability.DRAIN and not list_written_paths(spec, task.slot)
        return "" if is_released else f"{prefix}, so its removal looked complete"
    if len(list(store.nodes())) == 1 and node.spec.availability is not Availability.DRAIN:
        return f"{prefix}, although there is no other node"
    return ""
