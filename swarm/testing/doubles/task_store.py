"""An in-memory task store that outlives the agents that use it, as a disk outlives processes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import trio
from attrs import define, evolve, field

from swarm.model.ids import TaskId
from swarm.model.objects import TaskStatus
from swarm.plan.networks.names import NetworkChange
from swarm.ports.storage.task_store import StoredTask, TaskStoreFailed


@define
class MemoryTaskStore:
    """An in-memory `ports.storage.task_store.TaskStore`. While `refusing` is set, every write fails with that message."""

    tasks: dict[TaskId, StoredTask] = field(factory=dict)
    known: dict[str, NetworkChange] = field(factory=dict)
    """The stored networks, by name."""
    write_s: float = 0.0
    """Virtual seconds that a write takes."""
    refusing: str = ""
    writes: int = 0

    async def open(self) -> list[StoredTask]:
        await trio.lowlevel.checkpoint()
        return [self.tasks[id] for id in sorted(self.tasks)]

    async def assign(self, tasks: Sequence[StoredTask], removed: Iterable[TaskId] = ()) -> None:
        await self._simulate_write()
        for stored in tasks:
            existing = self.tasks.get(stored.task.id)
            status = stored.status if stored.status is not None or existing is None else existing.status
            self.tasks[stored.task.id] = evolve(stored, status=status)
        for id in removed:
            self.tasks.pop(id, None)

    async def record(self, statuses: Mapping[TaskId, TaskStatus]) -> None:
        await self._simulate_write()
        for id, status in statuses.items():
            if id in self.tasks:
                self.tasks[id] = evolve(self.tasks[id], status=status)

    async def networks(self) -> list[NetworkChange]:
        await trio.lowlevel.checkpoint()
        return [self.known[name] for name in sorted(self.known)]

    async def record_networks(self, networks: Sequence[NetworkChange], removed: Iterable[str] = ()) -> None:
        await self._simulate_write()
        self.known.update((network.name, network) for network in networks)
        for name in removed:
            self.known.pop(name, None)

    async def aclose(self) -> None:
        """Do nothing; the content is kept for the next agent."""
        await trio.lowlevel.checkpoint()

    async def _simulate_write(self) -> None:
        await trio.sleep(self.write_s)
        if self.refusing:
            raise TaskStoreFailed(self.refusing)
        self.writes += 1
