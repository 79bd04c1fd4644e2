"""Defines the resource usage of tasks, as nodes measure it. It is never persisted, only held in the leader's memory."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.ids import TaskId
from swarm.model.visibility import Shown


@frozen(weakref_slot=False)
class TaskUsage:
    """A sample of one task's current resource usage."""

    task_id: Shown[TaskId]
    cpus: Shown[float] = 0.0
    """The average number of cores used since the previous sample, or since the task started for the first sample."""
    memory_bytes: Shown[int] = 0
    """The memory in use, excluding the page cache that the kernel can reclaim."""
    answers: Shown[tuple[float | None, ...]] = ()
    """The task's value for each of the service's autoscaling metrics. An entry is None if the task did not respond, and
    is always None for the CPU and memory metrics.
    """


@frozen(weakref_slot=False)
class MetricFailure:
    """The reason why a task returned no value for an autoscaling metric."""

    task_id: TaskId
    metric_index: int
    """The position of the metric in the service's autoscaling rules."""
    error: str
