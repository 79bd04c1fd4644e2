"""An in-memory `ports.backups.restic.Restic`, and the storage outside the cluster that it writes to.

`BackupStorage` holds the targets of a world by URL, and survives the loss of every host. `ResticHost` is the part of a
host that restic sees. `MemoryRestic` is the port of one daemon incarnation.

Locks follow restic's rules. A backup takes a shared lock; forget, prune and check take an exclusive one. A lock is stale
if its process on the same host is dead, or if it has not been refreshed for 30 minutes. So the lock of a crashed host
blocks the other hosts for that long.

Data is deduplicated by content. A backup does not upload what the index lists, even if the target has lost it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Protocol, TypeAlias

import trio
from attrs import define, field

from swarm.classes import frozen
from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess
from swarm.model.disk_usage import DiskUsage
from swarm.model.ids import Instant
from swarm.ports.backups.restic import (
    ENTRIES_TAG,
    NOT_INSTALLED_MESSAGE,
    SIZE_TAG,
    OnBytes,
    ResticError,
    ResticErrorKind,
    ResticSnapshot,
    UploadSummary,
    build_unmounted_target_error,
)
from swarm.ports.entropy import Entropy, SeededEntropy

DirectoryContent: TypeAlias = Mapping[str, bytes]
"""The content of each file in a directory, by name."""

STALE_LOCK_AGE_S = 1800.0
STEP_DURATION_RANGE_S = (0.2, 1.5)
"""The duration of each of a call's two steps: opening the repository, and transferring data."""
UNREACHABLE_TARGET_DELAY_S = 60.0


class Directories(Protocol):
    """The directories of a simulated host. Both methods may raise `OSError`."""

    def read(self, path: Path) -> DirectoryContent:
        """Return the content of a directory."""
        ...

    def write(self, path: Path, content: DirectoryContent) -> None:
        """Create or replace a directory."""
        ...


class MemoryDirectories:
    """Directories that are kept in a dictionary."""

    def __init__(self) -> None:
        self.contents: dict[Path, DirectoryContent] = {}

    def read(self, path: Path) -> DirectoryContent:
        if path not in self.contents:
            raise FileNotFoundError(f"{path} does not exist")
        return dict(self.contents[path])

    def write(self, path: Path, content: DirectoryContent) -> None:
        self.contents[path] = content


@frozen
class StoredSnapshot:
    """A snapshot with its data."""

    header: ResticSnapshot
    directories: Mapping[str, DirectoryContent] = field(factory=dict)
    files: Mapping[str, bytes] = field(factory=dict)
    is_complete: bool = True

    @property
    def blobs(self) -> set[bytes]:
        """The contents of the files that are not empty."""
        return {data for content in (self.files, *self.directories.values()) for data in content.values() if data}


@define(eq=False)
class ResticCall:
    """The record of one call of the port."""

    method: str
    host: str
    url: str
    path: str
    is_daemon_alive: Callable[[], bool]
    ended_at: float | None = None
    """The time on trio's clock at which the process ended, or None while it runs."""
    is_killed: bool = False
    forgotten: tuple[str, ...] = ()
    """The IDs of the snapshots that the call has removed."""

    @property
    def is_running(self) -> bool:
        return self.ended_at is None and self.is_daemon_alive()


@define(eq=False)
class RepositoryLock:
    """A lock file in a repository."""

    owner: ResticCall
    is_exclusive: bool

    def is_stale(self, host: str) -> bool:
        """Return whether restic on `host` can tell that the lock's owner is dead."""
        ended_at = self.owner.ended_at
        return ended_at is not None and (self.owner.host == host or trio.current_time() - ended_at > STALE_LOCK_AGE_S)


@define(eq=False)
class MemoryRepository:
    """A restic repository."""

    password: str = field(repr=False)
    snapshots: dict[str, StoredSnapshot] = field(factory=dict)
    locks: list[RepositoryLock] = field(factory=list)
    is_damaged: bool = False
    """Whether `check` fails until the next `repair`, although no data is lost."""
    lost_blobs: set[bytes] = field(factory=set, repr=False)
    """The data that the index lists, but whose pack is missing."""
    corrupted_blobs: set[bytes] = field(factory=set, repr=False)
    """The data that the index lists, but that cannot be decrypted. A check notices only if its sample includes it."""
    unindexed_blobs: set[bytes] = field(factory=set, repr=False)
    """The lost data that a repair has removed from the index. The next backup that has it uploads it again."""
    other_passwords: list[str] = field(factory=list, repr=False)
    """The passwords of the keys that the repository has besides that of `password`."""

    @property
    def passwords(self) -> list[str]:
        return [self.password, *self.other_passwords]

    def lose_pack(self, snapshot: str) -> None:
        """Delete the data of a snapshot's files, which other snapshots may share."""
        self.lost_blobs |= self.snapshots[snapshot].blobs - self.unindexed_blobs

    def corrupt_pack(self, snapshot: str) -> None:
        """Overwrite the data of a snapshot's files, which other snapshots may share."""
        self.corrupted_blobs |= self.snapshots[snapshot].blobs - self.unindexed_blobs

    def lose_snapshot(self, snapshot: str) -> None:
        """Delete the file of a snapshot. No check notices this."""
        del self.snapshots[snapshot]

    def has_data(self, snapshot: str) -> bool:
        """Return whether all data of a snapshot can be read."""
        unreadable = self.lost_blobs | self.corrupted_blobs | self.unindexed_blobs
        return not unreadable or unreadable.isdisjoint(self.snapshots[snapshot].blobs)

    def list_snapshots_with(self, blobs: set[bytes]) -> list[ResticSnapshot]:
        """Return the snapshots that need any of this data."""
        return [stored.header for stored in self.snapshots.values() if blobs and stored.blobs & blobs]


@define(eq=False)
class MemoryTarget:
    """A bucket or directory with its repositories by path. Tests set the other fields to inject faults."""

    repositories: dict[str, MemoryRepository] = field(factory=dict)
    is_down: bool = False
    delay_s: float = 0.0
    """The extra duration of each transfer."""
    refuses_credentials: bool = False
    refuses_passwords: bool = False
    refuses_writes: bool = False
    refuses_deletions: bool = False
    required_environment: Mapping[str, str] = field(factory=dict, repr=False)
    """The credentials that a connection must have."""

    def wipe_repository(self, path: str) -> None:
        """Delete all files of a repository. The next backup creates an empty one."""
        del self.repositories[path]


class BackupStorage:
    """All backup targets of a world, and a record of the calls that have used them."""

    def __init__(self, entropy: Entropy | None = None) -> None:
        self.entropy = entropy or SeededEntropy("backup storage")
        self.targets: dict[str, MemoryTarget] = {}
        self.calls: list[ResticCall] = []
        self.overlaps: list[tuple[ResticCall, ResticCall]] = []
        """The pairs of calls that wrote to the same repository at the same time."""
        self.on_snapshot: list[Callable[[ResticCall, StoredSnapshot], None]] = []
        """Callbacks that run when a snapshot is saved."""

    def get_target(self, url: str) -> MemoryTarget:
        """Return the target at a URL. Every URL has one, which is empty at first."""
        return self.targets.setdefault(url, MemoryTarget())

    def find_repository(self, url: str, path: str) -> MemoryRepository | None:
        """Return a repository, or None if it has not been created."""
        return self.get_target(url).repositories.get(path)

    def list_running_calls(self) -> list[ResticCall]:
        """Return the calls in progress. Set `is_killed` on one to kill its restic."""
        return [call for call in self.calls if call.is_running]


@define(eq=False)
class ResticHost:
    """The part of a simulated host that restic uses."""

    storage: BackupStorage = field(factory=BackupStorage)
    directories: Directories = field(factory=MemoryDirectories)
    is_installed: bool = True
    version: tuple[int, ...] = (0, 18)
    unreadable_backups: int = 0
    """The number of upcoming backups that cannot read a file. As with exit code 3, each saves a partial snapshot."""


WRITING_METHODS = frozenset({"back_up", "back_up_bytes", "forget", "prune", "check", "repair", "change_password"})
"""The methods that lock the repository."""


class MemoryRestic:
    """The simulated restic of one daemon incarnation. Once `is_daemon_alive` returns False, no call has any effect."""

    def __init__(self, name: str, host: ResticHost, is_daemon_alive: Callable[[], bool] = lambda: True) -> None:
        self._name = name
        self._host = host
        self._storage = host.storage
        self._is_daemon_alive = is_daemon_alive

    def check_installed(self) -> None:
        if not self._host.is_installed:
            raise ResticError(ResticErrorKind.NOT_INSTALLED, NOT_INSTALLED_MESSAGE)

    async def read_version(self) -> tuple[int, ...]:
        await trio.lowlevel.checkpoint()
        self.check_installed()
        return self._host.version

    async def test_writing(self, access: RepositoryAccess) -> None:
        async with self._open("test_writing", access) as (call, repository):
            self._lock(repository, call, is_exclusive=False)
            self._require_deletions(call)

    async def change_password(self, access: RepositoryAccess) -> None:
        async with self._open("change_password", access) as (call, repository):
            if access.password not in repository.passwords:
                repository.other_passwords.append(access.password)
            await self._transfer(call)
            kept = [password for password in repository.passwords if password not in access.former_passwords]
            repository.password, *repository.other_passwords = kept
            await self._wait(call, 0.1)

    async def ensure_repository(self, access: RepositoryAccess) -> bool:
        is_new = self._storage.find_repository(access.connection.url, access.path) is None
        async with self._open("ensure_repository", access, may_create=True):
            return is_new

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
        assert len({path.parent for path in directories.values()}) == 1, "the directories must have the same parent"
        assert all(path.name == name for name, path in directories.items()), "a directory must be named like its key"
        async with self._open("back_up", access, may_create=True) as (call, repository):
            contents = self._read_directories(directories)
            size_bytes = sum(len(data) for content in contents.values() for data in content.values())
            on_bytes(0, size_bytes)
            await self._transfer(call)
            assert self._read_directories(directories) == contents, "a directory changed while restic was reading it"
            on_bytes(size_bytes, size_bytes)
            entries = sum(1 + len(content) for content in contents.values())
            header = self._make_header(at, tags, entries, size_bytes)
            if self._host.unreadable_backups:
                self._host.unreadable_backups -= 1
                self._save(call, repository, StoredSnapshot(header, {name: {} for name in contents}, is_complete=False))
                raise ResticError(ResticErrorKind.INCOMPLETE, "some files could not be read: Input/output error")
            added_bytes = _count_new_bytes(repository, contents)
            self._save(call, repository, StoredSnapshot(header, contents))
            await self._wait(call, 0.1)  # restic may still be killed after it has saved the snapshot
            return UploadSummary(header.id, size_bytes, added_bytes, DiskUsage(size_bytes, entries))

    async def back_up_bytes(
        self, access: RepositoryAccess, name: str, data: bytes, at: Instant, tags: Mapping[str, str]
    ) -> UploadSummary:
        async with self._open("back_up_bytes", access, may_create=True) as (call, repository):
            await self._transfer(call)
            header = self._make_header(at, tags, 1, len(data))
            self._save(call, repository, StoredSnapshot(header, files={name: data}))
            return UploadSummary(header.id, len(data), len(data))

    async def measure_restore(self, access: RepositoryAccess, snapshot: str) -> DiskUsage:
        # The `restore` that follows reports any fault of the target.
        repository = self._storage.find_repository(access.connection.url, access.path)
        stored = None if repository is None else repository.snapshots.get(snapshot)
        tags = {} if stored is None else stored.header.tags
        return DiskUsage(int(tags.get(SIZE_TAG, 0)), int(tags.get(ENTRIES_TAG, 0)))

    async def restore(self, access: RepositoryAccess, snapshot: str, directory: Path, on_bytes: OnBytes) -> None:
        async with self._open("restore", access) as (call, repository):
            stored = _require_snapshot(repository, snapshot)
            size_bytes = int(stored.header.tags.get(SIZE_TAG, 0))
            # A restore that is interrupted leaves incomplete directories behind.
            self._write_directories(directory, {name: {} for name in stored.directories})
            on_bytes(0, size_bytes)
            await self._transfer(call)
            self._write_directories(directory, _require_data(repository, snapshot).directories)
            if not stored.is_complete:
                raise ResticError(ResticErrorKind.INCOMPLETE, f"backup {snapshot} is incomplete")
            on_bytes(size_bytes, size_bytes)

    async def read_file(self, access: RepositoryAccess, snapshot: str, name: str) -> bytes:
        async with self._open("read_file", access) as (call, repository):
            await self._transfer(call)
            if (data := _require_data(repository, snapshot).files.get(name)) is None:
                raise ResticError(ResticErrorKind.OTHER, f'path "/{name}" not found in snapshot')
            return data

    async def list_snapshots(self, access: RepositoryAccess) -> list[ResticSnapshot]:
        async with self._open("list_snapshots", access) as (_, repository):
            return sorted((stored.header for stored in repository.snapshots.values()), key=lambda header: -header.at)

    async def is_complete(self, access: RepositoryAccess, snapshot: ResticSnapshot) -> bool:
        async with self._open("is_complete", access) as (_, repository):
            return ENTRIES_TAG in snapshot.tags and _require_snapshot(repository, snapshot.id).is_complete

    async def remove_stale_locks(self, access: RepositoryAccess) -> None:
        async with self._open("remove_stale_locks", access) as (_, repository):
            self._remove_stale_locks(repository)

    async def forget(self, access: RepositoryAccess, snapshots: Sequence[str]) -> None:
        if not snapshots:
            return
        async with self._open("forget", access) as (call, repository):
            await self._transfer(call)
            call.forgotten = tuple([id for id in snapshots if repository.snapshots.pop(id, None) is not None])
            await self._wait(call, 0.1)

    async def prune(self, access: RepositoryAccess) -> None:
        async with self._open("prune", access) as (call, repository):
            await self._transfer(call)
            if repository.list_snapshots_with(repository.lost_blobs | repository.unindexed_blobs):
                raise _build_damage_error()
            repository.lost_blobs.clear()

    async def check(self, access: RepositoryAccess, sample_percent: int) -> None:
        async with self._open("check", access) as (call, repository):
            await self._transfer(call)
            is_sampled = repository.corrupted_blobs and self._storage.entropy.uniform(0, 100) <= sample_percent
            is_incomplete = repository.lost_blobs or repository.list_snapshots_with(repository.unindexed_blobs)
            if repository.is_damaged or is_sampled or is_incomplete:
                raise _build_damage_error()

    async def repair(self, access: RepositoryAccess) -> None:
        async with self._open("repair", access) as (call, repository):
            await self._transfer(call)
            repository.unindexed_blobs |= repository.lost_blobs | repository.corrupted_blobs
            repository.lost_blobs, repository.corrupted_blobs, repository.is_damaged = set(), set(), False
            await self._wait(call, 0.1)

    async def list_damaged_snapshots(self, access: RepositoryAccess) -> list[str]:
        async with self._open("list_damaged_snapshots", access) as (_, repository):
            damaged = repository.list_snapshots_with(repository.unindexed_blobs)
            return [header.id for header in sorted(damaged, key=lambda header: -header.at)]

    @asynccontextmanager
    async def _open(
        self, method: str, access: RepositoryAccess, *, may_create: bool = False
    ) -> AsyncIterator[tuple[ResticCall, MemoryRepository]]:
        """Simulate one restic process: record the call, open the repository, and hold the lock that the method needs."""
        await trio.lowlevel.checkpoint()
        self.check_installed()
        call = ResticCall(method, self._name, access.connection.url, access.path, self._is_daemon_alive)
        self._record_call(call)
        repository = None
        try:
            await self._wait(call, self._storage.entropy.uniform(*STEP_DURATION_RANGE_S))
            repository = self._open_repository(method, access, may_create=may_create)
            if method in WRITING_METHODS:
                if not may_create:
                    self._require_deletions(call)
                self._lock(repository, call, is_exclusive=not may_create)
            yield call, repository
        finally:
            call.ended_at = trio.current_time()
            # The real port also removes the lock of a killed restic, if it can reach the target.
            if repository is not None and self._is_daemon_alive() and not self._storage.get_target(call.url).is_down:
                repository.locks = [lock for lock in repository.locks if lock.owner is not call]

    def _record_call(self, call: ResticCall) -> None:
        if call.method in WRITING_METHODS and call.is_running:
            self._storage.overlaps += [
                (other, call)
                for other in self._storage.list_running_calls()
                if other.method in WRITING_METHODS and (other.url, other.path) == (call.url, call.path)
            ]
        self._storage.calls.append(call)

    def _open_repository(self, method: str, access: RepositoryAccess, *, may_create: bool) -> MemoryRepository:
        url, target = access.connection.url, self._storage.get_target(access.connection.url)
        if (
            target.refuses_credentials
            or not target.required_environment.items() <= access.connection.environment.items()
            or (target.refuses_writes and method in (*WRITING_METHODS, "ensure_repository", "test_writing"))
        ):
            raise ResticError(ResticErrorKind.OTHER, "Access Denied")
        is_unmounted = url.startswith("/") and CLUSTER_REPOSITORY not in target.repositories
        if is_unmounted and (access.path != CLUSTER_REPOSITORY or method.startswith("back_up")):
            raise build_unmounted_target_error(url)
        if access.path not in target.repositories:
            if not may_create:
                raise ResticError(ResticErrorKind.NO_REPOSITORY, f"there is no repository at {url}/{access.path}")
            target.repositories[access.path] = MemoryRepository(access.password)
        repository = target.repositories[access.path]
        if target.refuses_passwords or {*repository.passwords}.isdisjoint([access.password, *access.former_passwords]):
            raise ResticError(ResticErrorKind.WRONG_PASSWORD, "wrong password or no key found")
        return repository

    def _require_deletions(self, call: ResticCall) -> None:
        if self._storage.get_target(call.url).refuses_deletions:
            raise ResticError(ResticErrorKind.LOCK_KEPT, "locks cannot be deleted (Access Denied)")

    def _lock(self, repository: MemoryRepository, call: ResticCall, *, is_exclusive: bool) -> None:
        if any(is_exclusive or lock.is_exclusive for lock in repository.locks):
            self._remove_stale_locks(repository)
        for lock in repository.locks:
            if is_exclusive or lock.is_exclusive:
                raise ResticError(
                    ResticErrorKind.LOCKED, f"repository is already locked by a process on {lock.owner.host}"
                )
        repository.locks.append(RepositoryLock(call, is_exclusive))

    def _remove_stale_locks(self, repository: MemoryRepository) -> None:
        repository.locks = [lock for lock in repository.locks if not lock.is_stale(self._name)]

    async def _transfer(self, call: ResticCall) -> None:
        duration_s = self._storage.entropy.uniform(*STEP_DURATION_RANGE_S)
        await self._wait(call, duration_s + self._storage.get_target(call.url).delay_s)

    async def _wait(self, call: ResticCall, seconds: float) -> None:
        """Let time pass, then raise the error of any fault that has hit the call."""
        await trio.sleep(seconds)
        target = self._storage.get_target(call.url)
        if target.is_down and not call.is_killed:
            await trio.sleep(UNREACHABLE_TARGET_DELAY_S)
        if not self._is_daemon_alive():
            await trio.sleep_forever()
        if call.is_killed:
            raise ResticError(ResticErrorKind.OTHER, "restic was killed by SIGKILL")
        if target.is_down:
            raise ResticError(ResticErrorKind.OTHER, "connection refused")

    def _read_directories(self, directories: Mapping[str, Path]) -> dict[str, DirectoryContent]:
        try:
            return {name: self._host.directories.read(path) for name, path in directories.items()}
        except OSError as error:
            raise ResticError(ResticErrorKind.INCOMPLETE, f"some files could not be read: {error}") from None

    def _write_directories(self, parent: Path, contents: Mapping[str, DirectoryContent]) -> None:
        try:
            for name, content in contents.items():
                self._host.directories.write(parent / name, content)
        except OSError as error:
            raise ResticError(ResticErrorKind.INCOMPLETE, f"some files could not be restored: {error}") from None

    def _make_header(self, at: Instant, tags: Mapping[str, str], entries: int, size_bytes: int) -> ResticSnapshot:
        all_tags = {**tags, ENTRIES_TAG: str(entries), SIZE_TAG: str(size_bytes)}
        return ResticSnapshot(self._storage.entropy.bytes(4).hex(), Instant(round(at, 6)), all_tags)

    def _save(self, call: ResticCall, repository: MemoryRepository, snapshot: StoredSnapshot) -> None:
        repository.snapshots[snapshot.header.id] = snapshot
        repository.unindexed_blobs -= snapshot.blobs
        for callback in self._storage.on_snapshot:
            callback(call, snapshot)


def _require_snapshot(repository: MemoryRepository, snapshot: str) -> StoredSnapshot:
    if snapshot not in repository.snapshots:
        raise ResticError(ResticErrorKind.OTHER, f"backup {snapshot} is not in the repository")
    return repository.snapshots[snapshot]


def _require_data(repository: MemoryRepository, snapshot: str) -> StoredSnapshot:
    stored = _require_snapshot(repository, snapshot)
    if not repository.has_data(snapshot):
        raise _build_damage_error()
    return stored


def _build_damage_error() -> ResticError:
    return ResticError(ResticErrorKind.DAMAGED, "repository contains errors")


def _count_new_bytes(repository: MemoryRepository, contents: Mapping[str, DirectoryContent]) -> int:
    """Return the size of the files that no snapshot has with the same name and content."""
    known = {
        file
        for stored in repository.snapshots.values()
        for content in stored.directories.values()
        for file in content.items()
        if file[1] not in repository.unindexed_blobs
    }
    return sum(len(file[1]) for content in contents.values() for file in content.items() if file not in known)
