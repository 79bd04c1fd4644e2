"""Observes which databases the running containers of a node use. `plan/nodes/served_databases.py` interprets that."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePosixPath
from posixpath import normpath
from typing import Any

import trio
from attrs import define, evolve

from swarm.executors.base import Workload
from swarm.executors.database_guard import describe_task_data
from swarm.executors.docker.extra_probes import read_open_ports
from swarm.executors.docker.inventory.containers import map_volumes, parse_use_time
from swarm.model.ids import TaskId
from swarm.model.volumes.served import list_served_databases
from swarm.plan.nodes.served_databases import DatabaseUse, TaskData, list_held_databases
from swarm.plan.volumes.ledger import DataLedger
from swarm.ports.clock import Clock
from swarm.ports.system.processes import read_cgroup_paths
from swarm.ports.volumes.content_scan import ContentScanner
from swarm.ports.volumes.used_databases import read_database_use

OBSERVATION_DELAY_MAX_S = 60.0
"""The longest time between two observations of a task. A young task is observed more often."""


@define(eq=False)
class _WatchedTask:
    workload: Workload
    container: dict[str, Any]
    due_at: float = 0.0
    """The time of the next observation, on Trio's clock."""
    used: frozenset[PurePosixPath] = frozenset()
    """The identities of the databases that the last observation found."""


class DatabaseObserver:
    """Keeps `DataMount.databases` up to date for the tasks that have passed their check."""

    def __init__(self, ledger: DataLedger, clock: Clock) -> None:
        self._ledger = ledger
        self._clock = clock
        self._reader = ContentScanner()
        self._watched: dict[TaskId, _WatchedTask] = {}

    def describe(self, container: Mapping[str, Any], workload: Workload) -> TaskData | None:
        return describe_task_data(workload, map_volumes(container), self._ledger, container.get("Image", ""))

    def watch(self, container: dict[str, Any], workload: Workload) -> None:
        """Start recording which databases a running container uses. Do nothing unless it has a writable data mount."""
        task = self.describe(container, workload) if container.get("Mounts") else None
        if task is not None and any(mount.record_id and not mount.is_read_only for mount in task.mounts):
            self._watched[workload.task_id] = _WatchedTask(workload, container)

    def list_used_by_others(self, task_id: TaskId) -> set[PurePosixPath]:
        running = self._ledger.list_running_tasks() - {task_id}
        return {path for id, watched in self._watched.items() if id in running for path in watched.used}

    async def refresh(self) -> None:
        """Observe the tasks that are due, and forget those that have ended."""
        running = self._ledger.list_running_tasks()
        self._watched = {id: watched for id, watched in self._watched.items() if id in running}
        for id in [id for id, watched in self._watched.items() if trio.current_time() >= watched.due_at]:
            await self.record(id)

    async def record(self, task_id: TaskId) -> None:
        """Observe a watched task now, and update its slot's records."""
        watched = self._watched.get(task_id)
        if watched is None or (task := self.describe(watched.container, watched.workload)) is None:
            return
        age_s = self._clock.now() - parse_use_time(watched.container)
        watched.due_at = trio.current_time() + min(age_s / 4, OBSERVATION_DELAY_MAX_S)
        with_sqlite = {record.id for record in task.records if record.has_sqlite_file}
        searched = [it.target for it in task.mounts if it.record_id in with_sqlite and not it.is_read_only]
        if (use := await self._read(watched.container, task, searched)) is not None:
            watched.used = frozenset(filter(None, (task.identify(it.path) for it in use.used)))
            self._ledger.record_databases(watched.workload.spec.name, watched.workload.slot, task, use)

    async def observe_start(self, container: dict[str, Any], task: TaskData) -> DatabaseUse | None:
        """Return the databases that a container uses before it has passed its check. The result is not recorded."""
        has_sqlite = any(it.database.is_sqlite for it in list_held_databases(task))
        searched = [it.target for it in task.mounts if has_sqlite and it.record_id and not it.is_read_only]
        # Read the ports first, so that if a port is open, the result includes every database that was opened before it.
        ports = read_open_ports(container)
        use = await self._read(container, task, searched)
        return use and evolve(use, ports=ports)

    async def _read(self, container: dict[str, Any], task: TaskData, searched: list[str]) -> DatabaseUse | None:
        pid, started_at = container["State"]["Pid"], parse_use_time(container)
        expected = sorted(set(map(task.locate, list_served_databases(task.records))) - {""})
        directory = normpath(container["Config"].get("WorkingDir") or "/")

        def read() -> DatabaseUse | None:
            if container["Id"] not in read_cgroup_paths(pid):  # the PID may belong to another host or namespace
                return None
            return read_database_use(pid, directory, started_at, expected, searched)

        age_s = self._clock.now() - started_at
        use = await self._reader.run(container["Id"], read, None)
        return use and evolve(use, age_s=age_s)
