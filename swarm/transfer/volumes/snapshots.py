"""Provides unchanging, crash-consistent directories with the data of a group of volumes, for backups and exports.

    UpdateBackupSnapshot    The primary node updates its local copy, and keeps it for the next backup.
    LinkReplicas            A node with a replica hard-links it, so that later rounds can neither change nor delete it.
    LinkUnusedVolumes       The primary node hard-links the data itself, if a copy does not fit and nothing writes to it.
    HoldSnapshot            The primary node makes a private copy, which shares unchanged files with the backups' copy.

restic is a child of the daemon, and outlives a crash of this process. The directories of the first three requests
therefore do not depend on this process's memory: only backup jobs change them, and the daemon runs one such job at a
time for each volume.

The simulator runs this module with its own `SnapshotFiles`. `ports/volumes/snapshot_procedures.py` names the directories.
"""

from __future__ import annotations

import errno
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Protocol, assert_never

import trio

from swarm.classes import frozen
from swarm.model.disk_usage import describe_shortage
from swarm.model.volumes.markers import Generation
from swarm.ports.clock import Clock
from swarm.ports.volumes import procedures, snapshot_procedures
from swarm.ports.volumes.local_snapshot import SnapshotDoesNotFit
from swarm.ports.volumes.snapshot_procedures import BACKUP_SNAPSHOT, PRIVATE_SNAPSHOT_PREFIX, REPLICA_LINKS
from swarm.ports.volumes.storage import DATA, VolumeAccess, VolumeError, VolumeInUse, VolumeStorage
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.runtime.scope import run_shielded
from swarm.transfer import messages as api
from swarm.transfer.messages import Done, SnapshotHeld, assert_result_type
from swarm.transfer.volumes.execution import NoRoomForSnapshot

log = logging.getLogger("swarm.volumes")


@frozen
class SnapshotTiming:
    """The time at which a snapshot was taken, on trio's clock, and the duration of its pause."""

    taken_at: float
    paused_s: float


class SnapshotFiles(Protocol):
    """The operations on files and containers that snapshots need. Methods raise `TreeCopyError`, `EngineError` or
    `OSError`.
    """

    async def copy_volumes(
        self, sources: Mapping[str, Path], directory: Path, base: Path | None, on_bytes: Callable[[int, int], None]
    ) -> SnapshotTiming:
        """Make each `directory/VOLUME` equal to its source at one point in time, at which the containers are paused.

        A new directory may share files with the earlier copy in `base`. `on_bytes` receives the bytes copied and the total.
        """
        ...

    def link_directory(self, source: Path, target: Path) -> None:
        """Create `target`, and its parent, as a tree of hard links to the files in `source`. This method blocks."""
        ...

    async def find_verified_parent(self, directory: Path, record: Path) -> str:
        """Return `SnapshotHeld.verified_parent` for a directory of hard links that is about to be uploaded."""
        ...

    async def end_upload(self, directory: Path, record: Path, snapshot: str) -> None:
        """Record that the directory was uploaded as the restic snapshot `snapshot`, unless that is empty."""
        ...


class VolumeSnapshots:
    """Handles the snapshot requests. Methods raise `TreeCopyError`, `EngineError` or `OSError`."""

    def __init__(self, volumes: VolumeAccess, files: SnapshotFiles, clock: Clock) -> None:
        self._volumes = volumes
        self._files = files
        self._clock = clock
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        """Guards the snapshot directories in each volume's folder. Moves and failovers do not wait for these locks."""
        self._held: set[tuple[str, str]] = set()
        """The temporary directories that have not been released, as pairs of a volume and a name."""
        self._progress: dict[str, api.SnapshotProgress] = {}
        """The progress of the running copies, by the first volume of each group."""

    @property
    def has_work(self) -> bool:
        """Whether the process must keep running, because a snapshot is being read."""
        return bool(self._held)

    async def handle(self, request: api.SnapshotRequest) -> object:
        """Run a request, and return the result that its class declares."""
        match request:
            case api.UpdateBackupSnapshot():
                return assert_result_type(request, await self._update_backup_snapshot(request))
            case api.GetSnapshotProgress():
                return assert_result_type(request, self._progress.get(min(request.volumes), api.SnapshotProgress()))
            case api.LinkReplicas():
                return assert_result_type(request, await self._link_replicas(request))
            case api.LinkUnusedVolumes():
                return assert_result_type(request, await self._link_unused_volumes(request))
            case api.UnlinkReplicas():
                return assert_result_type(request, await self._unlink_replicas(request))
            case api.HoldSnapshot():
                return assert_result_type(request, await self.hold(request))
            case api.ReleaseSnapshot():
                return assert_result_type(request, await self.release(request))
            case api.DeleteUnneededSnapshots():
                return assert_result_type(request, await self._delete_unneeded(request))
            case _:
                assert_never(request)

    # --- local copies ----------------------------------------------------------------------------------------------
    async def _update_backup_snapshot(self, request: api.UpdateBackupSnapshot) -> SnapshotHeld:
        first, *others = sorted(request.volumes)
        for volume in others:  # each may have held the snapshot before the group grew
            async with self._locks[volume]:
                await self._delete(volume, BACKUP_SNAPSHOT)
        async with self._locks[first]:
            return await self._copy(request.volumes, request.generations, BACKUP_SNAPSHOT)

    async def hold(self, request: api.HoldSnapshot) -> SnapshotHeld:
        """Take a private snapshot, which stays unchanged until `release`. A failure leaves nothing behind."""
        first, name = min(request.volumes), _build_private_name(request.hold_id)
        async with self._locks[first]:
            if (first, name) in self._held:
                raise VolumeInUse(f"a snapshot with the ID {request.hold_id} is already held")
            async with self._fill_directory(first, name):
                return await self._copy(request.volumes, request.generations, name)

    async def release(self, request: api.ReleaseSnapshot) -> Done:
        """Delete a private snapshot, if it exists."""
        first, name = min(request.volumes), _build_private_name(request.hold_id)
        # The lock is not taken, because another snapshot may hold it for minutes. That is safe, because nothing else
        # writes to a private snapshot.
        self._held.discard((first, name))
        await self._delete(first, name)
        return Done()

    async def _copy(
        self, volumes: Sequence[str], generations: Mapping[str, Generation | None], name: str
    ) -> SnapshotHeld:
        try:
            return await self._copy_once(volumes, generations, name)
        except NoRoomForSnapshot:
            if not await self._volumes.run(snapshot_procedures.evict_idle_snapshots):
                raise
        return await self._copy_once(volumes, generations, name)

    async def _copy_once(
        self, volumes: Sequence[str], generations: Mapping[str, Generation | None], name: str
    ) -> SnapshotHeld:
        first = min(volumes)

        def verify_and_locate(storage: VolumeStorage) -> tuple[dict[str, Path], Path]:
            for volume in volumes:
                procedures.check_send_source(storage, volume, generations.get(volume))
            return {volume: storage.locate(volume, DATA) for volume in volumes}, storage.locate(first, name)

        def record_progress(done_bytes: int, total_bytes: int) -> None:
            self._progress[first] = api.SnapshotProgress(done_bytes, total_bytes)

        sources, directory = await self._volumes.run(verify_and_locate)
        base = None if name == BACKUP_SNAPSHOT else directory.with_name(BACKUP_SNAPSHOT)
        try:
            timing = await self._files.copy_volumes(sources, directory, base, record_progress)
        except (SnapshotDoesNotFit, OSError) as error:
            if isinstance(error, OSError) and error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            await self._delete(first, name)  # free the space for the running services
            raise _make_disk_full_error(directory, error) from None
        finally:
            self._progress.pop(first, None)
        # While it was read, a volume may have been deleted, set aside, or replaced by a restore.
        await self._volumes.run(verify_and_locate)
        directories = {volume: str(directory / volume) for volume in volumes}
        return SnapshotHeld(directories, trio.current_time() - timing.taken_at, timing.paused_s)

    # --- replicas --------------------------------------------------------------------------------------------------
    async def _link_replicas(self, request: api.LinkReplicas) -> SnapshotHeld:
        first = min(request.volumes)

        def link_all(storage: VolumeStorage) -> tuple[Path, float]:
            def link(volume: str, replica: Path) -> None:
                self._files.link_directory(replica, storage.locate(first, REPLICA_LINKS) / volume)

            markers = [
                snapshot_procedures.link_replica(
                    storage, volume, request.replica, request.generations.get(volume), partial(link, volume)
                )
                for volume in sorted(request.volumes)
            ]
            return storage.locate(first, REPLICA_LINKS), markers[0].snapshot_at

        async with self._locks[first], self._fill_directory(first, REPLICA_LINKS):
            directory, snapshot_at = await self._volumes.run(link_all)
            parent = await self._files.find_verified_parent(directory, _locate_record(directory, request.repository))
        directories = {volume: str(directory / volume) for volume in request.volumes}
        return SnapshotHeld(directories, max(0.0, self._clock.now() - snapshot_at), verified_parent=parent)

    async def _link_unused_volumes(self, request: api.LinkUnusedVolumes) -> SnapshotHeld:
        first = min(request.volumes)

        def link_all(storage: VolumeStorage) -> dict[str, str]:
            links = {volume: storage.locate(first, REPLICA_LINKS) / volume for volume in request.volumes}
            for volume, target in links.items():
                self._files.link_directory(storage.locate(volume, DATA), target)
            return {volume: str(target) for volume, target in links.items()}

        async with self._locks[first], self._fill_directory(first, REPLICA_LINKS):
            return SnapshotHeld(await self._volumes.run(link_all), 0.0)

    async def _unlink_replicas(self, request: api.UnlinkReplicas) -> Done:
        first = min(request.volumes)
        async with self._locks[first]:
            self._held.discard((first, REPLICA_LINKS))
            with suppress(VolumeError):  # the volume has been removed
                directory = await self._volumes.run(lambda storage: storage.locate(first, REPLICA_LINKS))
                record = _locate_record(directory, request.repository)
                await self._files.end_upload(directory, record, request.uploaded_as)
            await self._delete(first, REPLICA_LINKS)
        return Done()

    # --- deletion --------------------------------------------------------------------------------------------------
    async def delete_abandoned_holds(self) -> None:
        """Delete the private snapshots that an earlier transfer process has left behind."""
        try:
            for volume, name in await self._list_unneeded((), ()):
                if name.startswith(PRIVATE_SNAPSHOT_PREFIX) and (volume, name) not in self._held:
                    await self._delete(volume, name)
        except (TreeCopyError, OSError) as error:
            log.debug("cannot delete abandoned snapshots: %s", error)

    async def _delete_unneeded(self, request: api.DeleteUnneededSnapshots) -> Done:
        busy = []
        for volume, name in await self._list_unneeded(request.kept, request.uploading):
            if name.startswith(PRIVATE_SNAPSHOT_PREFIX):
                if (volume, name) not in self._held:
                    await self._delete(volume, name)
            elif self._locks[volume].locked():
                busy.append(volume)  # waiting would hold up the node's other jobs
            else:
                async with self._locks[volume]:
                    self._held.discard((volume, name))
                    await self._delete(volume, name)
        if busy:
            raise VolumeInUse(f"a snapshot of volume {busy[0]} is being taken")
        return Done()

    async def _list_unneeded(self, kept: Sequence[str], uploading: Sequence[str]) -> list[tuple[str, str]]:
        return await self._volumes.run(
            partial(snapshot_procedures.list_unneeded_snapshots, kept=kept, uploading=uploading)
        )

    @asynccontextmanager
    async def _fill_directory(self, volume: str, name: str) -> AsyncIterator[None]:
        """Clear and hold a snapshot directory for the block to fill. Delete it if the block fails or is canceled."""
        self._held.add((volume, name))
        is_complete = False
        try:
            await self._delete(volume, name)
            yield
            is_complete = True
        finally:
            if not is_complete:
                self._held.discard((volume, name))
                with suppress(TreeCopyError, OSError):  # a later cleanup deletes it
                    await run_shielded(partial(self._delete, volume, name))

    async def _delete(self, volume: str, name: str) -> None:
        await self._volumes.run(partial(snapshot_procedures.delete_snapshot, volume=volume, name=name))


def _build_private_name(hold_id: str) -> str:
    if not hold_id.replace("-", "").isalnum():
        raise VolumeError("the ID of a snapshot may contain only letters, digits and hyphens")
    return PRIVATE_SNAPSHOT_PREFIX + hold_id


def _locate_record(links: Path, repository: str) -> Path:
    return links.with_name(snapshot_procedures.get_upload_record_name(repository))


def _make_disk_full_error(directory: Path, error: Exception) -> NoRoomForSnapshot:
    if not isinstance(error, SnapshotDoesNotFit):
        return NoRoomForSnapshot(f"the snapshot would fill the disk of {directory.parent}")
    needed, available = describe_shortage(error.needed, error.room)
    return NoRoomForSnapshot(f"the snapshot needs {needed} in {directory.parent}, but only {available} is available")
