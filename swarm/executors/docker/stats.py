"""Collects the resource usage of containers. Each container has one stats stream from the engine, which sends a line
per second and stays open while it is being read.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import trio
from attrs import define, field

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.measuring import TaskResourceUsage
from swarm.http.client import HttpClientError, fetch
from swarm.model.ids import TaskId

STATS_STREAM_IDLE_TIMEOUT_S = 30.0
"""Seconds without a read after which a stats stream is closed."""
STATS_LINE_BYTES_MAX = 1 << 20
_INACTIVE_FILE_KEYS = ("inactive_file", "total_inactive_file")
"""The stats keys, in cgroup v2 and v1, for the inactive page cache, which the kernel reclaims first."""


@define(eq=False)
class _StatsStream:
    newest: TaskResourceUsage | None = None
    scope: trio.CancelScope = field(factory=trio.CancelScope)


class ContainerStatsCollector:
    """Manages the stats streams of one engine's containers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._streams: dict[TaskId, _StatsStream] = {}

    def read(self, containers: Mapping[TaskId, str], nursery: trio.Nursery) -> dict[TaskId, TaskResourceUsage]:
        """Return the latest usage sample of each container, by task ID. The first sample arrives shortly after the
        first call for a container.
        """
        for task_id, name in containers.items():
            stream = self._streams.get(task_id)
            if stream is None:
                stream = self._streams[task_id] = _StatsStream()
                nursery.start_soon(self._follow_stats, task_id, name, stream)
            stream.scope.deadline = trio.current_time() + STATS_STREAM_IDLE_TIMEOUT_S
        samples = {task_id: self._streams[task_id].newest for task_id in containers}
        return {task_id: newest for task_id, newest in samples.items() if newest is not None}

    async def _follow_stats(self, task_id: TaskId, name: str, stream: _StatsStream) -> None:
        """Follow a container's stats until it exits or the stats are no longer being read."""
        try:
            with stream.scope:
                connection = await self._engine.dial()
                if connection is not None:
                    await self._receive_stats(connection, name, stream)
        except (HttpClientError, OSError, trio.BrokenResourceError):
            pass  # the next `read` retries
        finally:
            del self._streams[task_id]

    async def _receive_stats(self, connection: trio.abc.Stream, name: str, stream: _StatsStream) -> None:
        async with connection:
            response = await fetch(connection, "GET", f"/containers/{quote(name)}/stats")
            if response.status != 200 or isinstance(response.body, bytes):
                return
            unread = b""
            async for part in response.body:
                *lines, unread = (unread + part).split(b"\n")
                if lines:
                    stream.newest = parse_stats_line(lines[-1], trio.current_time()) or stream.newest
                if len(unread) > STATS_LINE_BYTES_MAX:
                    raise HttpClientError("a line in the container stats stream is too long")


def parse_stats_line(line: bytes, now: float) -> TaskResourceUsage | None:
    """Parse one line of the engine's stats stream. Return None if it has no usage data, as for an exited container."""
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
