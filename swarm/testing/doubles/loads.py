"""Simulates the resource usage of tasks and the output of their metric commands."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

import trio
from attrs import define, field

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.measuring import TaskResourceUsage
from swarm.model.ids import TaskId

SIMULATED_TASK_MEMORY_BYTES = 10 << 20


@define
class SimulatedLoads:
    """The simulated load of one host's tasks, as defined by the test scenario."""

    cores: Callable[[Workload], float] = lambda workload: 0.0
    """A function that returns the number of CPU cores that a task is currently using."""
    answers: Callable[[Workload, str], str] = lambda workload, command: ""
    is_silent: bool = False
    """Whether measurements fail."""
    _spent: dict[TaskId, tuple[float, float]] = field(factory=dict)
    """Each task's CPU time at its last measurement, and the time of that measurement."""

    async def consumption(self, workloads: Collection[Workload]) -> Mapping[TaskId, TaskResourceUsage]:
        """Return each task's resource usage, counted from its first measurement. See `Measuring`."""
        await trio.lowlevel.checkpoint()
        if self.is_silent:
            raise ExecutorError("the simulated host cannot measure resource usage")
        now = trio.current_time()
        for workload in workloads:
            cpu_s, sampled_at = self._spent.get(workload.task_id, (0.0, now))
            self._spent[workload.task_id] = cpu_s + (now - sampled_at) * self.cores(workload), now
        return {
            workload.task_id: TaskResourceUsage(self._spent[workload.task_id][0], SIMULATED_TASK_MEMORY_BYTES, now)
            for workload in workloads
        }

    async def answer(self, workload: Workload, command: str, timeout_s: float) -> str:
        """Return the simulated output of a task's metric command. See `Measuring`."""
        await trio.lowlevel.checkpoint()
        return self.answers(workload, command)
