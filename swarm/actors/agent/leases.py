"""Renews the leases of this node's tasks that must never run twice. Does nothing while there are none."""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping

import trio

from swarm.actors.agent.session import SessionUp
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.executors.leased import Leasing
from swarm.model.ids import TaskId
from swarm.plan.nodes.leases import LEASE_S, RENEW_S
from swarm.runtime import SwarmError
from swarm.wire.messages.usage import RenewLease

log = logging.getLogger("swarm.agent")

START_S = 8.0
"""Seconds that must be left of a lease when a task starts. A renewal brings twice as much."""
ADMIT_S = 5.0
"""Seconds that a start waits for an answer of the managers before its task says so."""
RETRY_S = 1.0


class LeaseKeeper:
    """See `executors.leased.Leases`. `executors` are those that can end tasks by themselves, by kind."""

    def __init__(self, executors: Mapping[str, GuardedExecutor]) -> None:
        self.session: SessionUp | None = None
        self._executors = executors
        self._held: dict[TaskId, Workload] = {}
        self._until: dict[TaskId, float] = {}
        """The end of each task's lease, by its executor's clock."""
        self._refused: dict[TaskId, ExecutorError] = {}
        """Why an executor cannot end a task by itself."""
        self._wanted = trio.Event()
        self._changed = trio.Event()
        """Set when a task has a new lease, or was refused one."""

    async def admit(self, workload: Workload) -> None:
        executor, id = self._executor(workload), workload.task_id
        self._refused.pop(id, None)
        self.hold(workload)
        with trio.move_on_after(ADMIT_S):
            while self._until.get(id, 0.0) < executor.since_boot() + START_S:
                changed = self._changed
                self._wanted.set()
                await changed.wait()
                if id in self._refused:
                    raise self._refused.pop(id)
            return
        raise TemporaryError("it waits for the managers' leave, since it must never run twice: they do not answer")

    def hold(self, workload: Workload) -> None:
        if workload.task_id not in self._held:
            self._held[workload.task_id] = workload
            self._wanted.set()

    def is_over(self, workload: Workload) -> bool:
        until = self._until.get(workload.task_id)
        return until is not None and self._executor(workload).since_boot() >= until

    async def ended(self, workload: Workload) -> None:
        for known in (self._held, self._until, self._refused):
            known.pop(workload.task_id, None)
        await self._executor(workload).end_lease(workload)

    async def run(self) -> None:
        """Renew the leases as long as there are any."""
        while True:
            self._wanted = trio.Event()
            again_at = trio.current_time() + RENEW_S if self._held else math.inf
            if self._held and not await self._renew():
                again_at = trio.current_time() + RETRY_S
            with trio.move_on_at(again_at):
                await self._wanted.wait()

    async def _renew(self) -> bool:
        """Ask once. The lease counts from before the question."""
        session = self.session
        if session is None:
            return False
        asked = [(workload, self._executor(workload).since_boot()) for workload in self._held.values()]
        try:
            await session.dispatcher.ask(RenewLease(session.session_id), timeout_s=RENEW_S)
        except SwarmError as error:
            log.info("the leases of %d tasks were not renewed: %s", len(asked), error.text)
            return False
        async with trio.open_nursery() as nursery:
            for workload, at in asked:
                nursery.start_soon(self._extend, workload, at + LEASE_S)
        return True

    async def _extend(self, workload: Workload, until: float) -> None:
        """Let the task run on. A runtime that hangs must not cost the other tasks their leases."""
        id, executor = workload.task_id, self._executor(workload)
        if id not in self._held:
            return  # it has ended meanwhile
        try:
            with trio.move_on_after(RENEW_S) as limit:
                await self._executors[workload.spec.task.runtime_kind].guarded(executor.lease(workload, until))
            if limit.cancelled_caught:
                raise TemporaryError(
                    "its runtime does not answer, and must be able to end it, since it must never run twice"
                )
            if id not in self._held:
                await executor.end_lease(workload)
                return
            self._until[id] = until
        except ExecutorError as error:
            self._refused[id] = error
            if id in self._until:  # one that waits for its start says so itself
                log.warning("task %s has no new lease: %s", id, error)
        self._changed.set()
        self._changed = trio.Event()

    def _executor(self, workload: Workload) -> Leasing:
        found = self._executors[workload.spec.task.runtime_kind].leasing
        assert found is not None, "others get no task that needs a lease"
        return found
