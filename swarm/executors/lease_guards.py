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
        self._marks: dict[TaskId, Marks] = {}
        """The marks that each guard was started with."""

    def since_boot(self) -> float:
        return guards.since_boot()

    async def lease(self, workload: Workload, until: float) -> None:
        known = self._guards.get(workload.task_id)
        if known is not None and known.is_alive:
            known.set(until)
            return
        # Replacing a dead guard whose lease has expired must not depend on the runtime, which may be hanging.
        is_overdue = known is not None and until <= self.since_boot()
        marks = self._marks[workload.task_id] if is_overdue else await self.marks_of(workload)
        await self.end_lease(workload)
        try:
            made = guards.guard(workload.task_id, until, marks)
        except OSError as error:
            raise TemporaryError(f"no process can watch over its lease: {error.strerror}") from None
        self._guards[workload.task_id], self._marks[workload.task_id] = made, marks
        await threads.run_sync(guards.end_others, workload.task_id, made.pid)

    async def end_lease(self, workload: Workload) -> None:
        self._marks.pop(workload.task_id, None)
        known = self._guards.pop(workload.task_id, None)
        if known is not None:
            known.end()

    async def marks_of(self, workload: Workload) -> Marks:
        """How the task's processes are found. Raises `ExecutorError` if this machine does not see them."""
        raise ExecutorError("this executor does not say how its tasks are found")
