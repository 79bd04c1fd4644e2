"""Simulates the file operations of volume snapshots. The requests themselves run in the real `VolumeSnapshots`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar, cast

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.ports.entropy import Entropy
from swarm.ports.volumes.replica_records import PauseTooLong
from swarm.ports.volumes.storage import VolumeStorage
from swarm.testing.sim.volume_disk import SimDirectory, VolumeDisk, split_directory_path
from swarm.testing.volume_pauses import pause_for_snapshot
from swarm.testing.world import World
from swarm.transfer.volumes.snapshots import SnapshotTiming

T = TypeVar("T")

COPY_DURATION_RANGE_S = (0.05, 3.0)
SNAPSHOTS_PER_LONG_PAUSE = 25


@frozen
class SimSnapshotFiles:
    """The `SnapshotFiles` and the `VolumeAccess` of one simulated transfer process."""

    world: World
    entropy: Entropy
    disk: VolumeDisk
    execute: Callable[[Callable[[VolumeDisk], Any]], Awaitable[Any]]
    """Runs a procedure on the disk. Raises `TreeCopyError` if the daemon has exited."""
    has_faults: Callable[[], bool]
    """Returns whether pauses fail at random."""

    async def run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        return cast("T", await self.execute(procedure))

    async def copy_volumes(
        self, sources: Mapping[str, Path], directory: Path, base: Path | None, on_bytes: Callable[[int, int], None]
    ) -> SnapshotTiming:
        async def read_sources() -> dict[str, SimDirectory]:
            return await self.run(lambda _: {volume: self._read(path) for volume, path in sources.items()})

        async def write_copies(trees: Mapping[str, SimDirectory]) -> None:
            def write(storage: VolumeStorage) -> None:
                for volume, tree in trees.items():
                    self._write(directory / volume, tree)

            await self.run(write)

        await write_copies(await read_sources())
        await trio.sleep(self.entropy.uniform(*COPY_DURATION_RANGE_S))
        containers = sorted({mount.container for volume in sources for mount in self.disk.list_mounts(volume)})
        started_at = trio.current_time()
        await pause_for_snapshot(self.world, self.entropy, containers, has_faults=self.has_faults())
        if containers and self.has_faults() and self.entropy.integer(1, SNAPSHOTS_PER_LONG_PAUSE) == 1:
            self.world.record_fault("pause-too-long")
            raise PauseTooLong("the containers would be paused for too long")
        paused_s = trio.current_time() - started_at
        trees, taken_at = await read_sources(), trio.current_time()
        await write_copies(trees)
        self.world.checkers.probe("local volume snapshot taken")
        return SnapshotTiming(taken_at, paused_s)

    def link_directory(self, source: Path, target: Path) -> None:
        self._write(target, self._read(source))

    async def find_verified_parent(self, directory: Path, record: Path) -> str:
        return ""  # the simulated restic reads every file

    async def end_upload(self, directory: Path, record: Path, snapshot: str) -> None:
        pass

    def _read(self, path: Path) -> SimDirectory:
        tree = self.disk.find_directory(*split_directory_path(path))
        if tree is None:
            raise FileNotFoundError(f"{path} does not exist")
        return evolve(tree)

    def _write(self, path: Path, tree: SimDirectory) -> None:
        self.disk.receive(*split_directory_path(path), tree)
