"""Shares this node's disk between its services, its restores and its snapshots, in that order of priority.

    idle snapshot       is deleted when the disk is nearly full, or when another write needs the room
    snapshot in use     its backup or export fails when the reserve is in use, or when a restore needs the room
    restore             claims its size in advance, waits for other restores, and fails when the reserve is in use
    verification        its task is killed when the reserve is in use

Nothing here depends on a leader, which cannot commit anything if its own disk is the full one. The rules for the reserve
are in `plan/volumes/disk_room.py`.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

import trio
from attrs import define, evolve, field

from swarm.model.disk_usage import NO_USAGE, DiskUsage, describe_shortage
from swarm.plan.backups.restore_room import select_reported_room
from swarm.plan.conditions.disks import is_nearly_full
from swarm.plan.volumes.disk_room import DiskState, compute_last_reserve, compute_reserve, compute_room
from swarm.ports.volumes import snapshot_procedures
from swarm.ports.volumes.disk_reserve import find_claims_directory
from swarm.ports.volumes.snapshot_procedures import SnapshotSurvey, evict_idle_snapshots, survey_snapshots
from swarm.ports.volumes.storage import Claim, VolumeAccess, VolumeError, VolumeStorage
from swarm.runtime.errors import ErrorCode, SwarmError

log = logging.getLogger(__name__)

SURVEY_INTERVAL_S = 10.0
WRITE_RATE_BYTES_PER_S = 1 << 30
"""The assumed speed of a disk. It is measured again before a writer of this speed could have used up the room."""
POLL_INTERVAL_MIN_S = 0.01
IDLE_POLL_INTERVAL_MIN_S = 0.1
WALK_PAUSE_FACTOR = 10
"""How much longer than its last walk a download rests before it walks its files again."""
SNAPSHOT_RELEASE_TIMEOUT_S = 120.0
"""Seconds for which a restore waits for the backups and exports that it has stopped to release their snapshots."""
RELEASE_POLL_INTERVAL_S = 0.5
_DISK_FULL_TEXT = "the disk is nearly full, so the snapshot was deleted to leave the space to the services"


class NoRoom(SwarmError):
    """A write was refused or stopped, because the disk has too little free space."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.PRECONDITION, text)


@define(eq=False)
class _Download:
    """A restore that has claimed space."""

    directory: Path
    needed: DiskUsage
    claim: Claim
    reserve: DiskUsage = NO_USAGE
    ended: trio.Event = field(factory=trio.Event)


@asynccontextmanager
async def run_beside(*watchers: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run the watchers during the block. If one of them fails, the block is canceled, and its error is raised."""
    try:
        async with trio.open_nursery() as nursery:
            for watcher in watchers:
                nursery.start_soon(watcher)
            yield
            nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        if len(group.exceptions) > 1 and group.split((SwarmError, VolumeError, OSError))[1] is not None:
            raise
        raise group.exceptions[0] from None


class NodeSpace:
    """The component that watches the disk of this node's volumes. It calls `on_change` when `restore_room` changes."""

    def __init__(self, access: VolumeAccess, on_change: Callable[[], None] = lambda: None) -> None:
        self._access = access
        self._on_change = on_change
        self.restore_room: DiskUsage | None = None
        """The size of the largest restore that would fit, for the node's description, or None if that is unknown."""
        self._admitting = trio.Lock()
        self._downloads: list[_Download] = []
        self._preempted = trio.Event()
        """An event that is set and replaced when a restore needs the space of the snapshots that are in use."""
        self._wake = trio.Event()

    # --- idle snapshots --------------------------------------------------------------------------------------------
    async def run(self) -> NoReturn:
        """Delete the idle snapshots whenever the disk is nearly full, and keep `restore_room` up to date."""
        while True:
            self._wake = trio.Event()
            try:
                await self._tend_disk()
            except (VolumeError, OSError) as error:
                log.debug("cannot check the disk of the volumes: %s", error)
                await trio.sleep(SURVEY_INTERVAL_S)

    async def _tend_disk(self) -> None:
        survey = await self._access.run(survey_snapshots)
        self._report_room(survey)
        deadline, disk = trio.current_time() + SURVEY_INTERVAL_S, survey.disk
        while trio.current_time() < deadline and not self._wake.is_set():
            if disk is None or not survey.has_idle_snapshots:
                with trio.move_on_at(deadline):
                    await self._wake.wait()
            elif is_nearly_full(disk):
                await self.evict_idle_snapshots()
                survey = evolve(survey, has_idle_snapshots=False)
            else:
                with trio.move_on_after(max(IDLE_POLL_INTERVAL_MIN_S, _compute_poll_interval_s(compute_room(disk)))):
                    await self._wake.wait()
                disk = await self._measure(survey.directory)

    def _report_room(self, survey: SnapshotSurvey) -> None:
        if survey.is_changing:
            return  # the space that a running backup or restore uses comes back
        room = None
        if survey.disk is not None and survey.is_predictable:
            room = compute_room(evolve(survey.disk, free=survey.disk.free + survey.reclaimable))
        if (room := select_reported_room(room, self.restore_room)) != self.restore_room:
            self.restore_room = room
            self._on_change()

    async def evict_idle_snapshots(self) -> None:
        """Delete the snapshots that no backup is using. Raises `VolumeError` or `OSError`."""
        await self._access.run(evict_idle_snapshots)

    # --- snapshots in use ------------------------------------------------------------------------------------------
    @asynccontextmanager
    async def use_backup_snapshot(self, volume: str) -> AsyncIterator[None]:
        """Keep the snapshot in a volume's folder from being deleted during the block. See `yield_to_restores`."""
        claim = await self._access.run(partial(snapshot_procedures.claim_snapshot, volume=volume))
        try:
            async with self.yield_to_restores():
                yield
        finally:
            if claim is not None:
                claim.close()
            self._wake.set()

    @asynccontextmanager
    async def yield_to_restores(self) -> AsyncIterator[None]:
        """Cancel the block, which uses a snapshot, and raise `NoRoom`, if a restore needs the space."""
        preempted = self._preempted

        async def watch() -> None:
            await preempted.wait()
            raise NoRoom("the snapshot was deleted, because a restore needed the disk space; try again after it")

        async with run_beside(watch):
            yield

    @asynccontextmanager
    async def yield_to_services(self, snapshot: Path) -> AsyncIterator[None]:
        """Cancel the block, which reads `snapshot`, and raise `NoRoom`, if the services need the space."""
        disk = await self._measure(snapshot)

        async def watch() -> None:
            if disk is not None:
                await self._wait_for_shortage(snapshot, compute_reserve(disk))
                raise NoRoom(_DISK_FULL_TEXT)

        async with run_beside(watch):
            yield

    async def wait_for_reserve_use(self) -> None:
        """Return once the writes from now on have reached the reserve. Never return if the disk cannot be measured."""
        with suppress(VolumeError, OSError):
            survey = await self._access.run(survey_snapshots)
            if survey.disk is not None:
                await self._wait_for_shortage(survey.directory, compute_reserve(survey.disk))
                return
        await trio.sleep_forever()

    # --- restores --------------------------------------------------------------------------------------------------
    @asynccontextmanager
    async def claim_download(
        self, directory: Path, needed: DiskUsage, on_wait: Callable[[], object], *, replaces_lost_data: bool = False
    ) -> AsyncIterator[None]:
        """Make room for a download to `directory`, and watch the disk while the block writes it.

        Raises `NoRoom`, after which the caller must delete the download, or `VolumeError` or `OSError`. `on_wait` is
        called if other restores must finish first. Data that was lost has fitted before, so it may use the reserve.
        """
        claim = await self._access.run(lambda storage: storage.claim(find_claims_directory(directory)))
        download = _Download(directory, needed, claim)
        try:
            with closing(claim):
                while (other := await self._admit(download, replaces_lost_data)) is not None:
                    on_wait()
                    await other.ended.wait()
                async with run_beside(partial(self._guard_reserve, download), partial(self._track, download)):
                    yield
        finally:
            with suppress(ValueError):
                self._downloads.remove(download)
            download.ended.set()

    async def _admit(self, download: _Download, replaces_lost_data: bool) -> _Download | None:
        """Claim the space for a download, or else return a download that must end first. Raises `NoRoom`."""
        directory, needed = download.directory, download.needed
        async with self._admitting:
            disk = await self._measure(directory)
            if disk is not None and not needed.fits_in(compute_room(disk)):
                await self.evict_idle_snapshots()
                disk = await self._measure(directory)
            if disk is None:
                return None
            download.reserve = compute_reserve(disk)
            is_predictable = await self._access.run(lambda storage: storage.is_space_predictable(directory))
            if is_predictable and not needed.fits_in(compute_room(disk)):
                if self._downloads:
                    return self._downloads[0]
                if replaces_lost_data:
                    is_shared = await self._access.run(_has_volumes_in_use)
                    download.reserve = min(
                        download.reserve,
                        compute_last_reserve(disk) if is_shared else DiskUsage(1),
                        key=lambda it: it.size_bytes,
                    )
                await self._preempt_snapshots(download, disk)
            download.claim.resize(needed.size_bytes if is_predictable else 0)
            download.needed = needed if is_predictable else NO_USAGE
            self._downloads.append(download)
            return None

    async def _preempt_snapshots(self, download: _Download, disk: DiskState) -> None:
        """Stop the backups and exports if the download fits only without their snapshots. Raises `NoRoom`."""
        room = compute_room(disk, download.reserve)
        if download.needed.fits_in(room):
            return
        room += (await self._access.run(survey_snapshots)).reclaimable
        if download.needed.fits_in(room):
            with trio.move_on_after(SNAPSHOT_RELEASE_TIMEOUT_S):
                while True:
                    self._preempted.set()
                    self._preempted = trio.Event()
                    await trio.sleep(RELEASE_POLL_INTERVAL_S)
                    await self.evict_idle_snapshots()
                    room = compute_room(await self._measure(download.directory) or disk, download.reserve)
                    if download.needed.fits_in(room):
                        return
        needed, available = describe_shortage(download.needed, room)
        raise NoRoom(f"the data needs {needed}, but the disk has room for only {available}")

    async def _guard_reserve(self, download: _Download) -> None:
        if download in self._downloads:
            await self._wait_for_shortage(download.directory, download.reserve)
            raise NoRoom("the download was stopped, because the disk was about to fill up")

    async def _track(self, download: _Download) -> None:
        """Reduce a download's claim as it grows, and stop it as soon as the rest no longer fits.

        restic allocates a whole file in one call, so it could take all of the reserve between two measurements.
        """
        while download.needed != NO_USAGE and download in self._downloads:
            started_at = trio.current_time()
            disk = await self._measure(download.directory)
            rest = download.needed - await self._access.run(lambda it: it.measure_allocated(download.directory))
            download.claim.resize(rest.size_bytes)
            if disk is None:
                return
            margin = compute_room(evolve(disk, claimed_bytes=0), download.reserve) - rest
            if margin.size_bytes < 0 and not await self._access.run(evict_idle_snapshots):
                raise NoRoom("the download was stopped, because the rest of it no longer fits on the disk")
            walk_s = trio.current_time() - started_at
            await trio.sleep(max(WALK_PAUSE_FACTOR * walk_s, _compute_poll_interval_s(margin)))

    async def _wait_for_shortage(self, directory: Path, reserve: DiskUsage) -> None:
        """Return once the reserve is in use, although all idle snapshots are deleted."""
        while (disk := await self._measure(directory)) is not None:
            room = compute_room(evolve(disk, claimed_bytes=0), reserve)
            if NO_USAGE.fits_in(room):
                await trio.sleep(_compute_poll_interval_s(room))
            elif not await self._access.run(evict_idle_snapshots):
                return
        await trio.sleep_forever()

    async def _measure(self, directory: Path) -> DiskState | None:
        return await self._access.run(lambda storage: storage.measure_disk(directory))


def _compute_poll_interval_s(room: DiskUsage) -> float:
    # Creating a file takes about as long as writing 16 KiB.
    seconds = min(room.size_bytes, room.inodes << 14) / WRITE_RATE_BYTES_PER_S
    return min(max(seconds, POLL_INTERVAL_MIN_S), SURVEY_INTERVAL_S)


def _has_volumes_in_use(storage: VolumeStorage) -> bool:
    return any(storage.list_consumers(volume.name) for volume in storage.list_volumes())
