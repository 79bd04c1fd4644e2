"""Looks into the directories of bind mounts and volumes, as far as this daemon can reach them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from posixpath import basename, normpath
from typing import Any, TypeAlias, TypeVar

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount
from swarm.ports import threads
from swarm.ports.volumes import directory_probe
from swarm.ports.volumes.content_scan import SCAN_TIMEOUT_S, ContentScanner
from swarm.ports.volumes.sqlite_scan import holds_sqlite_file
from swarm.ports.volumes.storage import DATA

T = TypeVar("T")
VolumeInfo: TypeAlias = Mapping[str, Any]
"""The engine's description of a volume."""

PROBE_THREADS_MAX = 8
"""The number of threads that unresponsive file systems can occupy."""


@frozen
class DirectoryScan:
    """The findings about one directory. See `DataMount` and `LedgerEntry`."""

    content: DirectoryContent = DirectoryContent.UNKNOWN
    is_shared: bool = False
    device: str = ""
    disk: str = ""
    has_sqlite_file: bool = False


class DirectoryScanner:
    """Scans the directories of one engine. If it is not on this host, everything is unknown."""

    def __init__(self, *, is_local: bool) -> None:
        self._is_local = is_local
        self._contents = ContentScanner()
        self._limiter = trio.CapacityLimiter(PROBE_THREADS_MAX)

    def get_plain_directory(self, volume: VolumeInfo) -> str:
        """Return the directory on this host that always has a volume's files, or an empty string if there is none."""
        path = str(volume.get("Mountpoint") or "")
        is_plain = volume.get("Driver") == "local" and not (volume.get("Options") or {}).get("device")
        return path if self._is_local and is_plain and basename(path) == DATA else ""

    async def scan_bind(self, mount: DataMount, disk: str) -> DirectoryScan | None:
        """Scan a bind mount's source. Return None if it is gone. Its content is unknown while `disk` is unmounted."""
        scan = await self._scan_host_path(mount.source, "")
        if scan.content.is_database or scan.has_sqlite_file:
            return evolve(scan, disk=await self._probe(directory_probe.find_mount_point, mount.source) or "")
        if disk and not mount.is_in_use and await self._probe(directory_probe.is_unmounted, disk) is not False:
            return DirectoryScan()
        # A path that was never readable may exist only for the engine.
        has_vanished = scan.content is DirectoryContent.UNKNOWN and mount.content is not DirectoryContent.UNKNOWN
        if has_vanished and not mount.is_in_use and await self._probe(directory_probe.is_missing, mount.source):
            return None
        return scan

    async def is_on_unmounted_disk(self, mount: DataMount, disk: str) -> bool:
        """Return True if a bind mount's database is missing, and nothing is mounted at `disk`, its former disk's mount point."""
        if not disk or not await self._probe(directory_probe.is_unmounted, disk):
            return False
        scan = await self._scan_host_path(mount.source, "")
        return not (scan.content.is_database or scan.has_sqlite_file)

    async def scan_volume(self, mount: DataMount, volume: VolumeInfo) -> DirectoryScan:
        subpath = "" if mount.is_anonymous else mount.subpath
        if directory := self.get_plain_directory(volume):
            return await self._scan_directory(directory, subpath)
        options, is_plugin = volume.get("Options") or {}, volume.get("Driver") != "local"
        if not is_plugin and {"bind", "rbind"} & set(options.get("o", "").split(",")):
            device = normpath(options.get("device", ""))
            return evolve(await self._scan_host_path(device, subpath), device=device)
        scan = DirectoryScan(is_shared=is_plugin or options.get("type") in directory_probe.NETWORK_FS_TYPES)
        if not (self._is_local and mount.is_in_use and volume.get("Mountpoint")):
            return scan
        # The engine mounts such a volume only while a container runs, so an empty mount point proves nothing.
        found = await self._scan_directory(volume["Mountpoint"], subpath)
        return scan if found.content is DirectoryContent.EMPTY else evolve(found, is_shared=scan.is_shared)

    async def compute_fingerprint(self, volume: VolumeInfo | None) -> str:
        """Return a hash that changes with a volume's files, or an empty string if they cannot be read."""
        directory = "" if volume is None else self.get_plain_directory(volume)
        return (directory and await self._probe(directory_probe.compute_fingerprint, directory)) or ""

    async def may_hold_database(self, volume: VolumeInfo | None) -> bool:
        """Return False if a complete search of a volume finds no database. This can take minutes."""
        if volume is not None and (directory := self.get_plain_directory(volume)):
            with suppress(OSError):
                return await threads.run_sync(directory_probe.has_database, directory, abandon_on_cancel=True)
        return True

    async def _scan_host_path(self, path: str, subpath: str) -> DirectoryScan:
        if (
            not self._is_local
            or (scan := await self._scan_directory(path, subpath)).content is DirectoryContent.UNKNOWN
        ):
            return DirectoryScan()
        return evolve(scan, is_shared=bool(await self._probe(directory_probe.is_on_network_fs, path)))

    async def _scan_directory(self, root: str, subpath: str) -> DirectoryScan:
        if (content := await self._contents.scan(root, subpath)) is not DirectoryContent.FILES:
            return DirectoryScan(content)
        found = await self._contents.run(root, lambda: holds_sqlite_file(root, subpath), None)
        return DirectoryScan() if found is None else DirectoryScan(content, has_sqlite_file=found)

    async def _probe(self, probe: Callable[[str], T], path: str) -> T | None:
        with trio.move_on_after(SCAN_TIMEOUT_S), suppress(OSError):
            return await threads.run_sync(probe, path, abandon_on_cancel=True, limiter=self._limiter)
        return None
