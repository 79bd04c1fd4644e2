"""Runs volume procedures against this machine's engine, in the daemon as well as in the transfer process.

A procedure blocks, so it runs in a thread. Its few calls to the engine go back to the event loop.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import trio

from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.ports import threads
from swarm.ports.volumes.disk import DiskVolumeStorage, ListedVolume
from swarm.ports.volumes.storage import VolumeError, VolumeStorage
from swarm.transfer.engine import LocalEngine, is_plain_volume

T = TypeVar("T")

_ANONYMOUS_LABEL = "com.docker.volume.anonymous"
_ANONYMOUS_NAME_PATTERN = re.compile(r"[0-9a-f]{64}")
"""Matches the name of an anonymous volume. The name is checked because engines before version 23 set no label."""


class EngineVolumes:
    """Implements `VolumeAccess` for the volumes of the local engine."""

    def __init__(self, engine: LocalEngine) -> None:
        self._engine = _BlockingEngine(engine)

    async def run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        """Run a blocking procedure in a thread, and return its result."""
        return await threads.run_sync(procedure, DiskVolumeStorage(self._engine))


class _BlockingEngine:
    """Implements `VolumeEngine` for threads that trio has started."""

    def __init__(self, engine: LocalEngine) -> None:
        self._engine = engine

    def list_volumes(self) -> list[ListedVolume]:
        return [_parse_volume(volume) for volume in _call_on_event_loop(self._engine.list_volumes)]

    def find_volume(self, volume: str) -> ListedVolume | None:
        description = _call_on_event_loop(lambda: self._engine.inspect_volume(volume))
        return None if description is None else _parse_volume(description)

    def create_volume(self, volume: str, labels: Mapping[str, str]) -> ListedVolume:
        return _parse_volume(_call_on_event_loop(lambda: self._engine.create_volume(volume, labels)))

    def remove_volume(self, volume: str) -> None:
        async def remove_from_engine() -> None:
            try:
                await self._engine.remove_volume(volume)
            except EngineUnavailable:
                raise
            except EngineError:
                pass  # a container refers to it

        _call_on_event_loop(remove_from_engine)

    def list_consumers(self, volume: str) -> list[str]:
        return _call_on_event_loop(lambda: self._engine.list_volume_consumers(volume))


def _call_on_event_loop(request: Callable[[], Awaitable[T]]) -> T:
    try:
        return trio.from_thread.run(request)
    except EngineError as error:
        raise VolumeError(str(error)) from None


def _parse_volume(volume: Mapping[str, Any]) -> ListedVolume:
    name = str(volume["Name"])
    is_anonymous = _ANONYMOUS_LABEL in (volume.get("Labels") or {}) or bool(_ANONYMOUS_NAME_PATTERN.fullmatch(name))
    return ListedVolume(name, Path(volume["Mountpoint"]) if is_plain_volume(volume) else None, is_anonymous)
