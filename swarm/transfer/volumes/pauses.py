"""Pauses containers for a snapshot, and makes sure that every pause ends, even if this process is stopped or killed.

A container is added to a record of paused containers before it is paused. It stays in the record until it is certain
that this node no longer has it paused. The next transfer process unpauses every container in the record.
"""

from __future__ import annotations

import logging
import math
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import NoReturn, Protocol

import trio
from attrs import define

from swarm.classes import frozen
from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.ports.volumes import replica_records
from swarm.runtime.scope import run_shielded

log = logging.getLogger("swarm.volumes")

UNPAUSE_RETRY_INTERVAL_S = 5.0
"""Seconds between attempts to unpause the containers that are still recorded as paused."""
LATE_PAUSE_WINDOW_S = 60.0
"""Seconds after a pause call during which the engine's "not paused" is not final.

The engine may still carry out a call that it has not answered. It also applies containerd's events late, so the end of an
earlier pause can make it report a frozen container as running for a moment.
"""
_NOT_PAUSED_MESSAGES = ("not paused", "not running", "no such container")
"""Substrings of the engine's errors that mean that a container does not need to be unpaused."""


class PausingEngine(Protocol):
    """The two `LocalEngine` methods that pause and unpause a container. Both raise `EngineError`."""

    async def pause(self, container: str) -> None: ...

    async def unpause(self, container: str) -> None: ...


class PauseRecord(Protocol):
    """A list of paused containers that outlives this process."""

    def read(self) -> list[str]: ...

    def write(self, containers: Sequence[str]) -> None: ...


@frozen
class PauseFile:
    """The `PauseRecord` on disk."""

    path: Path

    def read(self) -> list[str]:
        return replica_records.read_paused_containers(self.path)

    def write(self, containers: Sequence[str]) -> None:
        replica_records.record_paused_containers(self.path, containers)


@define
class PauseOutcome:
    """The outcome of one pause. Its fields are set when the pause ends."""

    duration_s: float = 0.0
    was_uninterrupted: bool = False
    """Whether every container was still paused when the snapshot ended. If not, a container may have written to its
    volume during the snapshot.
    """


class ContainerPauses:
    """Pauses and unpauses containers for the transfer process, one snapshot at a time."""

    def __init__(self, engine: PausingEngine, record: PauseRecord) -> None:
        self._engine = engine
        self._record = record
        self._lock = trio.Lock()
        self._retry_until: dict[str, float] = {}
        """Maps a container to the time until which only a successful unpause removes it from the record."""

    async def run(self) -> NoReturn:
        """Periodically unpause containers left paused by a killed transfer process or by a failed call to the engine."""
        while True:
            async with self.lock():
                pass
            await trio.sleep(UNPAUSE_RETRY_INTERVAL_S)

    @asynccontextmanager
    async def lock(self) -> AsyncIterator[None]:
        """Hold the pause lock for the duration of the `with` block. Before entering the block, try to unpause any
        containers that are left over from an earlier pause.
        """
        async with self._lock:
            await self._unpause_recorded_containers()
            yield

    @asynccontextmanager
    async def pause(self, containers: Sequence[str]) -> AsyncIterator[PauseOutcome]:
        """Keep the containers paused during the block, which must be inside `lock`. Raises `EngineError`."""
        pause, started_at = PauseOutcome(), trio.current_time()

        async def unpause() -> None:
            pause.was_uninterrupted = {*containers} <= {*await self._unpause_recorded_containers()}

        try:
            for container in containers:
                await self._pause_container(container)
            yield pause
        finally:
            await run_shielded(unpause)
            pause.duration_s = trio.current_time() - started_at

    async def _pause_container(self, container: str) -> None:
        recorded = self._record.read()
        self._record.write([*dict.fromkeys((*recorded, container))])
        self._retry_until[container] = trio.current_time() + LATE_PAUSE_WINDOW_S
        answered = trio.Event()

        async def request_pause() -> None:
            await self._engine.pause(container)
            answered.set()

        try:
            # Shielded: if a shutdown cancelled this call, the unpause could reach the engine before the pause.
            await run_shielded(request_pause)
        except EngineError as error:
            if "already paused" in str(error) and container not in recorded:
                del self._retry_until[container]
                self._record.write(recorded)  # somebody else paused it, so this process must not unpause it
            raise
        if not answered.is_set():
            raise EngineUnavailable(f"timed out waiting for the engine to pause container {container}")

    async def _unpause_recorded_containers(self) -> list[str]:
        """Unpause the containers that are recorded as paused, and return those that really were paused. A container
        stays in the record if it may still be paused.
        """
        unpaused, remaining = list[str](), list[str]()
        for container in self._record.read():
            try:
                await self._engine.unpause(container)
                unpaused.append(container)
            except EngineError as error:
                if isinstance(error, EngineUnavailable) or not any(
                    text in str(error).lower() for text in _NOT_PAUSED_MESSAGES
                ):
                    log.warning("cannot unpause container %s: %s", container, error)
                    remaining.append(container)
                elif trio.current_time() < self._retry_until.get(container, -math.inf):
                    remaining.append(container)
        self._retry_until = {name: until for name, until in self._retry_until.items() if name in remaining}
        with suppress(OSError):  # on a full disk the longer record stays, which is harmless
            self._record.write(remaining)
        return unpaused
