"""What containers use, from one stream of the engine for each while somebody wants to know. It has a line each second."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import trio
from attrs import define, field

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.measuring import Consumption
from swarm.http.client import BadAnswer, fetch
from swarm.model.ids import TaskId

UNREAD_S = 30.0
"""Seconds without a reader after which a stream ends."""
LINE_BYTES_MAX = 1 << 20
_IDLE_FILES = ("inactive_file", "total_inactive_file")
"""Files that the kernel drops first, with control groups of versions 2 and 1."""


@define(eq=False)
class _Stream:
    newest: Consumption | None = None
    scope: trio.CancelScope = field(factory=trio.CancelScope)


class Stats:
    """The streams of one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._streams: dict[TaskId, _Stream] = {}

    def read(self, containers: Mapping[TaskId, str], nursery: trio.Nursery) -> dict[TaskId, Consumption]:
        """The newest figures of these containers, named by task. The first ones come a moment after the first call."""
        for task_id, name in containers.items():
            stream = self._streams.get(task_id)
            if stream is None:
                stream = self._streams[task_id] = _Stream()
                nursery.start_soon(self._follow, task_id, name, stream)
            stream.scope.deadline = trio.current_time() + UNREAD_S
        found = {task_id: self._streams[task_id].newest for task_id in containers}
        return {task_id: newest for task_id, newest in found.items() if newest is not None}

    async def _follow(self, task_id: TaskId, name: str, stream: _Stream) -> None:
        """Follow a container until it ends, or nobody reads any more."""
        try:
            with stream.scope:
                connection = await self._engine.dial()
                if connection is not None:
                    await self._receive(connection, name, stream)
        except (BadAnswer, OSError, trio.BrokenResourceError):
            pass  # the next call tries again
        finally:
            del self._streams[task_id]

    async def _receive(self, connection: trio.abc.Stream, name: str, stream: _Stream) -> None:
        async with connection:
            response = await fetch(connection, "GET", f"/containers/{quote(name)}/stats")
            if response.status != 200 or isinstance(response.body, bytes):
                return
            unread = b""
            async for part in response.body:
                *lines, unread = (unread + part).split(b"\n")
                if lines:
                    stream.newest = consumption_of(lines[-1], trio.current_time()) or stream.newest
                if len(unread) > LINE_BYTES_MAX:
                    raise BadAnswer("a line without an end")


def consumption_of(line: bytes, now: float) -> Consumption | None:
    """The figures in a line of the engine; None if it has none, as for a container that has ended."""
    try:
        found: dict[str, Any] = json.loads(line)
        memory = found["memory_stats"]
        cpu_s, used = found["cpu_stats"]["cpu_usage"]["total_usage"] / 1e9, int(memory["usage"])
    except (ValueError, KeyError, TypeError):
        return None
    details = memory.get("stats") or {}
    idle = next((int(details[name]) for name in _IDLE_FILES if name in details), 0)
    return Consumption(cpu_s, max(0, used - idle), now)
