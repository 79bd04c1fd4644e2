"""Measures the resource usage of containers.

A container's cgroup files are read directly, which costs far less than the engine's stats and works while the engine
stalls. The engine is asked only if those files are out of reach, as when it runs on another host.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import trio
from attrs import define

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.measuring import TaskResourceUsage
from swarm.http.client import HttpClientError, fetch, read_body
from swarm.model.ids import TaskId
from swarm.ports import threads
from swarm.ports.system import processes, task_usage
from swarm.ports.system.cgroups import TaskCgroups
from swarm.ports.system.processes import ProcessId

UNUSED_ENTRY_AGE_MAX_S = 30.0
"""Seconds without a read after which the location of a container's cgroups is forgotten."""
STATS_STREAM_IDLE_TIMEOUT_S = UNUSED_ENTRY_AGE_MAX_S  # the released name
ENGINE_TIMEOUT_S = 3.0
"""Seconds that one read waits for the engine. Before version 25, it collects stats only once a second."""
ENGINE_REQUESTS_MAX = 64
"""The number of concurrent requests to the engine, each of which takes a file descriptor."""
STATS_LINE_BYTES_MAX = 1 << 20
_INACTIVE_FILE_KEYS = ("inactive_file", "total_inactive_file")
"""The stats keys, in cgroup v2 and v1, for the inactive page cache, which the kernel reclaims first."""


@define
class _Container:
    groups: TaskCgroups
    """The container's cgroups. `directories` is empty if they are not visible to this process."""
    process: ProcessId | None
    read_at: float


class ContainerStatsCollector:
    """Measures the containers of one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._containers: dict[TaskId, _Container] = {}
        self._limiter = trio.CapacityLimiter(ENGINE_REQUESTS_MAX)

    async def read(self, containers: Mapping[TaskId, str]) -> dict[TaskId, TaskResourceUsage]:
        """Return a usage sample of each running container, by task ID. `containers` has the containers' names."""
        samples: dict[TaskId, TaskResourceUsage] = {}

        async def ask_engine(task_id: TaskId, name: str) -> None:
            if task_id not in self._containers:
                await self._locate(task_id, name)
            if (container := self._containers.get(task_id)) and not container.groups.directories:
                line = await self._fetch(name, "stats?stream=false&one-shot=true")
                if sample := parse_stats_line(line, trio.current_time()):
                    samples[task_id] = sample

        with trio.move_on_after(ENGINE_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for task_id, name in containers.items():
                    if task_id not in self._containers or not self._containers[task_id].groups.directories:
                        nursery.start_soon(ask_engine, task_id, name)
        now = trio.current_time()
        located = {id: self._containers[id] for id in containers if id in self._containers}
        for container in located.values():
            container.read_at = now
        self._containers = {id: it for id, it in self._containers.items() if now - it.read_at < UNUSED_ENTRY_AGE_MAX_S}
        return samples | await threads.run_sync(_read_cgroups, located, now)

    async def _locate(self, task_id: TaskId, name: str) -> None:
        """Find the cgroups of a container if it is running."""
        with suppress(ValueError, KeyError, TypeError):
            details = json.loads(await self._fetch(name, "json"))
            if pid := int(details["State"]["Pid"]):
                groups = task_usage.find_container_cgroups(processes.read_cgroup_paths(pid), details["Id"])
                stat = processes.stat(pid)
                self._containers[task_id] = _Container(groups, stat.id if stat else None, trio.current_time())

    async def _fetch(self, name: str, resource: str) -> bytes:
        """Return a resource of a container, or no bytes if the engine does not provide it."""
        with suppress(HttpClientError, OSError, trio.BrokenResourceError):
            async with self._limiter:
                if (connection := await self._engine.dial()) is not None:
                    async with connection:
                        response = await fetch(connection, "GET", f"/containers/{quote(name)}/{resource}")
                        body = await read_body(response, STATS_LINE_BYTES_MAX)
                        return body if response.status == 200 else b""
        return b""


def _read_cgroups(containers: Mapping[TaskId, _Container], now: float) -> dict[TaskId, TaskResourceUsage]:
    samples = {}
    for task_id, container in containers.items():
        # There is no CPU time if the container has exited, because its cgroups are removed.
        if container.process and (cpu_s := task_usage.read_cpu_s(container.groups, ())):
            memory_bytes = task_usage.read_memory_bytes(container.groups, ())
            age_s = task_usage.read_process_age_s(container.process)
            samples[task_id] = TaskResourceUsage(cpu_s, memory_bytes, now, age_s)
    return samples


def parse_stats_line(line: bytes, now: float) -> TaskResourceUsage | None:
    """Parse the engine's stats of a container. Return None if it has no usage data, as for an exited container."""
    try:
        stats: dict[str, Any] = json.loads(line)
        # The engine leaves `usage` out if the kernel does no memory accounting, which is Raspberry Pi OS's default.
        memory = stats.get("memory_stats") or {}
        cpu_s, used = stats["cpu_stats"]["cpu_usage"]["total_usage"] / 1e9, int(memory.get("usage", 0))
    except (ValueError, KeyError, TypeError, AttributeError):
        return None
    if not cpu_s and not used:
        return None
    details = memory.get("stats") or {}
    idle = next((int(details[name]) for name in _INACTIVE_FILE_KEYS if name in details), 0)
    return TaskResourceUsage(cpu_s, max(0, used - idle), now)
