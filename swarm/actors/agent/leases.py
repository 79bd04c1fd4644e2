"""Renews and enforces the leases of this node's `--at-most-one` tasks. Stays idle while there are no such tasks.

Two independent mechanisms kill a task whose lease has expired. The executor's guard process works while the daemon is
dead or frozen. The daemon's own check, in this module, works when the guard has been killed or stopped.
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
from swarm.plan.nodes.leases import KILL_ALLOWANCE_S, LEASE_DURATION_S, LEASE_RENEWAL_INTERVAL_S
from swarm.runtime import SwarmError
from swarm.wire.messages.usage import RenewLease

log = logging.getLogger("swarm.agent")

LEASE_REMAINING_AT_START_MIN_S = 8.0
"""The minimum number of seconds that must remain on a lease when a task starts. A renewal grants twice as much."""
LEASE_WAIT_TIMEOUT_S = 5.0
"""Seconds that a starting task waits for a lease from the managers before its status reports the delay."""
RETRY_DELAY_S = 1.0
SHUTDOWN_RENEWAL_INTERVAL_S = 0.5
"""Seconds between renewals while the machine shuts down. The managers may be shutting down too, so a task should have
nearly a whole lease left when they stop responding.
"""
SHUTDOWN_RENEWAL_TIMEOUT_S = 2.0
"""Seconds without a renewal after which a task of a machine that is shutting down gets its stop signal out of turn."""
EXPIRY_CHECK_INTERVAL_MAX_S = 1.0
"""The maximum sleep between lease expiry checks. Trio's clock stops while the host is suspended, but the lease clock
does not.
"""
EXPIRY_CHECK_INTERVAL_MIN_S = 0.01
"""The minimum sleep between lease expiry checks. The two clocks round differently, so a shorter sleep might not advance
the lease clock.
"""


class LeaseKeeper:
    """The agent's implementation of `executors.leased.Leases`. `executors` maps runtime kinds to the executors that can
    kill tasks on their own.
    """

    def __init__(self, executors: Mapping[str, GuardedExecutor]) -> None:
        self.session: SessionUp | None = None
        self.is_only_manager = False
        """Whether this node is the cluster's only manager, and therefore renews its own leases."""
        self._executors = executors
        self._held: dict[TaskId, Workload] = {}
        self._expires_at: dict[TaskId, float] = {}
        """The expiry time of each task's lease, on its executor's clock."""
        self._held_at: dict[TaskId, float] = {}
        """The time at which this daemon started holding each task's lease, on its executor's clock."""
        self._watched: set[TaskId] = set()
        """The tasks for which `_enforce_lease` is running."""
        self._killing: set[TaskId] = set()
        """Tasks with a kill in progress. They must not start, even with a new lease, or the kill could hit the new process."""
        self._refused: dict[TaskId, ExecutorError] = {}
        """The error for each task whose executor cannot enforce its lease."""
        self._renewal_interval_s = LEASE_RENEWAL_INTERVAL_S
        self._renewing_often_since = math.inf
        self._renewal_requested = trio.Event()
        self._changed = trio.Event()
        """An event that is set when a task is granted or refused a lease, and when a kill finishes."""

    async def admit(self, workload: Workload) -> None:
        executor, id = self._get_lease_support(workload), workload.task_id
        self._refused.pop(id, None)
        self.hold(workload)
        with trio.move_on_after(LEASE_WAIT_TIMEOUT_S):
            while (
                self._expires_at.get(id, 0.0) < executor.since_boot() + LEASE_REMAINING_AT_START_MIN_S
                or id in self._killing
            ):
                changed = self._changed
                self._renewal_requested.set()
                await changed.wait()
                if id in self._refused:
                    raise self._refused.pop(id)
            return
        raise TemporaryError("waiting for a lease for this at-most-one task: the managers are not responding")

    def hold(self, workload: Workload) -> None:
        if workload.task_id not in self._held:
            self._held[workload.task_id] = workload
            self._held_at[workload.task_id] = self._get_lease_support(workload).since_boot()
            self._renewal_requested.set()

    def is_expired(self, workload: Workload) -> bool:
        return workload.task_id in self._held and self._compute_remaining_s(workload) <= 0

    def renew_often(self) -> None:
        """Renew the leases now, and frequently from now on, because the machine is shutting down."""
        self._renewal_interval_s, self._renewing_often_since = SHUTDOWN_RENEWAL_INTERVAL_S, trio.current_time()
        self._renewal_requested.set()

    def has_missed_renewal(self, id: TaskId) -> bool:
        """Return True if the task has a lease that the managers have stopped renewing. Call `renew_often` first."""
        if (workload := self._held.get(id)) is None:
            return False
        age_s = LEASE_DURATION_S - self._compute_remaining_s(workload)
        # The lease from before the shutdown may be up to one ordinary interval old without anything being wrong.
        overdue_s = age_s - LEASE_RENEWAL_INTERVAL_S
        if not self.is_only_manager:  # Otherwise no manager can have gone, and a late renewal is merely slow.
            overdue_s = max(overdue_s, min(age_s, trio.current_time() - self._renewing_often_since))
        return self.session is None or overdue_s >= SHUTDOWN_RENEWAL_TIMEOUT_S

    async def release_lease(self, workload: Workload) -> None:
        for table in (self._held, self._held_at, self._expires_at, self._refused):
            table.pop(workload.task_id, None)
        await self._get_lease_support(workload).end_lease(workload)

    async def run(self) -> None:
        """Renew and enforce all held leases until canceled."""
        async with trio.open_nursery() as nursery:
            while True:
                self._renewal_requested = trio.Event()
                for id in [id for id in self._held if id not in self._watched]:
                    self._watched.add(id)
                    nursery.start_soon(self._enforce_lease, id)
                again_at = trio.current_time() + self._renewal_interval_s if self._held else math.inf
                if self._held and not await self._renew_leases():
                    again_at = trio.current_time() + RETRY_DELAY_S
                with trio.move_on_at(again_at):
                    await self._renewal_requested.wait()

    def _compute_remaining_s(self, workload: Workload) -> float:
        # A restarted daemon does not know the lease that its predecessor obtained, only the latest that it can expire.
        id = workload.task_id
        return (
            self._expires_at.get(id, self._held_at[id] + LEASE_DURATION_S)
            - self._get_lease_support(workload).since_boot()
        )

    async def _enforce_lease(self, id: TaskId) -> None:
        """Kill the task whenever it has no valid lease. Keep checking until this node stops holding a lease for the task."""
        had_expired = False
        while (workload := self._held.get(id)) is not None:
            left_s = self._compute_remaining_s(workload)
            if left_s > 0:
                had_expired = False
                await trio.sleep(min(max(left_s, EXPIRY_CHECK_INTERVAL_MIN_S), EXPIRY_CHECK_INTERVAL_MAX_S))
                continue
            # The kill is repeated, because a start that was already in progress can complete after it.
            await self._kill(workload, is_first_attempt=not had_expired)
            had_expired = True
            await trio.sleep(RETRY_DELAY_S)
        self._watched.discard(id)

    async def _kill(self, workload: Workload, *, is_first_attempt: bool) -> None:
        """Kill a task through both of the available kill mechanisms concurrently, since either mechanism may hang. Do
        nothing if the task is not running.
        """
        id, executor = workload.task_id, self._executors[workload.spec.task.runtime_kind]

        async def attempt(kill: Callable[[], Awaitable[None]]) -> None:
            try:
                with trio.move_on_after(KILL_ALLOWANCE_S):
                    await kill()
            except ExecutorError as error:
                if is_first_attempt:
                    log.warning("could not kill task %s after its lease expired: %s", id, error)

        async def restart_guard() -> None:
            if id in self._expires_at:
                await executor.call_guarded(self._get_lease_support(workload).lease(workload, self._expires_at[id]))

        self._killing.add(id)
        async with trio.open_nursery() as nursery:
            # The runtime can kill a paused container. A guard's SIGKILL may stay pending until the container is unpaused.
            nursery.start_soon(attempt, partial(executor.kill, workload))
            # A guard signals the processes directly, so it also works while the runtime does not answer.
            if is_first_attempt:
                nursery.start_soon(attempt, restart_guard)
        self._killing.discard(id)
        self._notify_change()

    async def _renew_leases(self) -> bool:
        """Renew all leases with a single request, and return True if the renewal was granted. The new lease period is
        measured from just before the request is sent.
        """
        session = self.session
        if session is None:
            return False
        renewals = [(workload, self._get_lease_support(workload).since_boot()) for workload in self._held.values()]
        try:
            await session.dispatcher.ask(RenewLease(session.session_id), timeout_s=LEASE_RENEWAL_INTERVAL_S)
        except SwarmError as error:
            log.info("could not renew the leases of %d tasks: %s", len(renewals), error.text)
            return False
        async with trio.open_nursery() as nursery:
            for workload, requested_at in renewals:
                nursery.start_soon(self._extend_lease, workload, requested_at + LEASE_DURATION_S)
        return True

    async def _extend_lease(self, workload: Workload, expires_at: float) -> None:
        """Extend one task's lease in its executor. The call has a timeout so that a hung runtime cannot make other
        tasks' leases expire.
        """
        id, executor = workload.task_id, self._get_lease_support(workload)
        if id not in self._held:
            return  # The task has finished in the meantime.
        try:
            with trio.move_on_after(LEASE_RENEWAL_INTERVAL_S) as limit:
                await self._executors[workload.spec.task.runtime_kind].call_guarded(
                    executor.lease(workload, expires_at)
                )
            if limit.cancelled_caught:
                raise TemporaryError("cannot enforce the lease of this at-most-one task: the runtime is not responding")
            # The task finished while its lease was being extended, so release the new lease too.
            if id not in self._held:
                await executor.end_lease(workload)
                return
            self._expires_at[id] = expires_at
        except ExecutorError as error:
            self._refused[id] = error
            if id in self._expires_at:  # A task that is still waiting to start reports the error in its own status.
                log.warning("could not extend the lease of task %s: %s", id, error)
        self._notify_change()

    def _notify_change(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _get_lease_support(self, workload: Workload) -> Leasing:
        leasing = self._executors[workload.spec.task.runtime_kind].leasing
        assert leasing is not None, "the executor of a task that needs a lease must support leases"
        return leasing
