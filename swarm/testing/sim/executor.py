"""A simulated machine's executors, as one run of its daemon uses them. The tasks keep running without the daemon.

As in `disk.py`, any call that a run makes after its crash waits forever.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping

from swarm.executors.base import Controller, Executor, LogLine, LogOptions, Workload
from swarm.executors.capabilities import Balancing, Networking
from swarm.executors.exec import RunsPrograms
from swarm.executors.leased import Leasing
from swarm.executors.measuring import Measuring
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.specs import NodeDescription
from swarm.testing.sim.images import SharingExecutor
from swarm.testing.sim.net import Life, guarded


class SimController:
    """`executors.base.Controller` for one run."""

    prepare = guarded(Controller.prepare)
    start = guarded(Controller.start)
    wait = guarded(Controller.wait)
    shutdown = guarded(Controller.shutdown)
    terminate = guarded(Controller.terminate)
    run_program = guarded(RunsPrograms.run_program)
    copy = guarded(RunsPrograms.copy)
    file_stat = guarded(RunsPrograms.file_stat)
    remove = guarded(Controller.remove)

    def __init__(self, inner: Controller, life: Life) -> None:
        self._inner = inner
        self._life = life

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        return self._inner.logs(options)


class SimExecutor:
    """`executors.base.Executor` for one run. Its tasks outlive the run."""

    known_tasks = guarded(Executor.known_tasks)
    discard = guarded(Executor.discard)
    _lease = guarded(Leasing.lease)

    def __init__(self, inner: Executor, life: Life) -> None:
        self.kind = inner.kind
        self._inner = inner
        self._life = life
        if isinstance(inner, Measuring):
            self.consumption, self.answer = inner.consumption, inner.answer
        if isinstance(inner, Leasing):
            self.since_boot, self.lease, self.end_lease = inner.since_boot, self._lease, inner.end_lease

    async def describe(self, base: NodeDescription) -> NodeDescription:
        return await self._inner.describe(base)

    def controller(self, workload: Workload) -> SimController:
        return SimController(self._inner.controller(workload), self._life)

    async def run(self) -> None:
        await self._inner.run()


class SimNetworkedExecutor(SimExecutor):
    """An executor whose tasks can use the cluster's networks."""

    def __init__(self, inner: Executor, networking: Networking, life: Life) -> None:
        super().__init__(inner, life)
        self._networking = networking

    async def connect(self, place: NetworkPlace, peers: frozenset[str]) -> None:
        await self._life.check()
        await self._networking.connect(place, peers)

    async def disconnect(self, number: int) -> None:
        await self._life.check()
        await self._networking.disconnect(number)

    async def connected(self) -> frozenset[int]:
        await self._life.check()
        return await self._networking.connected()


class SimBalancingExecutor(SimNetworkedExecutor):
    """One on whose networks services can have an address of their own."""

    def __init__(self, inner: Executor, networking: Networking, balancing: Balancing, life: Life) -> None:
        super().__init__(inner, networking, life)
        self._balancing = balancing

    async def balance(self, place: NetworkPlace, services: Mapping[str, Collection[str]]) -> None:
        await self._life.check()
        await self._balancing.balance(place, services)


class SimSharingExecutor(SimBalancingExecutor):
    """An executor with networks, whose images other nodes can get."""

    def __init__(self, inner: SharingExecutor, life: Life) -> None:
        super().__init__(inner, inner, inner, life)
        self.mover = inner.mover
        self.engine_socket = inner.engine_socket
        self.use_images = inner.use_images
