"""Checks that an update replaces no more tasks at a time than its service allows.

Each time a task of an update starts, the tasks in progress are counted from the store, not taken from the
orchestrator's memory. The check does not run when a task is created, since a plan may create it in one log entry and
stop another one in the next. Tasks on nodes that were away when the newest one was created do not count: the newest
took their place.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.ids import TaskId
from swarm.model.specs import UpdateConfig
from swarm.model.states import Availability, NodeState, Origin, TaskState, UpdateState
from swarm.model.store.store import Store

SEEN_S = 1.0
"""A node that came back less than this before the newest task was made was not seen yet: its new state had to be
committed first."""


def too_many_at_once(store: Store, task_id: TaskId, once_paused: Collection[TaskId] = ()) -> str:
    """Why a task should not start yet; empty if it may. An update does not wait for the steps in `once_paused`."""
    made = store.task(task_id)
    service = None if made is None else store.service(made.service_id)
    if made is None or service is None or made.origin is not Origin.UPDATE or made.revision != service.revision:
        return ""
    status = service.update_status
    is_back = status is not None and status.state is UpdateState.ROLLBACK_STARTED
    config = (service.spec.rollback if is_back else service.spec.update) or UpdateConfig()
    steps = [
        task
        for task in store.tasks_of_service(service.id)
        if task.origin is Origin.UPDATE
        and task.revision == made.revision
        and task.is_live
        and task.status.state < TaskState.RUNNING
    ]
    newest = max((task.created_at for task in steps), default=made.created_at)
    ready = {
        node.id
        for node in store.nodes()
        if node.status.state is NodeState.READY
        and node.spec.availability is Availability.ACTIVE
        and node.status.since < newest - SEEN_S
    }
    under_way = sum(task.node_id in ready and task.id not in once_paused for task in steps)
    if not 0 < config.parallelism < under_way:
        return ""
    return f"an update of {service.spec.name} replaces {under_way} tasks at a time, {config.parallelism} are allowed"
