"""An in-memory `ports.storage.volume_storage.VolumeStorage`: the disk on which a simulated engine keeps its volumes.

The content of a directory is a set of numbered writes. As the port guarantees, names and notes are durable immediately.
Content that a transfer or `copy` has put into a directory is durable only after `flush`, so a power loss can leave an
incomplete replica.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import TypeAlias

from attrs import define, field

from swarm.model.backups.verification import DatabaseDirectory, VolumeSurvey
from swarm.model.disk_usage import DiskUsage
from swarm.model.ids import NEVER, Instant
from swarm.model.volumes.contents import DirectoryContent
from swarm.plan.volumes.disk_room import DiskState
from swarm.ports.volumes.procedures import get_marker_name
from swarm.ports.volumes.storage import (
    COPY_NOTE,
    DATA,
    REPLACED,
    REPLICA_PREFIX,
    DirectoryMeasurement,
    EngineVolume,
    VolumeError,
    VolumeNote,
)
from swarm.testing.sim.machine import SimMachine

Writes: TypeAlias = frozenset[int]
NO_WRITES: Writes = frozenset()
BYTES_PER_WRITE = 4096
DISK_BYTES = 1 << 30
VOLUMES_ROOT = Path("/simulated/volumes")
"""The path under which other simulated programs find the volumes' folders."""


class ProcedureInterrupted(BaseException):
    """The simulated process was killed just before a disk operation. Like a real kill, this exception bypasses every
    `except Exception` handler.
    """


@define(eq=False)
class SimDirectory:
    """The content of one simulated directory. The object keeps its identity when the directory is renamed."""

    writes: Writes = NO_WRITES
    flushed: Writes = NO_WRITES
    """The writes that would survive a power loss."""
    changed_ns: int = 0
    """The time of the last change, on the disk's logical clock."""
    written_at: Instant = NEVER
    renamed_ns: int = 0
    database: DirectoryContent | None = None
    """The database whose marker files the directory holds."""

    def has_exactly(self, writes: Writes) -> bool:
        """Return True if the directory currently contains exactly these writes."""
        return writes == self.writes


@define(eq=False)
class _SimulatedVolumeFolder:
    trees: dict[str, SimDirectory] = field(factory=lambda: {DATA: SimDirectory()})
    notes: dict[str, VolumeNote] = field(factory=dict)


@define(eq=False)
class ContainerMount:
    """A container's mount of a volume."""

    container: str
    volume: str
    is_running: Callable[[], bool]
    service_id: str = ""
    """The ID of the container's service. Empty for a container that the cluster does not manage."""


@define(eq=False)
class _SimulatedClaim:
    directory: Path
    is_open: bool = True

    def resize(self, size_bytes: int) -> None:
        pass  # simulated transfers take no space

    def close(self) -> None:
        self.is_open = False


class VolumeDisk:
    """A simulated disk for volumes. It survives daemon restarts and `swarm leave`, and can be moved to a reinstalled host."""

    def __init__(self, machine: SimMachine) -> None:
        self.machine = machine
        self.mounts: list[ContainerMount] = []
        self.before_change: Callable[[], None] = lambda: None
        """A callback that runs before each operation that changes the disk. It may raise `ProcedureInterrupted`."""
        self.removals = 0
        """The number of times that content on this disk was deleted or replaced. The checker uses the count to skip
        procedures that removed nothing.
        """
        self._folders: dict[str, _SimulatedVolumeFolder] = {}
        self.free_bytes: int | None = None
        """The free space that the disk reports, out of `DISK_BYTES`, or None for no limit. Writes do not change it."""
        self._claims: list[_SimulatedClaim] = []
        self._locked: set[str] = set()
        self._clock = count(1)

    # --- inspection and control by tests ---------------------------------------------------------------------------
    @property
    def host(self) -> str:
        """The name of the host that the disk is in."""
        return self.machine.name

    def has_volume(self, volume: str) -> bool:
        """Return whether the engine has a volume of this name."""
        return volume in self._folders

    def find_directory(self, volume: str, name: str) -> SimDirectory | None:
        """Return a directory, or None if it does not exist."""
        folder = self._folders.get(volume)
        return None if folder is None else folder.trees.get(name)

    def find_mounted(self, volume: str) -> SimDirectory | None:
        """Return the directory that a container would mount, or None if it does not exist."""
        return self.find_directory(volume, DATA)

    def read_content(self, volume: str) -> DirectoryContent:
        """Return what a scan of the volume would find."""
        tree = self.find_mounted(volume)
        if tree is None:
            return DirectoryContent.UNKNOWN
        return tree.database or (DirectoryContent.FILES if tree.writes else DirectoryContent.EMPTY)

    def mount(self, volume: str) -> SimDirectory:
        """Return the directory for a starting container. Like the engine, create an empty one if it is missing."""
        return self._folders.setdefault(volume, _SimulatedVolumeFolder()).trees.setdefault(DATA, SimDirectory())

    def find(self, volume: str, location: str) -> SimDirectory | None:
        """Return the directory at a `Directory.location`."""
        return (
            (self.find_mounted(location) or self.get_replicas(volume).get(location))
            if location
            else self.find_mounted(volume)
        )

    def get_replicas(self, volume: str) -> dict[str, SimDirectory]:
        """Return the volume's replicas by snapshot ID."""
        trees = self._folders[volume].trees if volume in self._folders else {}
        return {name.removeprefix(REPLICA_PREFIX): trees[name] for name in trees if name.startswith(REPLICA_PREFIX)}

    def list_quarantined(self, volume: str) -> list[SimDirectory]:
        """Return the volume's quarantined data, which is kept in volumes named `VOLUME.lost-...`."""
        return [
            tree for name in self._folders if name.startswith(f"{volume}.lost-") and (tree := self.find_mounted(name))
        ]

    def iter_complete_directories(self) -> Iterator[SimDirectory]:
        """Yield the directories from which data can be recovered. Directories in the trash, unfinished transfers and the
        temporary copies of a verification are skipped.
        """
        for folder in self._folders.values():
            if COPY_NOTE in folder.notes and get_marker_name(DATA) not in folder.notes:
                continue
            for name, tree in folder.trees.items():
                if name in (DATA, REPLACED) or name.startswith(REPLICA_PREFIX):
                    yield tree

    def list_mounts(self, volume: str) -> list[ContainerMount]:
        """Return the mounts of the volume by running containers."""
        self.mounts = [mount for mount in self.mounts if mount.is_running()]
        return [mount for mount in self.mounts if mount.volume == volume]

    def append(self, tree: SimDirectory, number: int) -> None:
        """Append a write and flush it, as a database would. Nothing else in the directory is flushed."""
        tree.writes |= {number}
        tree.flushed |= {number}
        tree.changed_ns, tree.written_at = next(self._clock), self.machine.clock.now()

    def touch(self, tree: SimDirectory) -> None:
        """Change a directory without adding a write, as a server does when it opens its database."""
        tree.changed_ns = next(self._clock)

    def receive(self, volume: str, name: str, source: SimDirectory) -> None:
        """Replace a directory's content with a copy of `source`, creating the directory if necessary. Nothing is flushed."""
        self._begin_disk_change(needs_space=True)
        tree = self._get_folder(volume).trees.setdefault(name, SimDirectory())
        tree.writes, tree.flushed = source.writes, tree.flushed & source.writes
        tree.changed_ns, tree.written_at = next(self._clock), source.written_at
        tree.database = source.database

    def erase_volume(self, volume: str) -> None:
        """Delete a volume, as `docker volume rm` does."""
        del self._folders[volume]

    def lose_power(self) -> None:
        """Simulate a power loss: drop all mounts and everything that was not flushed."""
        self.mounts.clear()
        self._claims.clear()
        for folder in self._folders.values():
            for tree in folder.trees.values():
                tree.writes = tree.flushed

    def _begin_disk_change(self, *, needs_space: bool = False) -> None:
        self.before_change()
        if needs_space and self.machine.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _check_engine_responds(self) -> None:
        if self.machine.tasks.is_silent:
            raise VolumeError("the simulated engine is not responding")

    def _get_folder(self, volume: str) -> _SimulatedVolumeFolder:
        if volume not in self._folders:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", volume)
        return self._folders[volume]

    def _require_directory(self, volume: str, name: str) -> SimDirectory:
        if (tree := self.find_directory(volume, name)) is None:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", f"{volume}/{name}")
        return tree

    def _add_directory(self, volume: str, name: str, tree: SimDirectory) -> None:
        trees = self._get_folder(volume).trees
        assert name not in trees, f"cannot create directory {volume}/{name}: the directory already exists"
        trees[name], tree.renamed_ns = tree, next(self._clock)

    # --- `VolumeStorage` -------------------------------------------------------------------------------------------
    def list_volumes(self) -> list[EngineVolume]:
        self._check_engine_responds()
        return [EngineVolume(name) for name in self._folders]

    def find_volume(self, volume: str) -> EngineVolume | None:
        self._check_engine_responds()
        return EngineVolume(volume) if volume in self._folders else None

    def create_volume(self, volume: str, labels: Mapping[str, str]) -> EngineVolume:
        if self.find_volume(volume) is None:
            self._begin_disk_change()
            if self.machine.is_full:
                raise VolumeError("the simulated engine is out of disk space")
            self._folders[volume] = _SimulatedVolumeFolder()
        return EngineVolume(volume)

    def remove_volume(self, volume: str) -> None:
        if not self.list_consumers(volume):
            self._begin_disk_change()
            self._folders.pop(volume, None)
            self.removals += 1

    def list_consumers(self, volume: str) -> list[str]:
        self._check_engine_responds()
        return [mount.container for mount in self.list_mounts(volume)]

    @contextmanager
    def lock(self, volume: str) -> Iterator[None]:
        self._get_folder(volume)
        assert volume not in self._locked, f"deadlock: volume {volume} is already locked"
        self._locked.add(volume)
        try:
            yield
        finally:
            self._locked.remove(volume)

    def list_names(self, volume: str) -> set[str]:
        folder = self._get_folder(volume)
        return {*(name.partition("/")[0] for name in folder.trees), *folder.notes}

    def read_note(self, volume: str, name: str) -> VolumeNote | None:
        return self._folders[volume].notes.get(name) if volume in self._folders else None

    def write_note(self, volume: str, name: str, text: str) -> None:
        self._begin_disk_change(needs_space=True)
        self._get_folder(volume).notes[name] = VolumeNote(text, next(self._clock))

    def delete_note(self, volume: str, name: str) -> None:
        if self.read_note(volume, name) is not None:
            self._begin_disk_change()
            del self._folders[volume].notes[name]

    def create_directory(self, volume: str, name: str) -> None:
        self._begin_disk_change(needs_space=True)
        self._add_directory(volume, name, SimDirectory())

    def rename(self, volume: str, name: str, new_volume: str, new_name: str) -> None:
        self._begin_disk_change()
        self._add_directory(new_volume, new_name, self._require_directory(volume, name))
        del self._folders[volume].trees[name]
        self.removals += 1

    def copy(self, volume: str, name: str, new_name: str) -> None:
        source = self._require_directory(volume, name)
        self.create_directory(volume, new_name)
        self.receive(volume, new_name, source)

    def delete(self, volume: str, name: str) -> None:
        trees = self._folders[volume].trees if volume in self._folders else {}
        for doomed in sorted((other for other in trees if other == name or other.startswith(f"{name}/")), reverse=True):
            self._begin_disk_change()
            del trees[doomed]
            self.removals += 1

    def flush(self, volume: str) -> None:
        self._begin_disk_change()
        for tree in self._get_folder(volume).trees.values():
            tree.flushed = tree.writes

    def locate(self, volume: str, name: str) -> Path:
        return VOLUMES_ROOT / volume / name

    def read_free_bytes(self, volume: str) -> int | None:
        return 0 if self.machine.is_full else None

    def is_space_predictable(self, directory: Path) -> bool:
        return True

    def measure_disk(self, directory: Path) -> DiskState | None:
        free_bytes = 0 if self.machine.is_full else self.free_bytes
        return None if free_bytes is None else DiskState(DiskUsage(DISK_BYTES), DiskUsage(free_bytes))

    def measure_allocated(self, directory: Path) -> DiskUsage:
        return DiskUsage()

    def claim(self, directory: Path) -> _SimulatedClaim:
        self._claims = [*(claim for claim in self._claims if claim.is_open), _SimulatedClaim(directory)]
        return self._claims[-1]

    def is_claimed(self, directory: Path) -> bool:
        return any(claim.is_open and claim.directory == directory for claim in self._claims)

    def is_directory(self, volume: str, name: str) -> bool:
        return self.find_directory(volume, name) is not None

    def is_empty(self, volume: str, name: str) -> bool:
        return not self._require_directory(volume, name).writes

    def survey(self, volume: str, name: str) -> VolumeSurvey:
        tree = self._require_directory(volume, name)
        if tree.database is None:
            return VolumeSurvey(volume, DirectoryContent.FILES if tree.writes else DirectoryContent.EMPTY)
        return VolumeSurvey(volume, tree.database, (DatabaseDirectory("", tree.database, tree.changed_ns),))

    def is_written_since(self, volume: str, name: str, time_ns: int) -> bool:
        return self._require_directory(volume, name).changed_ns > time_ns

    def shares_files(self, volume: str, name: str) -> bool:
        tree = self._require_directory(volume, name)
        return any(other is not tree and other.writes & tree.writes for other in self.get_replicas(volume).values())

    def read_rename_time_ns(self, volume: str, name: str) -> int:
        return self._require_directory(volume, name).renamed_ns

    def measure(self, volume: str, name: str) -> DirectoryMeasurement:
        tree = self._require_directory(volume, name)
        return DirectoryMeasurement(BYTES_PER_WRITE * len(tree.writes), tree.written_at)


def split_directory_path(path: Path) -> tuple[str, str]:
    """Return the volume and the directory name of a path below `VOLUMES_ROOT`. This reverses `VolumeDisk.locate`."""
    volume, _, name = str(path.relative_to(VOLUMES_ROOT)).partition("/")
    return volume, name
