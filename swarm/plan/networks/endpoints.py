"""Decides which tasks are endpoints: those that DNS names, virtual IPs, published ports and routes lead to. Pure.

A task is an endpoint while it is running, is meant to keep running, and its node is not DOWN.

A DOWN node may only have lost its daemon, and its tasks may still be serving. Such a *stranded* task therefore remains
an endpoint while its service has no other, because withdrawing it could only take the service down. This ends when the
task is given up. It does not apply to an at-most-one task without lease terms (`Task.lease`), whose short lease kills
it within seconds.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field

from swarm.model.ids import ServiceId, TaskId
from swarm.model.objects import Node, Task
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView


def is_discoverable(task: Task, node: Node | None) -> bool:
    """Return True if the task, which is assigned to `node`, is an endpoint regardless of its service's other tasks."""
    return node is not None and node.status.state is not NodeState.DOWN and task.is_up and not task.status.is_withdrawn


def _is_stranded(view: StoreView, task: Task) -> bool:
    node = view.node(task.node_id)
    if node is None or node.status.state is not NodeState.DOWN or not task.is_ready or task.status.is_withdrawn:
        return False
    spec = view.spec_of(task)
    return spec is not None and (not spec.at_most_one or task.lease is not None) and task.one_off is None


def _serves_its_service(view: StoreView, task: Task | None) -> bool:
    return task is not None and task.one_off is None and is_discoverable(task, view.node(task.node_id))


def _find_other_endpoint(view: StoreView, service_id: ServiceId) -> TaskId | None:
    return next((task.id for task in view.tasks_of_service(service_id) if _serves_its_service(view, task)), None)


@define
class _StrandedService:
    other_endpoint: TaskId | None
    """One of the service's endpoints on a node that is not DOWN. The tasks are searched only when this one goes away."""
    tasks: dict[TaskId, None] = field(factory=dict)
    """The stranded tasks."""


class StrandedTasks:
    """Tracks which stranded tasks are endpoints. It stores nothing while no node is DOWN."""

    def __init__(self) -> None:
        self._services: dict[ServiceId, _StrandedService] = {}

    def is_endpoint(self, task: Task) -> bool:
        """Return True if the task is stranded and remains an endpoint, as of the last `update` for it."""
        service = self._services.get(task.service_id)
        return service is not None and service.other_endpoint is None and task.id in service.tasks

    def update(self, view: StoreView, task_id: TaskId) -> list[TaskId]:
        """Record a change of a task or its node. Return the tasks that may have become or ceased to be endpoints."""
        task = view.task(task_id)
        if task is not None and _is_stranded(view, task):
            if task.service_id not in self._services:
                self._services[task.service_id] = _StrandedService(_find_other_endpoint(view, task.service_id))
            self._services[task.service_id].tasks[task_id] = None
        changed = [task_id]
        # The service of a deleted task is unknown.
        for service_id in list(self._services) if task is None else self._services.keys() & {task.service_id}:
            changed += self._update_service(view, service_id, task_id, task)
        return changed

    def _update_service(
        self, view: StoreView, service_id: ServiceId, task_id: TaskId, task: Task | None
    ) -> Iterator[TaskId]:
        """Update a service after a change of one task. Yield its stranded tasks if that affects them."""
        service = self._services[service_id]
        if task is None or not _is_stranded(view, task):
            service.tasks.pop(task_id, None)
        before = service.other_endpoint
        if not service.tasks:
            del self._services[service_id]
        elif _serves_its_service(view, task):
            service.other_endpoint = task_id
        elif before is not None and not _serves_its_service(view, view.task(before)):
            service.other_endpoint = _find_other_endpoint(view, service_id)
        if (before is None) != (service.other_endpoint is None):
            yield from service.tasks
