"""Protects a node from bugs in executors, which third parties may write.

Every call of an executor either succeeds or fails with an `ExecutorError`, which all callers handle. The traceback is
logged. Bugs in a task's controller end in that task's supervisor instead (`actors/agent/tasks/supervisor.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, TypeVar

import trio

from swarm.executors.base import Controller, Executor, ExecutorError, TemporaryError, Workload
from swarm.executors.capabilities import Asker, Balancing, KnowsAskers, Networking, Outliving, Stray
from swarm.executors.leased import LeasedController, Leases, Leasing
from swarm.executors.measuring import Measuring
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import TaskId
from swarm.model.specs import NodeDescription

T = TypeVar("T")

log = logging.getLogger("swarm.agent")

RUN_AGAIN_S = 5.0
"""Seconds before an executor's own work is started again after a bug."""
BUGS_MAX = 100
"""Different bugs of one executor that are logged."""


def failure_of(kind: str, bug: Exception) -> ExecutorError:
    """The error that callers get for a bug in the executor of this kind."""
    return ExecutorError(f"the executor {kind} has a bug; the log of this node has the details: {bug!r}")


async def end(executor: Executor, workload: Workload) -> None:
    """End a task that its controller cannot drive. Its output is kept if possible.

    Raises `ExecutorError` when the task may still run.
    """
    try:
        await executor.controller(workload).terminate()
    except TemporaryError:
        raise
    except Exception as bug:
        log.info("task %s is deleted, because it cannot be stopped otherwise: %r", workload.task_id, bug)
        await executor.discard(workload.task_id)


class GuardedExecutor:
    """An `Executor` whose methods raise only `ExecutorError`. Controllers are not covered."""

    def __init__(self, executor: Executor) -> None:
        self.kind = executor.kind
        self._executor = executor
        self.leases: Leases | None = None
        """For tasks that must never run twice."""
        self._logged: set[str] = set()
        """Bugs whose traceback was logged, since some occur every second."""

    def controller(self, workload: Workload) -> Controller:
        """The executor's own controller. A task that must never run twice gets one that asks for a lease."""
        controller = self._executor.controller(workload)
        if not workload.spec.at_most_one:
            return controller
        if self.leases is None or self.leasing is None:
            raise ExecutorError(f"the executor {self.kind} cannot end a task by itself, as --at-most-one needs it")
        return LeasedController(controller, workload, self.leases)

    async def kill(self, workload: Workload) -> None:
        """Kill the task through a controller of its own, whatever operation its supervisor is waiting for."""

        async def terminate() -> None:
            await self._executor.controller(workload).terminate()

        await self.guarded(terminate())

    async def describe(self, base: NodeDescription) -> NodeDescription:
        return await self.guarded(self._executor.describe(base))

    async def known_tasks(self) -> frozenset[TaskId]:
        return await self.guarded(self._executor.known_tasks())

    async def discard(self, task_id: TaskId) -> None:
        await self.guarded(self._executor.discard(task_id))

    async def run(self) -> None:
        """Run the executor's own work, and start it again whenever it fails."""
        while True:
            try:
                return await self.guarded(self._executor.run())
            except ExecutorError:
                await trio.sleep(RUN_AGAIN_S)

    async def strays(self) -> tuple[Stray, ...]:
        """Tasks of other nodes on this machine; empty if the executor cannot find them."""
        executor = self._executor
        return await self.guarded(executor.strays()) if isinstance(executor, Outliving) else ()

    async def end_stray(self, task_id: TaskId) -> None:
        """See `Outliving`."""
        assert isinstance(self._executor, Outliving), "only such an executor knows of strays"
        await self.guarded(self._executor.end_stray(task_id))

    @property
    def measuring(self) -> Measuring | None:
        """The executor, if it can measure its tasks. Its bugs are the caller's to catch, with `guarded`."""
        return self._executor if isinstance(self._executor, Measuring) else None

    @property
    def leasing(self) -> Leasing | None:
        """The executor, if its tasks can end by themselves."""
        return self._executor if isinstance(self._executor, Leasing) else None

    @property
    def networking(self) -> GuardedNetworking | None:
        """The executor's networking; None if its tasks cannot use networks of the cluster."""
        executor = self._executor
        if not isinstance(executor, Networking):
            return None
        return (GuardedBalancing if isinstance(executor, Balancing) else GuardedNetworking)(executor, self.guarded)

    async def guarded(self, call: Awaitable[T]) -> T:
        """The result of the call. A bug is raised as an `ExecutorError`."""
        try:
            return await call
        except ExecutorError:
            raise
        except Exception as bug:
            if repr(bug) not in self._logged and len(self._logged) < BUGS_MAX:
                self._logged.add(repr(bug))
                log.error("a bug in the executor %s", self.kind, exc_info=bug)
            raise failure_of(self.kind, bug) from None


class GuardedNetworking:
    """A `Networking` whose methods raise only `ExecutorError`."""

    def __init__(self, networking: Networking, guarded: Callable[[Awaitable[Any]], Awaitable[Any]]) -> None:
        self._networking = networking
        self._guarded = guarded

    async def connect(self, place: NetworkPlace, peers: frozenset[str]) -> None:
        await self._guarded(self._networking.connect(place, peers))

    async def disconnect(self, number: int) -> None:
        await self._guarded(self._networking.disconnect(number))

    async def connected(self) -> frozenset[int]:
        return frozenset(await self._guarded(self._networking.connected()))

    async def asker(self, number: int, address: str) -> Asker | None:
        """See `KnowsAskers`. None if the executor does not support it, or fails."""
        if not isinstance(self._networking, KnowsAskers):
            return None
        try:
            found: Asker | None = await self._guarded(self._networking.asker(number, address))
        except ExecutorError:
            return None
        return found


class GuardedBalancing(GuardedNetworking):
    """The same for one that is `Balancing` too."""

    async def balance(self, place: NetworkPlace, services: Mapping[str, Collection[str]]) -> None:
        assert isinstance(self._networking, Balancing), "others get the plain class"
        await self._guarded(self._networking.balance(place, services))
