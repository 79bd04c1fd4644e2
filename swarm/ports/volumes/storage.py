"""Defines the port through which a node reads and modifies its engine's local volumes.

A volume is a folder of the engine. It contains data directories, such as `_data`, and small metadata files called
notes, such as markers. The primitives make no decisions; `procedures.py` combines them in a crash-safe order.
`disk.py` has the real implementation, and the simulator has an in-memory one.

Every primitive blocks. Except for `delete` and `copy`, each is atomic, and durable when it returns. They raise
`OSError` or `VolumeError`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol, TypeVar

from swarm.classes import frozen
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.disk_usage import DiskUsage
from swarm.model.ids import NEVER, Instant
from swarm.model.volumes.markers import IMPORT_STAGING_PREFIX as IMPORT_STAGING_PREFIX
from swarm.plan.volumes.disk_room import DiskState
from swarm.ports.volumes.tree_copy import TreeCopyError

T = TypeVar("T")

DATA = "_data"
"""The name of the directory that containers mount (the "mounted path")."""
INCOMING = "_data.swarm-incoming"
"""The name of the directory that receives the copy passes of a volume move."""
REPLACED = "_data.swarm-replaced"
"""The name of the directory that holds the data that a volume move has replaced. The directory is deleted only after
the move, so that the stopped service does not wait for the deletion.
"""
PARTIAL_REPLICA = "_part"
"""The name of the directory that receives the copy passes of a replication round."""
REPLICA_PREFIX = "_copy-"
"""The prefix of a replica's directory name, which is followed by the snapshot id."""
PARTIAL_STAGING_PREFIX = "_staging-"
"""The prefix of the directory that receives the data of a restore or an import. It is followed by the staging ID."""
STAGED_PREFIX = "_staged-"
"""The prefix of a directory with a volume's complete data from a restore or an import. It is followed by the staging ID."""
COPY_NOTE = "_verification-copy"
"""The note in a volume that is the temporary copy of a verification. It holds the staging ID."""


class VolumeError(TreeCopyError):
    """Raised when an operation on a volume is refused or the Docker Engine fails. The message is written for the operator."""


class VolumeInUse(VolumeError):
    """A running container is using the volume."""


class ReplicaGone(VolumeError):
    """The node does not have the replica that a request refers to."""


@frozen
class EngineVolume:
    """A volume as the engine lists it."""

    name: str
    is_opaque: bool = False
    """Whether the volume's files are inaccessible, because the volume has a driver or options, or because this process
    cannot write to its folder. The file operations of `VolumeStorage` must not be used on such a volume.
    """
    is_anonymous: bool = False


@frozen
class VolumeNote:
    """A small metadata file in a volume's folder."""

    text: str
    written_at_ns: int
    """The note's modification time, on the clock that `VolumeStorage.is_written_since` uses."""


@frozen
class DirectoryMeasurement:
    """The size of a directory's files, and their newest modification time."""

    size_bytes: int = 0
    written_at: Instant = NEVER
    stamp: int = 0
    """A checksum of all inode numbers, sizes and modification times. A file from the future masks writes in `written_at`."""


class Claim(Protocol):
    """A notice to all processes that a directory is in use, and how much will be written there. Methods do not block."""

    def resize(self, size_bytes: int) -> None:
        """Set the number of bytes that the owner is still going to write."""
        ...

    def close(self) -> None:
        """End the claim. It also ends with its process."""
        ...


class VolumeStorage(Protocol):
    """Primitive operations on one engine's volumes. `name` is the name of a directory or note in the folder of `volume`."""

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

    def list_consumers(self, volume: str) -> list[str]:
        """Return the names of the running containers that mount the volume."""
        ...

    def lock(self, volume: str) -> AbstractContextManager[object]:
        """Lock the volume against procedures in other threads and processes. Not reentrant."""
        ...

    def list_names(self, volume: str) -> set[str]:
        """Return the names of the volume's directories and notes."""
        ...

    def read_note(self, volume: str, name: str) -> VolumeNote | None:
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
        """Move a directory to a path that does not exist yet. The rename does not count as a modification of the directory."""
        ...

    def copy(self, volume: str, name: str, new_name: str) -> None:
        """Copy a directory to a name that does not exist, without sharing files. A crash may leave a partial copy."""
        ...

    def delete(self, volume: str, name: str) -> None:
        """Delete a directory, if it exists. A crash may leave it partially deleted."""
        ...

    def flush(self, volume: str) -> None:
        """Make the content of all of the volume's directories durable."""
        ...

    def locate(self, volume: str, name: str) -> Path:
        """Return the path at which another program reads or writes a directory."""
        ...

    def read_free_bytes(self, volume: str) -> int | None:
        """Return how much may be written to the volume's folder, or None if that is not predictable."""
        ...

    def is_space_predictable(self, directory: Path) -> bool:
        """Return whether a directory's free space predicts how much data fits. It does not if data is compressed."""
        ...

    def measure_disk(self, directory: Path) -> DiskState | None:
        """Return the state of a directory's file system, or None if it has no size limit."""
        ...

    def measure_allocated(self, directory: Path) -> DiskUsage:
        """Walk a directory, which may change meanwhile, and return what it occupies on the disk."""
        ...

    def claim(self, directory: Path) -> Claim:
        """Place a claim of 0 bytes on a directory."""
        ...

    def is_claimed(self, directory: Path) -> bool:
        """Return whether any process has a claim on a directory."""
        ...

    def is_directory(self, volume: str, name: str) -> bool:
        """Return whether `name`, which may be of the form `PARENT/CHILD`, is a directory and not a symbolic link."""
        ...

    def is_empty(self, volume: str, name: str) -> bool:
        """Return whether a directory has no entries."""
        ...

    def survey(self, volume: str, name: str) -> VolumeSurvey:
        """Return the databases in a directory that no container is using, and any damage to them."""
        ...

    def is_written_since(self, volume: str, name: str, time_ns: int) -> bool:
        """Return True if anything in the directory was modified after `time_ns`, a timestamp taken from
        `VolumeNote.written_at_ns`.
        """
        ...

    def shares_files(self, volume: str, name: str) -> bool:
        """Return whether a file of the directory has a hard link outside of it."""
        ...

    def read_rename_time_ns(self, volume: str, name: str) -> int:
        """Return the time at which a directory was last renamed. This time is used to sort replicas that have no marker."""
        ...

    def measure(self, volume: str, name: str) -> DirectoryMeasurement:
        """Walk a directory, and return its size and last modification time."""
        ...


class PruneGuard(Protocol):
    """Protects volumes from Docker's prune commands (`model/volumes/prune_guard.py`). Methods raise `VolumeError`."""

    async def enable(self) -> None:
        """Give the guard to the volumes that this node creates from now on."""
        ...

    async def list_prunable(self) -> tuple[str, ...]:
        """Return the names of the volumes that a prune could delete now."""
        ...


class VolumeAccess(Protocol):
    """Runs blocking volume procedures on behalf of the daemon's event loop."""

    async def run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        """Run a procedure and return its result. Cancellation may stop the procedure between two storage operations,
        but never leaves it running in the background.
        """
        ...
