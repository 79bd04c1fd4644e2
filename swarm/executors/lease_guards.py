"""Kills tasks on this host when their lease expires, using one guard process per task. See `executors.leased.Leasing`."""

from __future__ import annotations

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import guards
from swarm.ports.system.guards import DeadlineGuard, TaskProcessMarkers


class LeaseGuardMixin:
    """A mixin that implements `Leasing` for an executor by means of guard processes."""

    def __init__(self) -> None:
        self._guards: dict[TaskId, DeadlineGuard] = {}
        self._process_markers: dict[TaskId, TaskProcessMarkers] = {}
        """The markers that identify each task's processes, as passed to the task's guard process when it was started."""

    def since_boot(self) -> float:
        return guards.seconds_since_boot()

    async def lease(self, workload: Workload, until: float) -> None:
        guard = self._guards.get(workload.task_id)
        if guard is not None and guard.is_alive:
            guard.set(until)
            return
        # Replacing a dead guard whose lease has expired must not depend on the runtime, which may be hanging.
        is_overdue = guard is not None and until <= self.since_boot()
        marks = self._process_markers[workload.task_id] if is_overdue else await self.marks_of(workload)
        await self.end_lease(workload)
        try:
            new_guard = guards.start_guard(workload.task_id, until, marks)
        except OSError as error:
            raise TemporaryError(f"cannot start the process that enforces the task's lease: {error.strerror}") from None
        self._guards[workload.task_id], self._process_markers[workload.task_id] = new_guard, marks
        await threads.run_sync(guards.kill_stale_guards, workload.task_id, new_guard.pid)

    async def end_lease(self, workload: Workload) -> None:
        self._process_markers.pop(workload.task_id, None)
        guard = self._guards.pop(workload.task_id, None)
        if guard is not None:
            guard.stop()

    async def marks_of(self, workload: Workload) -> TaskProcessMarkers:
        """Return the markers that identify the task's processes. Raises `ExecutorError` if the processes are not
        visible on this host.
        """
        raise ExecutorError("this executor cannot identify the host processes of a task")
