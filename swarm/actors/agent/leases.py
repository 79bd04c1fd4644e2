"""Renews and enforces the leases of this node's `--at-most-one` tasks. Does nothing while there are none.

Two independent mechanisms kill a task whose lease has expired. The executor's guard process works while the daemon is dead or
frozen. The daemon's own check, here, works when the guard has been killed or stopped.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import trio

from swarm.actors.agent.session import SessionUp
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.executors.leased import Leasing
from swarm.model.ids import TaskId
from swarm.plan.nodes.leases import KILL_S, LEASE_S, RENEW_S
from swarm.runtime import SwarmError
from swarm.wire.messages.usage import RenewLease

log = logging.getLogger("swarm.agent")

START_S = 8.0
"""Seconds that must be left of a lease when a task starts. A renewal brings twice as much."""
ADMIT_S = 5.0
"""Seconds that a start waits for an answer of the managers before its task says so."""
RETRY_S = 1.0
CHECK_S = 1.0
"""The longest sleep between two checks for expiry. Trio's clock stops while the machine is suspended; a lease's does not."""
SLEEP_S_MIN = 0.01
"""The shortest such sleep. The two clocks round differently, so a shorter one might not advance the lease's clock."""


class LeaseKeeper:
    """See `executors.leased.Leases`. `executors` are those that can end tasks by themselves, by kind."""

    def __init__(self, executors: Mapping[str, GuardedExecutor]) -> None:
        self.session: SessionUp | None = None
        self._executors = executors
        self._held: dict[TaskId, Workload] = {}
        self._until: dict[TaskId, float] = {}
        """The end of each task's lease, by its executor's clock."""
        self._held_at: dict[TaskId, float] = {}
        """When this daemon began to hold each task, by the same clock."""
        self._watched: set[TaskId] = set()
        """Tasks for which `_enforce` is running."""
        self._killing: set[TaskId] = set()
        """Tasks with a kill in progress. They must not start, even with a new lease, or the kill could hit the new process."""
        self._refused: dict[TaskId, ExecutorError] = {}
        """Why an executor cannot end a task by itself."""
        self._wanted = trio.Event()
        self._changed = trio.Event()
        """Set when a task has a new lease or was refused one, and when a kill has finished."""

    async def admit(self, workload: Workload) -> None:
        executor, id = self._executor(workload), workload.task_id
        self._refused.pop(id, None)
        self.hold(workload)
        with trio.move_on_after(ADMIT_S):
            while self._until.get(id, 0.0) < executor.since_boot() + START_S or id in self._killing:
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
            self._held_at[workload.task_id] = self._executor(workload).since_boot()
            self._wanted.set()

    def is_over(self, workload: Workload) -> bool:
        return workload.task_id in self._held and self._seconds_left(workload) <= 0

    async def ended(self, workload: Workload) -> None:
        for known in (self._held, self._held_at, self._until, self._refused):
            known.pop(workload.task_id, None)
        await self._executor(workload).end_lease(workload)

    async def run(self) -> None:
        """Renew and enforce the leases as long as there are any."""
        async with trio.open_nursery() as nursery:
            while True:
                self._wanted = trio.Event()
                for id in [id for id in self._held if id not in self._watched]:
                    self._watched.add(id)
                    nursery.start_soon(self._enforce, id)
                again_at = trio.current_time() + RENEW_S if self._held else math.inf
                if self._held and not await self._renew():
                    again_at = trio.current_time() + RETRY_S
                with trio.move_on_at(again_at):
                    await self._wanted.wait()

    def _seconds_left(self, workload: Workload) -> float:
        # A restarted daemon does not know the lease that its predecessor obtained, only the latest that it can expire.
        id = workload.task_id
        return self._until.get(id, self._held_at[id] + LEASE_S) - self._executor(workload).since_boot()

    async def _enforce(self, id: TaskId) -> None:
        """Kill the task whenever it has no valid lease, until it is no longer held."""
        had_expired = False
        while (workload := self._held.get(id)) is not None:
            left_s = self._seconds_left(workload)
            if left_s > 0:
                had_expired = False
                await trio.sleep(min(max(left_s, SLEEP_S_MIN), CHECK_S))
                continue
            # The kill is repeated, because a start that was already in progress can complete after it.
            await self._kill(workload, is_first_attempt=not had_expired)
            had_expired = True
            await trio.sleep(RETRY_S)
        self._watched.discard(id)

    async def _kill(self, workload: Workload, *, is_first_attempt: bool) -> None:
        """Kill a task in both available ways, concurrently, since either may hang. Does nothing if it is not running."""
        id, executor = workload.task_id, self._executors[workload.spec.task.runtime_kind]

        async def attempt(kill: Callable[[], Awaitable[None]]) -> None:
            try:
                with trio.move_on_after(KILL_S):
                    await kill()
            except ExecutorError as error:
                if is_first_attempt:
                    log.warning("the lease of task %s has expired, and killing it failed: %s", id, error)

        async def restart_guard() -> None:
            if id in self._until:
                await executor.guarded(self._executor(workload).lease(workload, self._until[id]))

        self._killing.add(id)
        async with trio.open_nursery() as nursery:
            # The runtime can kill a paused container. A guard's SIGKILL may stay pending until the container is unpaused.
            nursery.start_soon(attempt, partial(executor.kill, workload))
            # A guard signals the processes directly, so it also works while the runtime does not answer.
            if is_first_attempt:
                nursery.start_soon(attempt, restart_guard)
        self._killing.discard(id)
        self._notify_change()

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
        self._notify_change()

    def _notify_change(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _executor(self, workload: Workload) -> Leasing:
        found = self._executors[workload.spec.task.runtime_kind].leasing
        assert found is not None, "others get no task that needs a lease"
        return found
