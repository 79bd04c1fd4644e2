"""Enforces leases for at-most-one tasks, which may run only while their node holds a lease for them.

An executor that implements `Leasing` kills a task when its lease expires, even if the daemon is gone.
`LeasedController` starts a task only once it has a lease, and the agent renews the lease. The agent also kills the task
when the lease expires, in case the executor's own mechanism has failed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol, runtime_checkable

from attrs import evolve

from swarm.executors.base import Controller, Exit, LogLine, LogOptions, Running, TaskExited, Workload

LEASE_EXPIRED_DETAIL = (
    "the task's lease expired because the managers did not respond to its node in time (--at-most-one)"
)
"""The message in the exit status of a task that was killed because its lease expired."""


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
        """Cancel the pending kill of a task that has exited."""
        ...


class Leases(Protocol):
    """The interface to the node's leases, which the agent maintains."""

    async def admit(self, workload: Workload) -> None:
        """Wait until the task has a lease. Raises `TemporaryError` if the managers do not respond."""
        ...

    def hold(self, workload: Workload) -> None:
        """Keep renewing the lease of a task that may already be running."""
        ...

    def is_expired(self, workload: Workload) -> bool:
        """Return True if the task's lease has expired."""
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
        running = await self.inner.start()
        if self._leases.is_expired(self._workload):
            await self.inner.terminate()
            raise TaskExited(LEASE_EXPIRED_DETAIL, Exit(137, LEASE_EXPIRED_DETAIL))
        return running

    async def wait(self) -> Exit:
        self._leases.hold(self._workload)
        exit = await self.inner.wait()
        return await self._release_lease_after_exit(exit)

    async def shutdown(self) -> Exit:
        return await self._release_lease_after_exit(await self.inner.shutdown())

    async def _release_lease_after_exit(self, exit: Exit) -> Exit:
        was_cut_off = exit.code != 0 and self._leases.is_expired(self._workload)
        await self._leases.release_lease(self._workload)
        return evolve(exit, detail=LEASE_EXPIRED_DETAIL, is_interrupted=False) if was_cut_off else exit

    async def terminate(self) -> None:
        await self.inner.terminate()
        await self._leases.release_lease(self._workload)

    async def remove(self) -> None:
        await self.inner.remove()
        await self._leases.release_lease(self._workload)

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        return self.inner.logs(options)
