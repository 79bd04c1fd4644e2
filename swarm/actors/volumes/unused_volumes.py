"""Guards backups and exports that read volumes in place, because a snapshot does not fit on the disk.

That is safe only while nothing writes to the volumes. A task that is about to start stops the reader, and waits only until
the reader has ended. Other containers cannot be held back, so the reader fails as soon as one appears.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import trio
from attrs import define, field

from swarm.actors.volumes.node_space import run_beside
from swarm.model.volumes.markers import Generation
from swarm.ports.volumes import procedures
from swarm.ports.volumes.storage import DATA, DirectoryMeasurement, VolumeAccess, VolumeStorage
from swarm.runtime.errors import ErrorCode, SwarmError

CONSUMER_POLL_INTERVAL_S = 1.0


class VolumeNotIdle(SwarmError):
    """A volume that was to be read in place is in use, or has changed."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.PRECONDITION, text)

    def explain(self, shortage: str, action: str) -> str:
        """Return the message for an operator whose backup or export had no room for a snapshot."""
        return (
            f"{shortage}; the {action} needs no snapshot while the volume is unused, but {self.text}; free up disk "
            "space, or stop its services meanwhile with `swarm svc scale SERVICE=0`"
        )


@define(eq=False)
class InPlaceRead:
    """One reader of unused volumes. Methods raise `VolumeNotIdle`, `VolumeError` or `OSError`."""

    _access: VolumeAccess
    generations: Mapping[str, Generation | None]
    """The expected generation of each volume."""
    directories: dict[str, Path] = field(factory=dict)
    task_is_waiting: trio.Event = field(factory=trio.Event)
    _measured: dict[str, DirectoryMeasurement] = field(factory=dict)

    async def check_unchanged(self) -> None:
        """Verify that the volumes are unused, and are as they were at the first call."""

        def check(storage: VolumeStorage) -> None:
            self._check_unused(storage)
            for volume, generation in self.generations.items():
                procedures.check_send_source(storage, volume, generation)
                self.directories[volume], measured = storage.locate(volume, DATA), storage.measure(volume, DATA)
                if self._measured.setdefault(volume, measured) != measured:
                    raise VolumeNotIdle(f"volume {volume} was written to")

        await self._access.run(check)

    async def watch(self) -> None:
        """Raise `VolumeNotIdle` once a task or another container wants one of the volumes."""
        while True:
            with trio.move_on_after(CONSUMER_POLL_INTERVAL_S):
                await self.task_is_waiting.wait()
                raise VolumeNotIdle("a task is starting")
            await self._access.run(self._check_unused)

    def _check_unused(self, storage: VolumeStorage) -> None:
        for volume in self.generations:
            if storage.list_consumers(volume):
                raise VolumeNotIdle(f"volume {volume} is in use")


class UnusedVolumes:
    """The component that tracks the in-place readers of this node."""

    def __init__(self, access: VolumeAccess) -> None:
        self._access = access
        self._readers: list[InPlaceRead] = []

    @asynccontextmanager
    async def read(self, generations: Mapping[str, Generation | None]) -> AsyncIterator[InPlaceRead]:
        """Cancel the block, and raise `VolumeNotIdle`, if a container uses one of the volumes or a task wants to.

        A write can still slip through, so the block must end with `check_unchanged`.
        """
        reader = InPlaceRead(self._access, generations)
        self._readers.append(reader)
        try:
            async with run_beside(reader.watch):
                await reader.check_unchanged()
                yield reader
        finally:
            self._readers.remove(reader)

    def interrupt(self, volumes: Collection[str]) -> bool:
        """Stop the readers of any of these volumes, and return whether one is still running."""
        readers = [reader for reader in self._readers if not reader.generations.keys().isdisjoint(volumes)]
        for reader in readers:
            reader.task_is_waiting.set()
        return bool(readers)
