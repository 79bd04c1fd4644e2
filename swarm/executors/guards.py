"""Ends tasks on this machine when their lease is over; see `executors.leased.Leasing`."""

from __future__ import annotations

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import guards
from swarm.ports.system.guards import Guard, Marks


class Guarding:
    """The part of an executor that is `Leasing`."""

    def __init__(self) -> None:
        self._guards: dict[TaskId, Guard] = {}

    def since_boot(self) -> float:
        return guards.since_boot()

    async def lease(self, workload: Workload, until: float) -> None:
        known = self._guards.get(workload.task_id)
        if known is not None and known.is_alive:
            known.set(until)
            return
        marks = await self.marks_of(workload)
        await self.end_lease(workload)
        try:
            made = guards.guard(workload.task_id, until, marks)
        except OSError as error:
            raise TemporaryError(f"no process can watch over its lease: {error.strerror}") from None
        self._guards[workload.task_id] = made
        await threads.run_sync(guards.end_others, workload.task_id, made.pid)

    async def end_lease(self, workload: Workload) -> None:
        known = self._guards.pop(workload.task_id, None)
        if known is not None:
            known.end()

    async def marks_of(self, workload: Workload) -> Marks:
        """How the task's processes are found. Raises `ExecutorError` if this machine does not see them."""
        raise ExecutorError("this executor does not say how its tasks are found")
