"""Connects `executors/database_guard.py` to a container of the engine."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from pathlib import PurePosixPath
from typing import Any

from swarm.classes import frozen
from swarm.executors.base import Exit
from swarm.executors.docker.inspection import is_running
from swarm.executors.docker.inventory.databases import DatabaseObserver
from swarm.model.ids import TaskId
from swarm.plan.nodes.served_databases import DatabaseUse, TaskData


@frozen
class StartedContainer:
    """Implements `GuardedContainer` for a task's Docker container. The task's controller supplies the callbacks."""

    task_id: TaskId
    observer: DatabaseObserver
    inspect: Callable[[], Awaitable[dict[str, Any] | None]]
    wait_for_exit: Callable[[], Awaitable[Exit]]
    terminate: Callable[[], Awaitable[None]]

    async def observe_databases(self, task: TaskData) -> DatabaseUse | Exit | None:
        container = await self.inspect()
        if container is None or not is_running(container):
            return await self.wait_for_exit()
        return await self.observer.observe_start(container, task)

    def list_databases_of_others(self) -> Collection[PurePosixPath]:
        return self.observer.list_used_by_others(self.task_id)

    async def kill(self) -> Exit:
        await self.terminate()
        return await self.wait_for_exit()
