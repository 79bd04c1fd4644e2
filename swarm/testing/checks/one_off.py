"""Checks that a one-off task starts at most once, and never runs beside another task of an at-most-one service."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field

from swarm.model.ids import ServiceId, TaskId
from swarm.testing.tasks import SimulatedTask


@define
class OneOffRules:
    """Tracks the one-off tasks that have started, and the running tasks that hold an at-most-one lease."""

    _started: set[TaskId] = field(factory=set)
    _leased: dict[ServiceId, list[SimulatedTask]] = field(factory=dict)

    def check_start(self, task: SimulatedTask) -> Iterator[str]:
        """Check a task that is starting on a host, and yield any violations."""
        work = task.workload
        if work.one_off is not None:
            if work.task_id in self._started:
                yield f"one-off task {work.name} was started twice"
            if work.spec.ports:
                yield f"one-off task {work.name} publishes a port"
            self._started.add(work.task_id)
        if not work.spec.at_most_one:
            return
        others = [other for other in self._leased.get(work.service_id, ()) if other.is_running]
        self._leased[work.service_id] = [*others, task]
        for other in others:
            if work.one_off is not None or other.workload.one_off is not None:
                yield f"task {work.name} was started beside {other.workload.name}, although the service has --at-most-one"

    def reset_after_restore(self) -> None:
        """Forget the running tasks. A restored cluster cannot wait for tasks that started after its backup."""
        self._leased.clear()
