"""Defines the optional executor capability that reports the resource usage of tasks, for autoscaling and statistics."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Protocol, runtime_checkable

from swarm.classes import frozen
from swarm.executors.base import Workload
from swarm.model.ids import TaskId


@frozen
class TaskResourceUsage:
    """A sample of a task's CPU and memory usage."""

    cpu_s: float
    """The CPU time in seconds that the task has used since it started."""
    memory_bytes: int
    at: float
    """The time of the sample, in seconds on any monotonic clock."""
    age_s: float = 0.0
    """Seconds since the task started, or 0 if unknown."""


@runtime_checkable
class Measuring(Protocol):
    """The interface of an executor that can measure the resource usage of its tasks. Services on other executors cannot
    be autoscaled.
    """

    async def consumption(self, workloads: Collection[Workload]) -> Mapping[TaskId, TaskResourceUsage]:
        """Return the resource usage of each of these tasks that is running. This is called every few seconds, so it
        must be cheap.
        """
        ...

    async def answer(self, workload: Workload, command: str, timeout_s: float) -> str:
        """Run a shell command in the task's environment, like a health check, and return its output. Raises
        `ExecutorError` if it fails.
        """
        ...
