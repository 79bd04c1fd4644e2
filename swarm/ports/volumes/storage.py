"""The port through which a node reads and changes its engine's local volumes.

A volume is a folder of the engine. It contains directories of data, such as `_data`, and small files called notes, such as
markers. The primitives make no decisions; `procedures.py` combines them in a crash-safe order. `disk.py` has the
real implementation, and the simulator has one in memory.

Each primitive blocks. Except for `delete` and `copy`, each is atomic, and durable when it returns. They raise `OSError` or
`VolumeError`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Protocol, TypeVar

from attrs import frozen

from swarm.model.ids import NEVER, Instant
from swarm.ports.volumes.tree_copy import CopyBroken

T = TypeVar("T")

DATA = "_data"
"""The mounted path."""
INCOMING = "_data.swarm-incoming"
"""Where the passes of a move gather."""
REPLACED = "_data.swarm-replaced"
"""The directory that a move has replaced. It is deleted when the move ends, because a service waits until then."""
PARTIAL_REPLICA = "_part"
"""Where the passes of a replication round gather."""
REPLICA_PREFIX = "_copy-"
"""Followed by the snapshot id."""


class VolumeError(CopyBroken):
    """An operation on a volume was refused, or the engine failed. The text is for the operator."""


class VolumeInUse(VolumeError):
    """A running container has the volume."""


class ReplicaGone(VolumeError):
    """The node does not have the replica that an order names."""


@frozen
class EngineVolume:
    """A volume as the engine lists it."""

    name: str
    is_opaque: bool = False
    """Whether it has a driver or options, or this process cannot write to its folder. No file primitive may be used on it."""
    is_anonymous: bool = False


@frozen
class Note:
    """A small file in a volume's folder."""

    text: str
    written_at_ns: int
    """By the clock that `VolumeStorage.is_written_since` uses."""


@frozen
class Measurement:
    """The size of a directory's files, and their newest modification time."""

    size_bytes: int = 0
    written_at: Instant = NEVER


class VolumeStorage(Protocol):
    """The volumes of one engine. `name` is that of a directory or note in the folder of `volume`."""

    def list_volumes(self) -> list[EngineVolume]:
        """Return all volumes of the engine."""
        ...

    def find_volume(self, volume: str) -> EngineVolume | None:
        """Return one volume, or None if the engine does not have it."""
        ...

    def create_volume(self, volume: str, labels: Mapping[str, str]) -> EngineVolume:
        """Create a volume with an empty `_data`, unless it exists."""
        ...

    def remove_volume(self, volume: str) -> None:
        """Remove a volume with its folder. Do nothing if a container, running or not, refers to it."""
        ...

    def list_users(self, volume: str) -> list[str]:
        """Return the names of the running containers that mount the volume."""
        ...

    def lock(self, volume: str) -> AbstractContextManager[object]:
        """Exclude other threads and processes from procedures on this volume. Not reentrant."""
        ...

    def list_names(self, volume: str) -> set[str]:
        """Return the names of the volume's directories and notes."""
        ...

    def read_note(self, volume: str, name: str) -> Note | None:
        """Return a note, or None if it does not exist."""
        ...

    def write_note(self, volume: str, name: str, text: str) -> None:
        """Create or replace a note."""
        ...

    def delete_note(self, volume: str, name: str) -> None:
        """Delete a note, if it exists."""
        ...

    def create_directory(self, volume: str, name: str) -> None:
        """Create an empty directory, which must not exist."""
        ...

    def rename(self, volume: str, name: str, new_volume: str, new_name: str) -> None:
        """Move a directory to a name that does not exist. This does not count as a write to it."""
        ...

    def copy(self, volume: str, name: str, new_name: str) -> None:
        """Copy a directory to a name that does not exist, without sharing files. A crash may leave a part."""
        ...

    def delete(self, volume: str, name: str) -> None:
        """Delete a directory, if it exists. A crash may leave a part."""
        ...

    def flush(self, volume: str) -> None:
        """Make the content of all of the volume's directories durable."""
        ...

    def is_empty(self, volume: str, name: str) -> bool:
        """Return whether a directory has no entries."""
        ...

    def is_written_since(self, volume: str, name: str, time_ns: int) -> bool:
        """Return whether anything in a directory was modified after a `Note.written_at_ns`."""
        ...

    def shares_files(self, volume: str, name: str) -> bool:
        """Return whether a file of the directory has a hard link outside of it."""
        ...

    def read_rename_time_ns(self, volume: str, name: str) -> int:
        """Return when a directory got its name. This orders replicas that have no marker."""
        ...

    def measure(self, volume: str, name: str) -> Measurement:
        """Walk a directory, and return its size and last write."""
        ...


class VolumeAccess(Protocol):
    """Lets the daemon's event loop run procedures."""

    async def run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        """Return the result of a procedure. Cancellation may end it between two primitives, but never leaves it running."""
        ...
