"""A simulated machine's executors, as one run of its daemon uses them. The tasks keep running without the daemon.

As in `disk.py`, any call that a run makes after its crash waits forever.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping

from swarm.executors.abilities import Balancing, ClusterImages, Networking
from swarm.executors.base import Controller, Executor, Exit, LogLine, LogOptions, Running, Workload
from swarm.executors.leased import Leasing
from swarm.executors.measuring import Measuring
from swarm.executors.programs import Copy, FileStat, Program, RunningProgram, RunsPrograms
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import TaskId
from swarm.model.specs import NodeDescription
from swarm.testing.sim.images import SharingExecutor
from swarm.testing.sim.net import Life


class SimController:
    """`executors.base.Controller` for one run."""

    def __init__(self, inner: Controller, life: Life) -> None:
        self._inner = inner
        self._life = life

    async def prepare(self) -> None:
        await self._life.check()
        await self._inner.prepare()

    async def start(self) -> Running:
        await self._life.check()
        return await self._inner.start()

    async def wait(self) -> Exit:
        await self._life.check()
        return await self._inner.wait()

    async def shutdown(self) -> Exit:
        await self._life.check()
        return await self._inner.shutdown()

    async def terminate(self) -> None:
        await self._life.check()
        await self._inner.terminate()

    @property
    def _entrance(self) -> RunsPrograms:
        assert isinstance(self._inner, RunsPrograms), "simulated tasks take programs in"
        return self._inner

    async def run_program(self, program: Program) -> RunningProgram:
        await self._life.check()
        return await self._entrance.run_program(program)

    async def copy(self, copy: Copy) -> RunningProgram:
        await self._life.check()
        return await self._entrance.copy(copy)

    async def file_stat(self, path: str) -> FileStat | None:
        await self._life.check()
        return await self._entrance.file_stat(path)

    async def remove(self) -> None:
        await self._life.check()
        await self._inner.remove()

    def logs(self, options: LogOptions) -> AsyncIterator[LogLine]:
        return self._inner.logs(options)


class SimExecutor:
    """`executors.base.Executor` for one run. Its tasks outlive the run."""

    def __init__(self, inner: Executor, life: Life) -> None:
        self.kind = inner.kind
        self._inner = inner
        self._life = life
        if isinstance(inner, Measuring):
            self.consumption, self.answer = inner.consumption, inner.answer
        if isinstance(inner, Leasing):
            self.since_boot, self.end_lease, self._leasing = inner.since_boot, inner.end_lease, inner
            self.lease = self._lease

    async def describe(self, base: NodeDescription) -> NodeDescription:
        return await self._inner.describe(base)

    def controller(self, workload: Workload) -> SimController:
        return SimController(self._inner.controller(workload), self._life)

    async def known_tasks(self) -> frozenset[TaskId]:
        await self._life.check()
        return await self._inner.known_tasks()

    async def discard(self, task_id: TaskId) -> None:
        await self._life.check()
        await self._inner.discard(task_id)

    async def _lease(self, workload: Workload, until: float) -> None:
        await self._life.check()
        await self._leasing.lease(workload, until)

    async def run(self) -> None:
        await self._inner.run()


class SimSharingExecutor(SimExecutor):
    """An executor whose images other nodes can get."""

    def __init__(self, inner: SharingExecutor, life: Life) -> None:
        super().__init__(inner, life)
        self._sharing = inner
        self.mover = inner.mover
        self.engine_socket = inner.engine_socket

    def use_images(self, images: ClusterImages) -> None:
        self._sharing.use_images(images)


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
