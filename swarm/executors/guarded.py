"""Protects a node from bugs in executors, which may be written by third parties.

Every executor call either succeeds or raises `ExecutorError`, which all callers handle. The traceback of any other
exception is logged. Bugs in a task's controller are caught by that task's supervisor instead
(`actors/agent/tasks/supervisor.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, TypeVar

import trio

from swarm.executors.base import Controller, Executor, ExecutorError, TemporaryError, Workload
from swarm.executors.capabilities import (
    DnsClient,
    IdentifiesDnsClients,
    LoadBalancing,
    ManagesStrayTasks,
    Networking,
    PrefetchesImages,
    SeesConnections,
    SeesTaskProcesses,
    StrayTask,
)
from swarm.executors.leased import LeasedController, Leases, Leasing
from swarm.executors.measuring import Measuring
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import TaskId
from swarm.model.specs import NodeDescription

T = TypeVar("T")

log = logging.getLogger("swarm.agent")

RESTART_DELAY_S = 5.0
"""Seconds to wait before restarting an executor's background work after it crashes."""
LOGGED_BUGS_MAX = 100
"""The maximum number of distinct bugs that are logged per executor."""


def make_bug_error(kind: str, bug: Exception) -> ExecutorError:
    """Return the error that callers receive for an unexpected exception in the executor of this kind."""
    return ExecutorError(f"the executor {kind} has a bug; see this node's log for details: {bug!r}")


async def force_stop_task(executor: Executor, workload: Workload) -> None:
    """Kill a task that its controller can no longer manage, keeping its output if possible.

    Raises `ExecutorError` if the task may still be running.
    """
    try:
        await executor.controller(workload).terminate()
    except TemporaryError:
        raise
    except Exception as bug:
        log.info("discarding task %s because its controller failed to terminate the task: %r", workload.task_id, bug)
        await executor.discard(workload.task_id)


class GuardedExecutor:
    """An `Executor` wrapper whose methods raise only `ExecutorError`. Controllers are not wrapped."""

    def __init__(self, executor: Executor) -> None:
        self.kind = executor.kind
        self._executor = executor
        self.leases: Leases | None = None
        """The node's leases, which at-most-one tasks require."""
        self._logged_bugs: set[str] = set()
        """The bugs whose traceback has already been logged. Each is logged only once, because some recur every second."""

    def controller(self, workload: Workload) -> Controller:
        """Return the wrapped executor's controller. For an at-most-one task, return a controller that acquires a lease
        first.
        """
        controller = self._executor.controller(workload)
        if not workload.spec.at_most_one:
            return controller
        if self.leases is None or self.leasing is None:
            raise ExecutorError(
                f"the executor {self.kind} cannot stop a task when its lease expires, which --at-most-one requires"
            )
        return LeasedController(controller, workload, self.leases)

    async def kill(self, workload: Workload) -> None:
        """Kill the task through a newly created controller, so that the kill works even if the task's supervisor is
        blocked.
        """

        async def terminate() -> None:
            await self._executor.controller(workload).terminate()

        await self.call_guarded(terminate())

    async def describe(self, base: NodeDescription) -> NodeDescription:
        return await self.call_guarded(self._executor.describe(base))

    async def known_tasks(self) -> frozenset[TaskId]:
        return await self.call_guarded(self._executor.known_tasks())

    async def discard(self, task_id: TaskId) -> None:
        await self.call_guarded(self._executor.discard(task_id))

    async def prefetch_image(self, image: str, registry_auth: str) -> str | None:
        """Pull an image in advance, if the executor can. See `PrefetchesImages`."""
        if isinstance(self._executor, PrefetchesImages):
            return await self.call_guarded(self._executor.prefetch_image(image, registry_auth))
        return None

    async def run(self) -> None:
        """Run the executor's background work, restarting it whenever it fails."""
        while True:
            try:
                return await self.call_guarded(self._executor.run())
            except ExecutorError:
                await trio.sleep(RESTART_DELAY_S)

    async def strays(self) -> tuple[StrayTask, ...]:
        """Return the tasks of other nodes that run on this host, or an empty tuple if the executor cannot detect them."""
        executor = self._executor
        return await self.call_guarded(executor.strays()) if isinstance(executor, ManagesStrayTasks) else ()

    async def end_stray(self, task_id: TaskId) -> None:
        """Stop a task that belongs to another node. See `ManagesStrayTasks`."""
        assert isinstance(self._executor, ManagesStrayTasks), "the executor must implement ManagesStrayTasks"
        await self.call_guarded(self._executor.end_stray(task_id))

    @property
    def measuring(self) -> Measuring | None:
        """The wrapped executor if it can measure its tasks, otherwise None. Callers must wrap its calls in `call_guarded`."""
        return self._executor if isinstance(self._executor, Measuring) else None

    @property
    def leasing(self) -> Leasing | None:
        """The wrapped executor if it can enforce leases, otherwise None."""
        return self._executor if isinstance(self._executor, Leasing) else None

    @property
    def networking(self) -> GuardedNetworking | None:
        """The executor's networking capability, or None if its tasks cannot use cluster networks."""
        executor = self._executor
        if not isinstance(executor, Networking):
            return None
        return (GuardedBalancing if isinstance(executor, LoadBalancing) else GuardedNetworking)(
            executor, self.call_guarded
        )

    def is_task_running(self, pid: int, handle: str) -> bool:
        """Return False if the executor does not implement `SeesTaskProcesses`."""
        return isinstance(self._executor, SeesTaskProcesses) and self._executor.is_task_running(pid, handle)

    async def call_guarded(self, call: Awaitable[T]) -> T:
        """Await `call` and return its result, converting any unexpected exception to an `ExecutorError`."""
        try:
            return await call
        except ExecutorError:
            raise
        except Exception as bug:
            if repr(bug) not in self._logged_bugs and len(self._logged_bugs) < LOGGED_BUGS_MAX:
                self._logged_bugs.add(repr(bug))
                log.error("unexpected exception in executor %s", self.kind, exc_info=bug)
            raise make_bug_error(self.kind, bug) from None


class GuardedNetworking:
    """A `Networking` wrapper whose methods raise only `ExecutorError`."""

    def __init__(self, networking: Networking, guarded: Callable[[Awaitable[Any]], Awaitable[Any]]) -> None:
        self._networking = networking
        self._call_guarded = guarded
        if isinstance(networking, SeesConnections):
            self.connections = networking.connections

    async def connect(self, place: NodeNetwork, peers: frozenset[str]) -> None:
        await self._call_guarded(self._networking.connect(place, peers))

    async def disconnect(self, number: int) -> None:
        await self._call_guarded(self._networking.disconnect(number))

    async def connected(self) -> frozenset[int]:
        return frozenset(await self._call_guarded(self._networking.connected()))

    async def asker(self, number: int, address: str) -> DnsClient | None:
        """Return the container that sent a DNS query. Return None if the executor fails or does not implement
        `IdentifiesDnsClients`.
        """
        if not isinstance(self._networking, IdentifiesDnsClients):
            return None
        try:
            client: DnsClient | None = await self._call_guarded(self._networking.asker(number, address))
        except ExecutorError:
            return None
        return client


class GuardedBalancing(GuardedNetworking):
    """A `GuardedNetworking` for an executor that also implements `LoadBalancing`."""

    async def balance(self, place: NodeNetwork, services: Mapping[str, Collection[str]]) -> None:
        assert isinstance(self._networking, LoadBalancing), "the executor must implement LoadBalancing"
        await self._call_guarded(self._networking.balance(place, services))
