"""Stops tasks on this host when their lease expires, using guard processes. See `executors.leased.Leasing`."""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import guards
from swarm.ports.system.guards import DeadlineGuard, TaskProcessMarkers

SIGNAL_LOOKUP_TIMEOUT_S = 1.0
"""Seconds for which a lease renewal waits to look up a task's stop signal in the runtime."""


class LeaseGuardMixin:
    """A mixin that implements `Leasing` and `GracefulLeasing` for an executor by means of guard processes."""

    def __init__(self) -> None:
        self._guards: dict[TaskId, DeadlineGuard] = {}
        self._signal_guards: dict[TaskId, DeadlineGuard] = {}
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
        self._stop_guards(workload.task_id)
        try:
            new_guard = guards.start_guard(workload.task_id, until, marks)
        except OSError as error:
            raise TemporaryError(f"cannot start the process that enforces the task's lease: {error.strerror}") from None
        self._guards[workload.task_id], self._process_markers[workload.task_id] = new_guard, marks
        await threads.run_sync(guards.kill_stale_guards, workload.task_id, new_guard.pid)

    async def schedule_stop_signal(self, workload: Workload, at: float | None) -> None:
        id = workload.task_id
        guard = self._signal_guards.get(id)
        if guard is not None and guard.is_alive and at is not None:
            guard.set(at)
            return
        if guard is not None:
            self._signal_guards.pop(id).stop()
        if at is None:
            return
        # The lease is safe without the signal, and the next renewal tries again.
        with trio.move_on_after(SIGNAL_LOOKUP_TIMEOUT_S), suppress(ExecutorError, OSError, ValueError):
            number = await self.find_stop_signal(workload)
            if id in self._process_markers:
                self._signal_guards[id] = guards.start_guard(id, at, self._process_markers[id], number)

    async def read_lease_deadline(self, workload: Workload) -> float | None:
        return await threads.run_sync(guards.read_guard_deadline, workload.task_id)

    async def end_lease(self, workload: Workload) -> None:
        self._stop_guards(workload.task_id)
        await threads.run_sync(guards.kill_stale_guards, workload.task_id, 0)

    def _stop_guards(self, id: TaskId) -> None:
        self._process_markers.pop(id, None)
        for table in (self._signal_guards, self._guards):
            if id in table:
                table.pop(id).stop()

    async def find_stop_signal(self, workload: Workload) -> int:
        """Return the number of the task's stop signal. Raises `ExecutorError` or `ValueError` if it is unknown."""
        raise ExecutorError("this executor has no stop signals")

    async def marks_of(self, workload: Workload) -> TaskProcessMarkers:
        """Return the markers that identify the task's processes. Raises `ExecutorError` if the processes are not
        visible on this host.
        """
        raise ExecutorError("this executor cannot identify the host processes of a task")
