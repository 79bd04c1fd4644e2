"""Enforces leases for at-most-one tasks, which may run only while their node holds a lease for them.

An executor that implements `Leasing` kills a task when its lease expires, even if the daemon is gone.
`LeasedController` starts a task only once it has a lease, and the agent renews the lease. The agent also kills the task
when the lease expires, in case the executor's own mechanism has failed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Sequence
from typing import Protocol, runtime_checkable

from attrs import evolve

from swarm.executors.base import Controller, Exit, LogLine, LogOptions, Running, TaskExited, TemporaryError, Workload
from swarm.executors.restart import SupportsRestart
from swarm.model.objects import TaskAddress

LEASE_EXPIRED_DETAIL = (
    "the task's lease expired because the managers did not respond to its node in time (--at-most-one)"
)
"""The message in the exit status of a task that was stopped because its lease expired."""


@runtime_checkable
class Leasing(Protocol):
    """The interface of an executor that can kill a task when the task's lease expires, even if the daemon is not running."""

    def since_boot(self) -> float:
        """Return the time in seconds on a monotonic clock that keeps running while the host is suspended."""
        ...

    async def lease(self, workload: Workload, until: float) -> None:
        """Arrange for the task to be killed at time `until` on the `since_boot` clock, even if no daemon is running then.

        A later call moves the deadline. The first call precedes the task's start. If the lease expires, this is called
        once more with a time in the past.
        """
        ...

    async def end_lease(self, workload: Workload) -> None:
        """Cancel the pending kill of a task that has exited, or whose lease no longer expires."""
        ...


@runtime_checkable
class GracefulLeasing(Protocol):
    """An optional addition to `Leasing`. Without it, a task is killed without a stop signal, and a restarted daemon
    assumes that a lease has the minimum duration.
    """

    async def schedule_stop_signal(self, workload: Workload, at: float | None) -> None:
        """Schedule the task's stop signal for the time `at`, or cancel it if `at` is None.

        This is called after each call to `lease`, and replaces the previous schedule.
        """
        ...

    async def read_lease_deadline(self, workload: Workload) -> float | None:
        """Return the time of the pending kill, which an earlier daemon may have arranged, or None if there is none."""
        ...


class Leases(Protocol):
    """The interface to the node's leases, which the agent maintains."""

    async def admit(self, workload: Workload) -> None:
        """Wait until the task has a lease. Raises `TemporaryError` if the managers do not respond."""
        ...

    def hold(self, workload: Workload) -> None:
        """Keep renewing the lease of a task that may already be running."""
        ...

    async def adopt(self, workload: Workload) -> None:
        """Keep renewing the lease of a task that may already be running, and take over the deadline that a previous
        daemon has set for it, if any.
        """
        ...

    def is_expired(self, workload: Workload) -> bool:
        """Return True if the task's lease has expired, or is so close to expiry that the stop signal is due."""
        ...

    def was_found_expired(self, workload: Workload) -> bool:
        """Return True if `adopt` found that the task's lease had already expired. The result is False again after
        `LEASE_DURATION_S`, so that a later exit is not blamed on the lease.
        """
        ...

    def is_unlimited(self, workload: Workload) -> bool:
        """Return True if the task's latest lease never expires, even if the task has exited since."""
        ...

    async def release_lease(self, workload: Workload) -> None:
        """Release the lease of a task that has exited."""
        ...


class LeasedController:
    """A `Controller` wrapper that runs an at-most-one task only while it has a lease."""

    def __init__(self, inner: Controller, workload: Workload, leases: Leases) -> None:
        self.inner = inner
        """The executor's own controller for the task."""
        self._workload = workload
        self._leases = leases

    async def prepare(self) -> None:
        await self.inner.prepare()

    async def start(self) -> Running:
        """Start the task once it has a lease. If the lease expires during startup, the task is killed immediately."""
        await self._leases.admit(self._workload)
        return await self._await_start(self.inner.start())

    async def is_running(self) -> bool:
        """See `SupportsRestart`. Return False if the executor cannot restart the task."""
        return isinstance(self.inner, SupportsRestart) and await self.inner.is_running()

    async def restart(self, addresses: Sequence[TaskAddress]) -> Running:
        """Restart a task whose lease never expires.

        This needs no renewal, because the managers already assume that such a task may still be running.
        """
        assert isinstance(self.inner, SupportsRestart), "the controller must support restarts"
        if not self._leases.is_unlimited(self._workload):
            raise TemporaryError("this at-most-one task needs a lease from the managers")
        self._leases.hold(self._workload)
        return await self._await_start(self.inner.restart(addresses))

    async def _await_start(self, start: Awaitable[Running]) -> Running:
        try:
            running = await start
        except TaskExited as error:
            if not self._has_lease_caused(error.exit):
                raise
            raise TaskExited(LEASE_EXPIRED_DETAIL, _blame_lease(error.exit)) from error
        if self._leases.is_expired(self._workload):
            await self.inner.terminate()
            raise TaskExited(LEASE_EXPIRED_DETAIL, _blame_lease(Exit(137)))
        return running

    async def wait(self) -> Exit:
        await self._leases.adopt(self._workload)
        exit = await self.inner.wait()
        return await self._release_lease_after_exit(exit)

    async def shutdown(self) -> Exit:
        return await self._release_lease_after_exit(await self.inner.shutdown())

    async def _release_lease_after_exit(self, exit: Exit) -> Exit:
        was_cut_off = self._has_lease_caused(exit)
        await self._leases.release_lease(self._workload)
        return _blame_lease(exit) if was_cut_off else exit

    def _has_lease_caused(self, exit: Exit) -> bool:
        # The exit code proves nothing, because many programs exit with 0 after their stop signal.
        was_found_expired = self._leases.was_found_expired(self._workload) and not exit.is_interrupted
        return was_found_expired or self._leases.is_expired(self._workload)

    async def terminate(self) -> None:
        await self.inner.terminate()
        await self._leases.release_lease(self._workload)

    async def remove(self) -> None:
        await self.inner.remove()
        await self._leases.release_lease(self._workload)

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        return self.inner.logs(options)


def _blame_lease(exit: Exit) -> Exit:
    """Attribute an exit to the lease's expiry, so that the task is replaced at once and uses no restart attempt."""
    return evolve(exit, detail=LEASE_EXPIRED_DETAIL, is_interrupted=True)
