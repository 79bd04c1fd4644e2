"""Checks whether a cluster matches its declared state: every service, job, node and task, based on the objects alone.

Each task must run, or wait for a valid reason. That no node has room is checked with `capacity.py`, not taken from the
scheduler.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TypeAlias

from swarm.model.ids import NodeId
from swarm.model.objects import Node, Service, Task
from swarm.model.specs import Global, GlobalJob, Replicated, ReplicatedJob, TaskSpec
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.store import Store
from swarm.testing.checks.capacity import fits, meets
from swarm.testing.executor import KIND

Excuse: TypeAlias = Callable[[Task], bool]
"""Returns whether a task that has not started has a valid reason to wait, other than a lack of capacity."""


def unconverged(
    store: Store, running: dict[str, set[str]], kinds: Collection[str] = (KIND,), excuses: Collection[Excuse] = ()
) -> str:
    """Why the cluster does not match its declared state yet; empty when it does.

    `running` maps node ids to the ids of the tasks that run there. `kinds` are the runtimes that `running` covers.
    """
    for node in store.nodes():
        problem = _node_problem(node)
        if problem:
            return problem
    for service in store.services():
        problem = service_problem(store, service, excuses)
        if problem:
            return f"{service.spec.name}: {problem}"
    wanted: dict[str, set[str]] = {node: set() for node in running}
    for task in store.tasks():
        if store.service(task.service_id) is None:
            return f"task {task.id} belongs to no service (desired {task.desired.name}, {task.status.state.name})"
        if task.status.state is TaskState.RUNNING and _is_seen(store, task, kinds):
            wanted.setdefault(task.node_id, set()).add(task.id)
    for node_id, ids in running.items():
        if ids != wanted[node_id]:
            return f"node {node_id} runs {sorted(ids - wanted[node_id])} that nobody wants, lacks {sorted(wanted[node_id] - ids)}"
    return ""


def _is_seen(store: Store, task: Task, kinds: Collection[str]) -> bool:
    """Whether `running` covers the task. Other executors do not report their tasks here."""
    spec = _task_spec(store, task)
    return spec is None or spec.runtime_kind in kinds


def _node_problem(node: Node) -> str:
    name = node.description.hostname or node.id
    if node.status.state is not NodeState.READY:
        return f"node {name} is {node.status.state.name}"
    if node.role is not node.spec.desired_role:
        return f"node {name} is {node.role.name} and is to be {node.spec.desired_role.name}"
    if (node.manager is not None) != bool(node.role):
        return f"node {name} is {node.role.name} and its manager status is {node.manager}"
    return ""


def service_problem(store: Store, service: Service, excuses: Collection[Excuse] = ()) -> str:
    """Why a service does not match its declared state yet; empty when it does.

    Of global services and jobs, a paused node keeps the task that it has, and gets none.
    """
    tasks = [task for task in store.tasks_of_service(service.id) if task.is_live]
    under_way = [task for task in tasks if task.status.state < TaskState.COMPLETE]
    waiting = [task for task in under_way if _waits_rightly(store, task, excuses)]
    places = {
        node.id
        for node in store.nodes()
        if node.spec.availability is not Availability.DRAIN and meets(node, service.spec.task.placement.constraints)
    }
    paused = {node.id for node in store.nodes() if node.spec.availability is Availability.PAUSE}
    unplaced = {task.slot for task in waiting}
    astray = [task.id for task in under_way if task.node_id not in places and task.slot not in unplaced]
    if astray:
        return f"{astray} are where the constraints do not allow them, or nowhere without a reason that holds"
    if isinstance(service.spec.mode, ReplicatedJob | GlobalJob):
        return _job_problem(store, service, waiting, len(under_way), places - paused)
    up = [task for task in tasks if task.status.state is TaskState.RUNNING]
    text = f"{len(up)} running, {len(waiting)} without room, {len(tasks)} live"
    if isinstance(service.spec.mode, Replicated):
        slots = {task.slot for task in tasks}
        if len(slots) != service.spec.mode.replicas:
            return f"{text} in {len(slots)} slots of {service.spec.mode.replicas}"
    elif (on := {task.node_id for task in tasks} - paused) != places - paused:
        return f"{text} on {sorted(on)}, belongs on {sorted(places - paused)}"
    if len(up) + len(waiting) != len(tasks):
        return text
    if waiting:
        return ""  # an update without room for its next step does not continue
    if len(up) != len({(task.slot, task.node_id if isinstance(service.spec.mode, Global) else "") for task in up}):
        return f"{text}, some beside each other"
    replaceable = [task for task in up if isinstance(service.spec.mode, Replicated) or task.node_id not in paused]
    old = [task.id for task in replaceable if _task_spec(store, task) != service.spec.task]
    if old and (service.update_status is None or service.update_status.state.name in ("UPDATING", "COMPLETED")):
        return f"{len(old)} tasks are of an older revision"
    return ""


def _job_problem(store: Store, service: Service, waiting: list[Task], under_way: int, places: set[NodeId]) -> str:
    if service.spec.schedule is not None and not service.last_execution:
        return f"{under_way} tasks are under way before the first run" if under_way else ""
    completed = [
        task
        for task in store.tasks_of_service(service.id)
        if task.job_iteration == service.job_iteration and task.status.state is TaskState.COMPLETE
    ]
    if isinstance(service.spec.mode, ReplicatedJob):
        done, total = len({task.slot for task in completed}), service.spec.mode.total_completions
        if under_way != len(waiting) or (done != total and not waiting):
            return f"{done} of {total} completed, {under_way} under way, {len(waiting)} of them without room"
        return ""
    if service.job_iteration not in service.open_iterations:  # nodes that join later wait for the next scheduled run
        return f"{under_way} tasks are under way after their run" if under_way else ""
    missing = places - {task.node_id for task in (*completed, *waiting)}
    return f"not completed on {sorted(missing)}" if missing else ""


def _waits_rightly(store: Store, task: Task, excuses: Collection[Excuse]) -> bool:
    """Return whether the task waits with an excuse, or for a node while none has capacity for it."""
    if task.status.state < TaskState.RUNNING and any(excuse(task) for excuse in excuses):
        return True
    return task.status.state <= TaskState.PENDING and not any(fits(store, task, node) for node in store.nodes())


def _task_spec(store: Store, task: Task) -> TaskSpec | None:
    spec = store.spec_of(task)
    return None if spec is None else spec.task
