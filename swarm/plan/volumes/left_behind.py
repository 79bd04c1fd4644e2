"""Describes the data that stays on a node when it is drained or leaves the cluster. Pure.

There are two sources. The store knows the volumes that it tracks, including idle ones that no task mounts. All other
node-local state (`local_state.py`) is known only from the records of the tasks that ran on the node.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import NodeId
from swarm.model.objects import Task, Volume
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import node_name, task_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import listed
from swarm.plan.volumes.colocation import services_using
from swarm.plan.volumes.local_state import LocalState, untracked_state
from swarm.plan.volumes.migration import check_source
from swarm.plan.volumes.placement import has_written

WARNINGS_MAX = 20
"""Most warnings about one node, so that they fit on a screen."""


def drain_warnings(view: StoreView, node_id: NodeId) -> tuple[str, ...]:
    """Describe the data that is still on a drained node. Call it once no more volumes are going to migrate."""
    node = node_name(view, node_id)
    found = [
        f"volume {volume.name} stays on {node}: {_explain_stay(view, volume, node_id)}"
        for volume in _volumes_on(view, node_id)
    ]
    # The task of a global service has no replacement that could miss its data.
    found += [
        f"{state} of {task_name(view, task)} stays on {node}: it is not migrated"
        for task, state in _untracked_on(view, node_id)
        if task.slot or task.job_iteration is not None
    ]
    return _truncate(found)


def leave_warnings(view: StoreView, node_id: NodeId) -> tuple[str, ...]:
    """Describe the data that the cluster loses if the node leaves now."""
    found: list[str] = []
    for volume in _volumes_on(view, node_id):
        replicas = [copy.hostname for copy in volume.copies.kept if copy.node_id != node_id]
        if len(volume.homes) > 1:
            found.append(f"this node has its own instance of volume {volume.name}, which no other node shares")
        elif replicas:
            found.append(f"this node has the newest data of volume {volume.name}; {listed(replicas)} has an older copy")
        else:
            found.append(f"this node has the only data of volume {volume.name}")
    for task, state in _untracked_on(view, node_id):
        fate = "is deleted with its container" if state.is_anonymous else "exists only on this node"
        found.append(f"{state} of {task_name(view, task)} {fate}")
    return _truncate(found)


def _volumes_on(view: StoreView, node_id: NodeId) -> list[Volume]:
    return sorted((volume for volume in view.volumes.all() if node_id in volume.nodes), key=lambda volume: volume.name)


def _explain_stay(view: StoreView, volume: Volume, node_id: NodeId) -> str:
    node = view.node(node_id)
    if len(volume.homes) > 1:
        return "each of its nodes has separate data"
    if node is None or node.status.state is NodeState.DOWN:
        return "the node is down"
    if not services_using(view, volume.name):
        return "no service uses it"
    return check_source(view, volume) or "no other node can take it"


def _untracked_on(view: StoreView, node_id: NodeId) -> Iterator[tuple[Task, LocalState]]:
    """Yield the untracked state of each slot's last task on the node, unless its slot or service was removed."""
    tasks = sorted(view.tasks_of_node(node_id), key=lambda task: task.created_at)
    last = {(task.service_id, task.slot): task for task in tasks if has_written(task)}
    for task in sorted(last.values(), key=lambda task: task_name(view, task)):
        if task.desired is not TaskState.REMOVE:
            yield from ((task, state) for state in untracked_state(view, task))


def _truncate(warnings: list[str]) -> tuple[str, ...]:
    if len(warnings) <= WARNINGS_MAX:
        return tuple(warnings)
    return (*warnings[:WARNINGS_MAX], f"and {len(warnings) - WARNINGS_MAX} more")
