"""Keeps each service's task counts up to date incrementally, so that reading them requires no scan. Pure.

The counts are built one service at a time while changes keep arriving. A batch of changes that a service's initial
count already included is skipped for that service.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from attrs import define, field

from swarm.model.events import Event
from swarm.model.ids import NodeId, ServiceId, TaskId, Version
from swarm.model.objects import Node, Service, Task
from swarm.model.specs import Replicated
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.store.view import StoreView

RUNNING, COMPLETE = TaskState.RUNNING, TaskState.COMPLETE
FAILURE_STATES = (TaskState.FAILED, TaskState.REJECTED, TaskState.ORPHANED)

OBJECTS_PER_SLICE = 500
"""The number of objects counted per slice, which takes half a millisecond."""


@define
class ServiceTally:
    """The task counts of one service."""

    name: str = ""
    replicas: int | None = None
    """The desired replica count, or None for a service or job that has no fixed count."""
    update: UpdateState = UpdateState.UNKNOWN
    states: dict[int, int] = field(factory=dict)
    """The task count by observed state, including task history. The keys are plain ints, which hash faster than enum
    members.
    """
    running: int = 0
    """The number of healthy running tasks, including tasks on DOWN nodes."""
    wanted: int = 0
    """The number of tasks that are meant to be running."""
    failures: int = 0
    """The number of tasks that have failed since the tally was built."""
    completed: dict[int, TaskId] = field(factory=dict)
    """The newest task of each slot, if it has completed and is not restarted."""

    @property
    def desired(self) -> int:
        """The number of tasks that should be running at the same time."""
        return self.wanted if self.replicas is None else max(0, self.replicas - len(self.completed))


@define
class TaskTally:
    """The incrementally maintained task counts of all services."""

    services: dict[ServiceId, ServiceTally] = field(factory=dict)
    changes: Counter[str] = field(factory=Counter)
    """The number of object changes per table since the tally was built."""
    _down: set[NodeId] = field(factory=set)
    _counted: dict[ServiceId, Version] = field(factory=dict)
    """The store version at which each service's tasks were first counted. Needed only while the initial counts are
    being built.
    """
    _built_at: Version | None = None

    def build(self, view: StoreView) -> Iterator[None]:
        """Count the tasks of all services, as a generator.

        The generator yields between services, after about every `OBJECTS_PER_SLICE` objects. The view may change while
        the generator is suspended.
        """
        budget = OBJECTS_PER_SLICE
        self._down = {node.id for node in view.nodes() if node.status.state is NodeState.DOWN}
        for id in dict.fromkeys((*(service.id for service in view.services()), *view.list_services_with_tasks())):
            self._counted[id] = view.version
            self._update_service(id, view.service(id))
            tasks = view.tasks_of_service(id)
            for task in tasks:
                self._adjust_counts(task, 1)
                self._track_completion(None, task)
            self._drop_removed_service_if_empty(id)
            budget -= 1 + len(tasks)
            if budget <= 0:
                budget = OBJECTS_PER_SLICE
                yield
        self._built_at = view.version

    def apply(self, events: Iterable[Event], index: Version) -> None:
        """Update the counts from a committed batch whose last log entry has this index."""
        # No initial count can have included this batch or any later one, so the per-service versions can be dropped.
        if self._built_at is not None and index > self._built_at:
            self._counted, self._built_at = {}, None
        for event in events:
            before, after = event.before, event.after
            self.changes[event.kind] += 1
            match event.object:
                case Task() as task if task.one_off is None:
                    if not self._counted or index > self._counted.get(task.service_id, 0):
                        self._apply_task_change(before, after)
                case Service(id=id):
                    if index > self._counted.get(id, 0):
                        self._update_service(id, after if isinstance(after, Service) else None)
                        self._drop_removed_service_if_empty(id)
                case Node(id=node_id):
                    is_down = isinstance(after, Node) and after.status.state is NodeState.DOWN
                    (self._down.add if is_down else self._down.discard)(node_id)

    def count_lost_tasks(self, view: StoreView) -> Counter[ServiceId]:
        """Count, per service, the tasks that only appear to be running because their node is down."""
        counts: Counter[ServiceId] = Counter()
        for node_id in self._down:
            for task in view.tasks_of_node(node_id):
                counts[task.service_id] += task.is_healthy and not task.one_off
        return counts

    def _update_service(self, id: ServiceId, service: Service | None) -> None:
        """Record a service's name, replica count and update state. `service` is None if it was removed."""
        tally = self.services.setdefault(id, ServiceTally())
        mode = None if service is None else service.spec.mode
        tally.name = "" if service is None else service.spec.name
        tally.replicas = mode.replicas if isinstance(mode, Replicated) else None
        status = None if service is None else service.update_status
        tally.update = UpdateState.UNKNOWN if status is None else status.state

    def _drop_removed_service_if_empty(self, id: ServiceId) -> None:
        """Drop a removed service once its last task is gone."""
        tally = self.services[id]
        if not tally.name and not any(tally.states.values()):
            del self.services[id]

    def _apply_task_change(self, old_task: object, new_task: object) -> None:
        if isinstance(old_task, Task):
            self._adjust_counts(old_task, -1)
        if isinstance(new_task, Task):
            self._adjust_counts(new_task, 1)
            self._track_completion(old_task, new_task)
            has_failed = isinstance(old_task, Task) and old_task.status.state in FAILURE_STATES
            self.services[new_task.service_id].failures += new_task.status.state in FAILURE_STATES and not has_failed
        elif isinstance(old_task, Task) and not self.services[old_task.service_id].name:
            self._drop_removed_service_if_empty(old_task.service_id)

    def _track_completion(self, old_task: object, task: Task) -> None:
        completed = self.services[task.service_id].completed
        if task.has_completed and task.slot and not (isinstance(old_task, Task) and old_task.has_completed):
            completed[task.slot] = task.id
        elif completed and (old_task is None or (completed.get(task.slot) == task.id and not task.has_completed)):
            completed.pop(task.slot, None)  # the slot has a new task, or is being removed

    def _adjust_counts(self, task: Task, delta: int) -> None:
        tally = self.services.get(task.service_id)
        if tally is None:
            tally = self.services[task.service_id] = ServiceTally()
        state, desired, states = task.status.state, task.desired, tally.states
        key = int(state)
        states[key] = states.get(key, 0) + delta
        if desired <= COMPLETE:
            if state is RUNNING and task.is_healthy:
                tally.running += delta
            if desired <= RUNNING or state < COMPLETE:
                tally.wanted += delta
