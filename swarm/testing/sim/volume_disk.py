"""The disk on which a simulated engine keeps its volumes: `ports.storage.volume_storage.VolumeStorage` in memory.

The content of a directory is a set of numbered writes. As the port promises, names and notes are durable at once. Content that a
transfer or `copy` has put into a directory is durable only after `flush`, so a power loss can leave an incomplete replica.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from typing import TypeAlias

from attrs import define, field

from swarm.model.ids import NEVER, Instant
from swarm.ports.volumes.storage import (
    DATA,
    REPLACED,
    REPLICA_PREFIX,
    EngineVolume,
    Measurement,
    Note,
    VolumeError,
)
from swarm.testing.sim.machine import SimMachine

Writes: TypeAlias = frozenset[int]
NO_WRITES: Writes = frozenset()
WRITE_BYTES = 4096


class Interrupted(BaseException):
    """The process was killed before a primitive. Like a real kill, it passes every handler for errors."""


@define(eq=False)
class Tree:
    """The content of one directory. It keeps its identity when the directory is renamed."""

    writes: Writes = NO_WRITES
    flushed: Writes = NO_WRITES
    """The state that would survive a power loss."""
    changed_ns: int = 0
    """By the logical clock of its disk."""
    written_at: Instant = NEVER
    renamed_ns: int = 0

    def has_exactly(self, writes: Writes) -> bool:
        """Return whether this is its content now."""
        return writes == self.writes


@define(eq=False)
class _Folder:
    trees: dict[str, Tree] = field(factory=lambda: {DATA: Tree()})
    notes: dict[str, Note] = field(factory=dict)


@define(eq=False)
class Mounted:
    """A container's use of a volume."""

    container: str
    volume: str
    is_running: Callable[[], bool]
    service_id: str = ""
    """Empty for a container that the cluster does not manage."""


class VolumeDisk:
    """One disk. It outlives daemons and `swarm leave`, and can be moved into a reinstalled machine."""

    def __init__(self, machine: SimMachine) -> None:
        self.machine = machine
        self.mounts: list[Mounted] = []
        self.before_change: Callable[[], None] = lambda: None
        """Called before each primitive that changes the disk. It may raise `Interrupted`."""
        self.removals = 0
        """How often content was deleted or replaced, so that checks can skip procedures that removed nothing."""
        self._folders: dict[str, _Folder] = {}
        self._locked: set[str] = set()
        self._clock = count(1)

    # --- what the simulator does and sees --------------------------------------------------------------------------
    @property
    def host(self) -> str:
        """The name of its machine."""
        return self.machine.name

    def has_volume(self, volume: str) -> bool:
        """Return whether the engine has a volume of this name."""
        return volume in self._folders

    def tree(self, volume: str, name: str) -> Tree | None:
        """Return a directory, or None if it does not exist."""
        folder = self._folders.get(volume)
        return None if folder is None else folder.trees.get(name)

    def mounted(self, volume: str) -> Tree | None:
        """Return the directory that a container would get."""
        return self.tree(volume, DATA)

    def mount(self, volume: str) -> Tree:
        """Return the directory for a container that starts. Like the engine, create an empty one if it is missing."""
        return self._folders.setdefault(volume, _Folder()).trees.setdefault(DATA, Tree())

    def find(self, volume: str, location: str) -> Tree | None:
        """Return the directory at a `Directory.location`."""
        return (self.mounted(location) or self.replicas(volume).get(location)) if location else self.mounted(volume)

    def replicas(self, volume: str) -> dict[str, Tree]:
        """Return the volume's replicas by snapshot id."""
        trees = self._folders[volume].trees if volume in self._folders else {}
        return {name.removeprefix(REPLICA_PREFIX): trees[name] for name in trees if name.startswith(REPLICA_PREFIX)}

    def set_aside(self, volume: str) -> list[Tree]:
        """Return the data of the volumes called `VOLUME.lost-...`."""
        return [tree for name in self._folders if name.startswith(f"{volume}.lost-") and (tree := self.mounted(name))]

    def complete_trees(self) -> Iterator[Tree]:
        """Yield the directories from which data can be recovered. Trash and unfinished transfers do not count."""
        for folder in self._folders.values():
            for name, tree in folder.trees.items():
                if name in (DATA, REPLACED) or name.startswith(REPLICA_PREFIX):
                    yield tree

    def users(self, volume: str) -> list[Mounted]:
        """Return the running containers that mount the volume."""
        self.mounts = [mount for mount in self.mounts if mount.is_running()]
        return [mount for mount in self.mounts if mount.volume == volume]

    def append(self, tree: Tree, number: int) -> None:
        """Write as a database does: this write is flushed, but nothing else in the directory."""
        tree.writes |= {number}
        tree.flushed |= {number}
        tree.changed_ns, tree.written_at = next(self._clock), self.machine.clock.now()

    def receive(self, volume: str, name: str, source: Tree) -> None:
        """Make a directory, which is created if necessary, a copy of `source`. Nothing is flushed."""
        self._change(needs_space=True)
        tree = self._folder(volume).trees.setdefault(name, Tree())
        tree.writes, tree.flushed = source.writes, tree.flushed & source.writes
        tree.changed_ns, tree.written_at = next(self._clock), source.written_at

    def erase_volume(self, volume: str) -> None:
        """Do what `docker volume rm` does."""
        del self._folders[volume]

    def lose_power(self) -> None:
        """Drop everything that was not flushed."""
        self.mounts.clear()
        for folder in self._folders.values():
            for tree in folder.trees.values():
                tree.writes = tree.flushed

    def _change(self, *, needs_space: bool = False) -> None:
        self.before_change()
        if needs_space and self.machine.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _ask_engine(self) -> None:
        if self.machine.tasks.is_silent:
            raise VolumeError("the simulated engine does not answer")

    def _folder(self, volume: str) -> _Folder:
        if volume not in self._folders:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", volume)
        return self._folders[volume]

    def _require(self, volume: str, name: str) -> Tree:
        if (tree := self.tree(volume, name)) is None:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", f"{volume}/{name}")
        return tree

    def _add(self, volume: str, name: str, tree: Tree) -> None:
        trees = self._folder(volume).trees
        assert name not in trees, f"the port requires that {volume}/{name} does not exist"
        trees[name], tree.renamed_ns = tree, next(self._clock)

    # --- `VolumeStorage` -------------------------------------------------------------------------------------------
    def list_volumes(self) -> list[EngineVolume]:
        self._ask_engine()
        return [EngineVolume(name) for name in self._folders]

    def find_volume(self, volume: str) -> EngineVolume | None:
        self._ask_engine()
        return EngineVolume(volume) if volume in self._folders else None

    def create_volume(self, volume: str, labels: Mapping[str, str]) -> EngineVolume:
        if self.find_volume(volume) is None:
            self._change()
            if self.machine.is_full:
                raise VolumeError("the simulated engine has no space left")
            self._folders[volume] = _Folder()
        return EngineVolume(volume)

    def remove_volume(self, volume: str) -> None:
        if not self.list_users(volume):
            self._change()
            self._folders.pop(volume, None)
            self.removals += 1

    def list_users(self, volume: str) -> list[str]:
        self._ask_engine()
        return [mount.container for mount in self.users(volume)]

    @contextmanager
    def lock(self, volume: str) -> Iterator[None]:
        self._folder(volume)
        assert volume not in self._locked, f"locking {volume} twice would deadlock"
        self._locked.add(volume)
        try:
            yield
        finally:
            self._locked.remove(volume)

    def list_names(self, volume: str) -> set[str]:
        folder = self._folder(volume)
        return {*folder.trees, *folder.notes}

    def read_note(self, volume: str, name: str) -> Note | None:
        return self._folders[volume].notes.get(name) if volume in self._folders else None

    def write_note(self, volume: str, name: str, text: str) -> None:
        self._change(needs_space=True)
        self._folder(volume).notes[name] = Note(text, next(self._clock))

    def delete_note(self, volume: str, name: str) -> None:
        if self.read_note(volume, name) is not None:
            self._change()
            del self._folders[volume].notes[name]

    def create_directory(self, volume: str, name: str) -> None:
        self._change(needs_space=True)
        self._add(volume, name, Tree())

    def rename(self, volume: str, name: str, new_volume: str, new_name: str) -> None:
        self._change()
        self._add(new_volume, new_name, self._require(volume, name))
        del self._folders[volume].trees[name]
        self.removals += 1

    def copy(self, volume: str, name: str, new_name: str) -> None:
        source = self._require(volume, name)
        self.create_directory(volume, new_name)
        self.receive(volume, new_name, source)

    def delete(self, volume: str, name: str) -> None:
        if self.tree(volume, name) is not None:
            self._change()
            del self._folders[volume].trees[name]
            self.removals += 1

    def flush(self, volume: str) -> None:
        self._change()
        for tree in self._folder(volume).trees.values():
            tree.flushed = tree.writes

    def is_empty(self, volume: str, name: str) -> bool:
        return not self._require(volume, name).writes

    def is_written_since(self, volume: str, name: str, time_ns: int) -> bool:
        return self._require(volume, name).changed_ns > time_ns

    def shares_files(self, volume: str, name: str) -> bool:
        tree = self._require(volume, name)
        return any(other is not tree and other.writes & tree.writes for other in self.replicas(volume).values())

    def read_rename_time_ns(self, volume: str, name: str) -> int:
        return self._require(volume, name).renamed_ns

    def measure(self, volume: str, name: str) -> Measurement:
        tree = self._require(volume, name)
        return Measurement(WRITE_BYTES * len(tree.writes), tree.written_at)
