"""Tasks that must never run twice: they run only while their node has a lease for them.

An executor that is `Leasing` ends a task when its lease is over, whatever has become of the daemon. `LeasedController`
lets a task start only with a lease, and the agent renews it. The agent also kills the task when the lease expires, in
case the executor's own mechanism has failed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol, runtime_checkable

from attrs import evolve

from swarm.executors.base import Controller, Exit, LogLine, LogOptions, Running, TaskExited, Workload

CUT_OFF = "the managers did not answer its node in time, and it must never run twice (--at-most-one)"
"""Why a task was killed."""


@runtime_checkable
class Leasing(Protocol):
    """Implemented by an executor whose tasks end by themselves when their lease is over."""

    def since_boot(self) -> float:
        """Seconds of a clock that never jumps, and goes on while the machine sleeps."""
        ...

    async def lease(self, workload: Workload, until: float) -> None:
        """Kill the task at this moment of that clock, even if no daemon runs then. A later call moves the moment. Called before
        the start for the first time, and once more with a moment in the past if the lease expires."""
        ...

    async def end_lease(self, workload: Workload) -> None:
        """The task has ended: there is nothing to kill any more."""
        ...


class Leases(Protocol):
    """The node's leases, as the agent keeps them."""

    async def admit(self, workload: Workload) -> None:
        """Return when the task has a lease. Raises `TemporaryError` if the managers do not answer."""
        ...

    def hold(self, workload: Workload) -> None:
        """The task may run already: renew its lease."""
        ...

    def is_over(self, workload: Workload) -> bool:
        """Whether the task's lease is over."""
        ...

    async def ended(self, workload: Workload) -> None:
        """The task has ended."""
        ...


class LeasedController:
    """The controller of such a task; see `Controller`."""

    def __init__(self, inner: Controller, workload: Workload, leases: Leases) -> None:
        self.inner = inner
        """The executor's own."""
        self._workload = workload
        self._leases = leases

    async def prepare(self) -> None:
        await self.inner.prepare()

    async def start(self) -> Running:
        """Start the task once it has a lease. If that ended in between, the task is killed at once."""
        await self._leases.admit(self._workload)
        running = await self.inner.start()
        if self._leases.is_over(self._workload):
            await self.inner.terminate()
            raise TaskExited(CUT_OFF, Exit(137, CUT_OFF))
        return running

    async def wait(self) -> Exit:
        self._leases.hold(self._workload)
        exit = await self.inner.wait()
        return await self._over(exit)

    async def shutdown(self) -> Exit:
        return await self._over(await self.inner.shutdown())

    async def _over(self, exit: Exit) -> Exit:
        was_cut_off = exit.code != 0 and self._leases.is_over(self._workload)
        await self._leases.ended(self._workload)
        return evolve(exit, detail=CUT_OFF) if was_cut_off else exit

    async def terminate(self) -> None:
        await self.inner.terminate()
        await self._leases.ended(self._workload)

    async def remove(self) -> None:
        await self.inner.remove()
        await self._leases.ended(self._workload)

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        return self.inner.logs(options)
