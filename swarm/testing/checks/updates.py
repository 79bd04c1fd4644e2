"""Checks that an update replaces no more tasks at a time than its service's parallelism allows.

Each time a task of an update starts, the tasks in progress are counted from the store rather than taken from the
orchestrator's memory. The check does not run when a task is created, since a plan may create it in one log entry and
stop another task in the next. Tasks on nodes that were unavailable when the newest task was created are not counted,
because the newest task took their place.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import TaskId
from swarm.model.specs import UpdateConfig
from swarm.model.states import Availability, NodeState, TaskOrigin, TaskState, UpdateState
from swarm.model.store.store import Store
from swarm.moved import add_released_names

NODE_RETURN_LAG_S = 1.0
"""Seconds that the orchestrator may need to notice that a lost node is back. The delay arises because the node's new
state must be committed first.
"""


def find_parallelism_violation(store: Store, task_id: TaskId, once_paused: Collection[TaskId] = ()) -> str:
    """Return why starting this task exceeds its update's parallelism, or "" if it does not.

    An update does not wait for the tasks in `once_paused`, so they are not counted.
    """
    new_task = store.task(task_id)
    service = None if new_task is None else store.service(new_task.service_id)
    if (
        new_task is None
        or service is None
        or new_task.origin is not TaskOrigin.UPDATE
        or new_task.revision != service.revision
    ):
        return ""
    status = service.update_status
    is_back = status is not None and status.state is UpdateState.ROLLBACK_STARTED
    config = (service.spec.rollback if is_back else service.spec.update) or UpdateConfig()
    steps = [
        task
        for task in store.tasks_of_service(service.id)
        if task.origin is TaskOrigin.UPDATE
        and task.revision == new_task.revision
        and task.is_live
        and task.status.state < TaskState.RUNNING
    ]
    newest = max((task.created_at for task in steps), default=new_task.created_at)
    ready = {
        node.id
        for node in store.nodes()
        if node.status.state is NodeState.READY
        and node.spec.availability is Availability.ACTIVE
        and node.status.since < newest - NODE_RETURN_LAG_S
    }
    in_progress = sum(task.node_id in ready and task.id not in once_paused for task in steps)
    if not 0 < config.parallelism < in_progress:
        return ""
    return (
        f"an update of service {service.spec.name} is replacing {in_progress} tasks at a time, but its parallelism "
        f"is {config.parallelism}"
    )


add_released_names(__name__)
