"""Defines the port through which nodes run restic.

Credentials and passwords reach restic only through its environment and private files, and never appear in an error.
A canceled call stops restic before it returns, and restic never outlives the daemon. Each call removes the stale locks
that would block it, but never a lock that a running restic may still hold. An exclusive lock blocks backups, so a call
takes one only after the target has just deleted a shared one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Protocol, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.targets import RepositoryAccess
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.model.ids import Instant

OnBytes: TypeAlias = Callable[[int, int], None]
"""A progress callback, which receives the number of bytes processed so far and the total, or 0 if that is unknown."""
NOT_INSTALLED_MESSAGE = "restic is not installed: apt-get install restic"


class ResticErrorKind(StrEnum):
    """The cause of a failed call."""

    NOT_INSTALLED = "not-installed"
    NO_REPOSITORY = "no-repository"
    WRONG_PASSWORD = "wrong-password"
    LOCKED = "locked"
    LOCK_KEPT = "lock-kept"
    """The target accepts locks, but does not delete them. Backups and restores still work."""
    INCOMPLETE = "incomplete"
    """Some files could not be read or restored."""
    DAMAGED = "damaged"
    """The target responds, but files of the repository are missing or corrupted. See `Restic.repair`."""
    KILLED = "killed"
    """restic was killed by a signal that the daemon did not send, such as one from the OOM killer."""
    OTHER = "other"


class ResticError(Exception):
    """A failed call. Its text is one line without credentials, and includes the target's own message if there is one."""

    def __init__(self, kind: ResticErrorKind, text: str) -> None:
        super().__init__(text)
        self.kind = kind
        self.is_aborted = False
        """Whether restic was stopped before it had finished, because its requests kept failing."""


def build_lost_config_error(path: str) -> ResticError:
    """Return the error for a repository that has files, but no `config` with which to open them."""
    text = f"{path}/config is lost or damaged: put it back, or move {path} aside to start a new repository"
    return ResticError(ResticErrorKind.DAMAGED, text)


def build_unmounted_target_error(url: str) -> ResticError:
    """Return the error for a directory target that lacks its `cluster` repository on this node."""
    text = (
        f"{url} does not contain the target's repositories on this node: mount the same share there on every node; if its "
        f"files were deleted, start over with `swarm backup-target update NAME --url {url} --force`"
    )
    return ResticError(ResticErrorKind.OTHER, text)


@frozen
class ResticSnapshot:
    """A snapshot in a repository. It may be incomplete: restic also saves a snapshot if some files were unreadable."""

    id: str
    """The first eight digits of restic's ID."""
    at: Instant
    tags: Mapping[str, str] = field(factory=dict)
    """The snapshot's `KEY=VALUE` tags."""


@frozen
class UploadSummary:
    """The result of a complete backup."""

    snapshot: str
    """The first eight digits of restic's ID."""
    size_bytes: int
    added_bytes: int
    restore_size: DiskUsage = NO_USAGE
    """The disk space that this host's restic needs to restore the directories."""


ENTRIES_TAG = "entries"
"""The tag with the number of files, directories and links that a complete snapshot has. `Restic.back_up` and
`Restic.back_up_bytes` set it.
"""
SIZE_TAG = "bytes"
"""The tag with the total size of a snapshot's files. `Restic.back_up` and `Restic.back_up_bytes` set it."""


RESTORE_SIZE_TAG = "disk"
"""The tag `DENSE/SPARSE/INODES`: the bytes that a restore allocates if it fills holes, and if it does not, and its inodes.
`Restic.back_up` sets it.
"""


class Restic(Protocol):
    """Runs restic. Every method raises `ResticError` on failure, including when the target stops responding."""

    def check_installed(self) -> None:
        """Raise `ResticError` if restic is not installed. No process is started."""
        ...

    async def read_version(self) -> tuple[int, ...]:
        """Return restic's major and minor version, or () if they are unknown."""
        ...

    async def test_writing(self, access: RepositoryAccess) -> None:
        """Write a shared lock and delete it again. Raises LOCK_KEPT if only the deletion fails."""
        ...

    async def change_password(self, access: RepositoryAccess) -> None:
        """Make the repository open with `access.password`, and with none of `access.former_passwords`.

        The call may be interrupted and repeated: one of these passwords always opens the repository. The keys of other
        passwords are kept.
        """
        ...

    async def ensure_repository(self, access: RepositoryAccess) -> bool:
        """Open the repository, creating it if it does not exist. Return True if it was created.

        In a directory target, only this method creates the `cluster` repository. Until it exists, every write fails.
        """
        ...

    async def back_up(
        self,
        access: RepositoryAccess,
        directories: Mapping[str, Path],
        at: Instant,
        tags: Mapping[str, str],
        on_bytes: OnBytes,
        *,
        verified_parent: str = "",
        reread: bool = False,
    ) -> UploadSummary:
        """Save directories as one snapshot with the time `at`, creating the repository if necessary.

        Each directory is `/NAME` in the snapshot, where NAME is its key. Its last path component must be that name, and
        all directories must have the same parent. They must not change during the call.

        restic does not read a file whose size, mtime, ctime and inode number are as in the previous snapshot. Creating a
        hard link changes the ctime. With `verified_parent`, restic compares with that snapshot and ignores the ctime, so
        the caller must know that a file with the same size, mtime and inode number has the same content. If the snapshot
        no longer exists, the argument is ignored. With `reread`, restic reads every file.

        restic does not upload data that the index lists. So after the target has lost data, a backup may succeed and yet
        be impossible to restore, until `repair` has run.
        """
        ...

    async def back_up_bytes(
        self, access: RepositoryAccess, name: str, data: bytes, at: Instant, tags: Mapping[str, str]
    ) -> UploadSummary:
        """Save `data` as a snapshot with the single file `/NAME`, without writing it to a local disk."""
        ...

    async def measure_restore(self, access: RepositoryAccess, snapshot: str) -> DiskUsage:
        """Return the disk space that `restore` needs on this host. For a snapshot without `RESTORE_SIZE_TAG`, the result
        is a lower bound. Nothing is written to the repository.
        """
        ...

    async def restore(self, access: RepositoryAccess, snapshot: str, directory: Path, on_bytes: OnBytes) -> None:
        """Write a complete snapshot into `directory`, so that `/NAME` becomes `directory/NAME`. These subdirectories
        must not exist yet. Nothing is written to the repository, not even a lock.
        """
        ...

    async def read_file(self, access: RepositoryAccess, snapshot: str, name: str) -> bytes:
        """Return the content of the file `/NAME` in a snapshot. Nothing is written to the repository."""
        ...

    async def list_snapshots(self, access: RepositoryAccess) -> list[ResticSnapshot]:
        """Return all snapshots, newest first. Nothing is written to the repository."""
        ...

    async def is_complete(self, access: RepositoryAccess, snapshot: ResticSnapshot) -> bool:
        """Return whether a snapshot has as many entries as its `ENTRIES_TAG` says. Nothing is written to the repository."""
        ...

    async def remove_stale_locks(self, access: RepositoryAccess) -> None:
        """Remove the locks of dead processes on this host, and all locks that have not been refreshed for 30 minutes.

        It is not an error if the target does not delete them.
        """
        ...

    async def forget(self, access: RepositoryAccess, snapshots: Sequence[str]) -> None:
        """Remove snapshots, ignoring those that no longer exist. Their data stays until the next `prune`."""
        ...

    async def prune(self, access: RepositoryAccess) -> None:
        """Delete the data that no snapshot refers to. Raises DAMAGED while a snapshot needs data that is lost."""
        ...

    async def check(self, access: RepositoryAccess, sample_percent: int) -> None:
        """Verify the repository's structure, and read back a random sample of its data.

        Raises DAMAGED if the index lists data that is lost, and also after a `repair` while any snapshot needs such data.
        """
        ...

    async def repair(self, access: RepositoryAccess) -> None:
        """Download all data, and make the index list exactly what can be read, so that the next backup uploads the rest.

        No snapshot is removed, and no readable data is deleted. The call may be interrupted and repeated.
        """
        ...

    async def list_damaged_snapshots(self, access: RepositoryAccess) -> list[str]:
        """Return the IDs of the snapshots that need data which the index does not list, newest first.

        After a `repair`, these are the snapshots that cannot be restored in full. A later backup heals a snapshot if it
        uploads the same data again. Nothing is written to the repository.
        """
        ...
