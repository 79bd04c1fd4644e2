"""Renews and enforces the leases of this node's `--at-most-one` tasks. Stays idle while there are no such tasks.

Two independent mechanisms kill a task whose lease has expired. The executor's guard process works while the daemon is
dead or frozen. The daemon's own check, in this module, works when the guard has been killed or stopped.

Nothing is written to disk. A restarted daemon reads each lease's deadline from the guard that the previous daemon
started. A lease that never expires has no guard, so the daemon reads its terms from the stored task.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import trio
from attrs import define

from swarm.actors.agent.session import SessionUp
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.executors.leased import GracefulLeasing, Leasing
from swarm.model.ids import TaskId
from swarm.model.objects import LeaseTerms, TaskLease
from swarm.plan.nodes.leases import KILL_ALLOWANCE_S, LEASE_DURATION_S, LEASE_RENEWAL_INTERVAL_S, compute_notice_s
from swarm.runtime import SwarmError
from swarm.wire.messages.usage import RenewLease

log = logging.getLogger("swarm.agent")

LEASE_REMAINING_AT_START_MIN_S = 8.0
"""The minimum number of seconds that must remain on a lease when a task starts."""
LEASE_WAIT_TIMEOUT_S = 5.0
"""Seconds that a starting task waits for a lease from the managers before its status reports the delay."""
RENEWAL_TIMEOUT_S = 5.0
"""The timeout in seconds for each step of a renewal: the request to the leader, and the call to the executor."""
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


@define(eq=False)
class _Lease:
    """The lease of one task. Times are on its executor's clock."""

    workload: Workload
    renewed_at: float
    """When the latest successful renewal was requested. Before the first one, when this daemon began to track the
    lease.
    """
    expires_at: float
    notice_s: float = 0.0
    """Seconds between the task's stop signal and the expiry, or 0 if the task is killed without a stop signal."""
    terms: LeaseTerms | None = None
    """The terms of the latest renewal that this daemon has put into effect."""
    is_granted: bool = False
    """Whether this daemon has renewed the lease. A task must not start on a lease that was inherited from the previous
    daemon, because the node may have been fenced since.
    """
    is_awaited: bool = False
    """Whether the task is waiting for this lease in order to start. Only then may an expired lease be renewed."""
    may_have_guard: bool = True
    found_expired_at: float = -math.inf
    """When this daemon adopted the lease and found its guard missing, which it takes to mean that the lease has expired."""
    refusal: ExecutorError | None = None
    """The reason why the executor cannot enforce the lease."""


class LeaseKeeper:
    """The agent's implementation of `executors.leased.Leases`. `executors` maps runtime kinds to the executors that can
    kill tasks on their own. `get_assigned_terms` returns the terms in this node's record of a task.
    """

    def __init__(
        self,
        executors: Mapping[str, GuardedExecutor],
        get_assigned_terms: Callable[[TaskId], LeaseTerms | None] = lambda _: None,
    ) -> None:
        self.session: SessionUp | None = None
        self.is_only_manager = False
        """Whether this node is the cluster's only manager, and therefore renews its own leases."""
        self.is_removed = False
        """Whether the node has learned that it was removed, or displaced by a clone. The leader may then replace the
        node's tasks without waiting for their leases to expire.
        """
        self._executors = executors
        self._get_assigned_terms = get_assigned_terms
        self._held: dict[TaskId, _Lease] = {}
        self._unlimited: set[TaskId] = set()
        """The tasks whose latest lease never expires. It includes tasks that have exited, which may restart in place."""
        self._watched: set[TaskId] = set()
        """The tasks for which `_enforce_lease` is running."""
        self._killing: set[TaskId] = set()
        """Tasks with a kill in progress. They must not start, even with a new lease, or the kill could hit the new process."""
        self._renewal_interval_s = LEASE_RENEWAL_INTERVAL_S
        self._renewing_often_since = math.inf
        self._renewal_requested = trio.Event()
        self._changed = trio.Event()
        """An event that is set when a task is granted or refused a lease, and when a kill finishes."""

    async def admit(self, workload: Workload) -> None:
        await self.adopt(workload)
        lease = self._held[workload.task_id]
        lease.refusal, lease.is_awaited = None, True
        try:
            with trio.move_on_after(LEASE_WAIT_TIMEOUT_S):
                while not self._may_start(lease):
                    changed = self._changed
                    self._renewal_requested.set()
                    await changed.wait()
                    if lease.refusal is not None:
                        raise lease.refusal
                return
        finally:
            lease.is_awaited = False
        raise TemporaryError("waiting for a lease for this at-most-one task: the managers are not responding")

    def _may_start(self, lease: _Lease) -> bool:
        has_time = self._compute_remaining_s(lease) - lease.notice_s >= LEASE_REMAINING_AT_START_MIN_S
        return lease.is_granted and has_time and not self.is_removed and lease.workload.task_id not in self._killing

    def hold(self, workload: Workload) -> None:
        if (id := workload.task_id) not in self._held:
            now = self._read_clock(workload)
            self._held[id] = _Lease(workload, now, math.inf if id in self._unlimited else now + LEASE_DURATION_S)
            self._renewal_requested.set()

    async def adopt(self, workload: Workload) -> None:
        id, executor = workload.task_id, self._get_lease_support(workload)
        if id in self._held or not isinstance(executor, GracefulLeasing):
            self.hold(workload)
            return
        deadline, terms = await executor.read_lease_deadline(workload), self._get_assigned_terms(id)
        self.hold(workload)
        lease = self._held[id]
        # The guard's deadline takes precedence, because the stored terms may be outdated while the disk is full.
        if deadline is not None:
            self._set_expiry(lease, deadline, compute_notice_s(workload.spec, terms))
        elif terms is not None and terms.is_unlimited:
            self._set_expiry(lease, math.inf, 0.0)
        elif terms is not None:
            lease.found_expired_at = lease.renewed_at

    def is_expired(self, workload: Workload) -> bool:
        lease = self._held.get(workload.task_id)
        return lease is not None and self._compute_remaining_s(lease) <= lease.notice_s

    def was_found_expired(self, workload: Workload) -> bool:
        lease = self._held.get(workload.task_id)
        return lease is not None and self._read_clock(workload) < lease.found_expired_at + LEASE_DURATION_S

    def is_unlimited(self, workload: Workload) -> bool:
        return workload.task_id in self._unlimited

    def follow_assignments(self) -> None:
        """Renew at once if the leader has changed the terms of a lease, and forget the tasks that are gone."""
        self._unlimited = {id for id in self._unlimited if id in self._held or self._get_assigned_terms(id)}
        if any(lease.terms != self._get_assigned_terms(id) for id, lease in self._held.items()):
            self._renewal_requested.set()

    def renew_often(self) -> None:
        """Renew the leases now, and frequently from now on, because the machine is shutting down."""
        self._renewal_interval_s, self._renewing_often_since = SHUTDOWN_RENEWAL_INTERVAL_S, trio.current_time()
        self._renewal_requested.set()

    def has_missed_renewal(self, id: TaskId) -> bool:
        """Return True if the managers have stopped renewing the task's lease, and the lease ends soon.

        Call `renew_often` first.
        """
        lease = self._held.get(id)
        if lease is None or self._compute_remaining_s(lease) - lease.notice_s > LEASE_DURATION_S:
            return False
        age_s = self._read_clock(lease.workload) - lease.renewed_at
        # A renewal may take `RENEWAL_TIMEOUT_S` even if nothing is wrong, so that much of the lease's age does not
        # count.
        overdue_s = age_s - RENEWAL_TIMEOUT_S
        if not self.is_only_manager:  # Otherwise no manager can have gone, and a late renewal is merely slow.
            overdue_s = max(overdue_s, min(age_s, trio.current_time() - self._renewing_often_since))
        return self.session is None or overdue_s >= SHUTDOWN_RENEWAL_TIMEOUT_S

    async def release_lease(self, workload: Workload) -> None:
        lease = self._held.get(workload.task_id)
        if lease is not None and (self.is_expired(workload) or self.was_found_expired(workload)):
            log.warning("task %s of %s has ended, and its lease has expired", workload.task_id, workload.spec.name)
        self._held.pop(workload.task_id, None)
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
                if self.is_removed:
                    await self._shorten_leases()
                if self._held and not await self._renew_leases():
                    again_at = trio.current_time() + RETRY_DELAY_S
                with trio.move_on_at(again_at):
                    await self._renewal_requested.wait()

    def _read_clock(self, workload: Workload) -> float:
        return self._get_lease_support(workload).since_boot()

    def _compute_remaining_s(self, lease: _Lease) -> float:
        return lease.expires_at - self._read_clock(lease.workload)

    def _set_expiry(self, lease: _Lease, expires_at: float, notice_s: float) -> None:
        lease.expires_at, lease.notice_s = expires_at, notice_s
        if expires_at == math.inf:
            self._unlimited.add(lease.workload.task_id)
        else:
            self._unlimited.discard(lease.workload.task_id)

    async def _enforce_lease(self, id: TaskId) -> None:
        """Kill the task whenever it has no valid lease. Keep checking until this node stops holding a lease for the task."""
        had_expired = False
        while (lease := self._held.get(id)) is not None:
            left_s = self._compute_remaining_s(lease)
            if left_s > 0:
                had_expired = False
                await trio.sleep(min(max(left_s, EXPIRY_CHECK_INTERVAL_MIN_S), EXPIRY_CHECK_INTERVAL_MAX_S))
                continue
            # The kill is repeated, because a start that was already in progress can complete after it.
            await self._kill(lease, is_first_attempt=not had_expired)
            had_expired = True
            await trio.sleep(RETRY_DELAY_S)
        self._watched.discard(id)

    async def _kill(self, lease: _Lease, *, is_first_attempt: bool) -> None:
        """Kill a task through both of the available kill mechanisms concurrently, since either mechanism may hang. Do
        nothing if the task is not running.
        """
        workload = lease.workload
        id, executor = workload.task_id, self._executors[workload.spec.task.runtime_kind]

        async def attempt(kill: Callable[[], Awaitable[None]]) -> None:
            try:
                with trio.move_on_after(KILL_ALLOWANCE_S):
                    await kill()
            except ExecutorError as error:
                if is_first_attempt:
                    log.warning("could not kill task %s after its lease expired: %s", id, error)

        async def restart_guard() -> None:
            if lease.is_granted and self._held.get(id) is lease:
                await executor.call_guarded(self._get_lease_support(workload).lease(workload, lease.expires_at))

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
        renewals = {id: (lease, self._read_clock(lease.workload)) for id, lease in self._held.items()}
        request = RenewLease(session.session_id, tuple(TaskLease(id, lease.terms) for id, lease in self._held.items()))
        try:
            reply = await session.dispatcher.ask(request, timeout_s=RENEWAL_TIMEOUT_S)
        except SwarmError as error:
            log.info("could not renew the leases of %d tasks: %s", len(renewals), error.text)
            return False
        granted = {it.task_id: it.terms for it in reply or ()}
        async with trio.open_nursery() as nursery:
            for id, (lease, requested_at) in renewals.items():
                nursery.start_soon(self._extend_lease, lease, requested_at, granted.get(id))
        return True

    async def _shorten_leases(self) -> None:
        """Cut the leases of a removed node to the minimum duration."""
        for lease in list(self._held.values()):
            if self._compute_remaining_s(lease) > LEASE_DURATION_S:
                terms = LeaseTerms(LEASE_DURATION_S, LEASE_DURATION_S, serial=0)
                await self._extend_lease(lease, self._read_clock(lease.workload), terms)

    async def _extend_lease(self, lease: _Lease, requested_at: float, terms: LeaseTerms | None) -> None:
        """Put a renewal into effect. There is a timeout, so that a hung runtime cannot make other tasks' leases expire."""
        workload, id = lease.workload, lease.workload.task_id
        if not self._may_extend(lease):
            return
        expires_at = requested_at + (LEASE_DURATION_S if terms is None else terms.duration_s)
        if terms is not None and terms.is_unlimited:
            expires_at = math.inf
        executor = self._get_lease_support(workload)
        notice_s = compute_notice_s(workload.spec, terms) if isinstance(executor, GracefulLeasing) else 0.0
        try:
            with trio.move_on_after(RENEWAL_TIMEOUT_S) as limit:
                arrangement = self._arrange_expiry(lease, expires_at, notice_s)
                await self._executors[workload.spec.task.runtime_kind].call_guarded(arrangement)
            if limit.cancelled_caught:
                raise TemporaryError("cannot enforce the lease of this at-most-one task: the runtime is not responding")
            if self._held.get(id) is not lease:  # The task finished meanwhile, so release the new lease too.
                await executor.end_lease(workload)
            elif self._may_extend(lease):
                self._set_expiry(lease, expires_at, notice_s)
                if terms is not None and terms != lease.terms and terms.outstanding_s > terms.duration_s:
                    self._renewal_requested.set()  # confirm the shorter lease, so that a failover can start sooner
                lease.renewed_at, lease.terms, lease.is_granted = requested_at, terms, True
        except ExecutorError as error:
            lease.refusal = error
            if lease.is_granted:  # A task that is still waiting to start reports the error in its own status.
                log.warning("could not extend the lease of task %s: %s", id, error)
        self._notify_change()

    def _may_extend(self, lease: _Lease) -> bool:
        is_held = self._held.get(lease.workload.task_id) is lease
        return is_held and (lease.is_awaited or not self.is_expired(lease.workload))

    async def _arrange_expiry(self, lease: _Lease, expires_at: float, notice_s: float) -> None:
        workload, executor = lease.workload, self._get_lease_support(lease.workload)
        if expires_at < math.inf:
            lease.may_have_guard = True
            await executor.lease(workload, expires_at)
            if isinstance(executor, GracefulLeasing):
                await executor.schedule_stop_signal(workload, expires_at - notice_s if notice_s else None)
        elif lease.may_have_guard:
            await executor.end_lease(workload)
            lease.may_have_guard = False

    def _notify_change(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _get_lease_support(self, workload: Workload) -> Leasing:
        leasing = self._executors[workload.spec.task.runtime_kind].leasing
        assert leasing is not None, "the executor of a task that needs a lease must support leases"
        return leasing
