"""Finds the directories that containers write to, and reads what they hold.

One directory can be mounted in several ways: by a volume's name, by its path, through a symbolic link, as the device of
a volume, or as a share under two names. `MountedDirectory.path` is the same for all of them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import PurePosixPath
from posixpath import join, normpath
from typing import Any

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.docker.archives import has_container_path
from swarm.executors.docker.config import HOSTS_FILE
from swarm.executors.docker.connection.calls import RawEngineClient
from swarm.executors.docker.connection.engine import CALL_TIMEOUT_S, Engine
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.baseline import SANDBOX_RUNTIMES
from swarm.model.volumes.contents import DATABASE_MARKERS, DirectoryContent, recognize_database
from swarm.model.volumes.served import SlotDatabase
from swarm.model.volumes.server_state import ServerObservation
from swarm.ports import threads
from swarm.ports.system.processes import read_cgroup_paths
from swarm.ports.volumes.content_scan import ContentScanner
from swarm.ports.volumes.sqlite_scan import has_changed_sqlite_file
from swarm.ports.volumes.survey import observe_server, survey_directory

PROBED_SUBDIRECTORIES = ("", "data", "pgdata")
"""The places in a mount where the engine is asked for markers. It can look up a name, but cannot list a directory."""


@frozen
class MountedDirectory:
    """The whole volume or host directory behind a writable mount."""

    path: PurePosixPath
    target: str
    source: str
    local_path: str
    """The path at which this process may be able to read the directory."""
    is_mounted_by_engine: bool = False
    """Whether `local_path` is a mount point, which looks empty from outside of the engine's mount namespace."""


class DirectoryReader:
    """Identifies and reads the directories of one engine's containers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._raw = RawEngineClient(engine.dial)
        self._scanner = ContentScanner()
        self._is_local = engine.address.startswith("unix://")

    async def list_directories(self, container: Mapping[str, Any]) -> list[MountedDirectory]:
        """Return the directories that a listed or inspected container can write to."""
        return [
            await self._identify(mount)
            for mount in container.get("Mounts") or ()
            if mount.get("RW", True) and mount.get("Type") in ("volume", "bind") and mount["Destination"] != HOSTS_FILE
        ]

    async def _identify(self, mount: Mapping[str, Any]) -> MountedDirectory:
        name, path, target = mount.get("Name") or "", mount.get("Source") or "", mount["Destination"]
        if mount["Type"] == "bind":
            return MountedDirectory(await self._resolve(path), target, path, path)
        if (mount.get("Driver") or "local") != "local":
            return MountedDirectory(PurePosixPath("plugin", name), target, name, path, is_mounted_by_engine=True)
        volume = await self._engine.find("volume", name) or {}
        options, path = volume.get("Options") or {}, volume.get("Mountpoint") or path or f"/{name}"
        device, flags = options.get("device", ""), options.get("o", "").split(",")
        if "bind" in flags or "rbind" in flags:
            return MountedDirectory(await self._resolve(device), target, name, device)
        if "/" not in device:
            return MountedDirectory(await self._resolve(path), target, name, path, is_mounted_by_engine=bool(device))
        host, _, export = device.partition("/")
        host = next((flag.removeprefix("addr=") for flag in flags if flag.startswith("addr=")), host.rstrip(":"))
        return MountedDirectory(PurePosixPath(f"share/{host}/{export}"), target, name, path, is_mounted_by_engine=True)

    async def _resolve(self, path: str) -> PurePosixPath:
        return PurePosixPath(await self._scanner.resolve(path) if self._is_local else path)

    async def scan(self, directory: MountedDirectory, path: PurePosixPath) -> DirectoryContent:
        """Return the content of `path`, which lies within `directory`, or UNKNOWN if this process cannot see it."""
        if not self._is_local:
            return DirectoryContent.UNKNOWN
        content = await self._scanner.scan(directory.local_path, str(path.relative_to(directory.path)))
        is_hidden = directory.is_mounted_by_engine and content is DirectoryContent.EMPTY
        return DirectoryContent.UNKNOWN if is_hidden else content

    async def has_database(self, container: Mapping[str, Any]) -> bool:
        """Return True if an inspected container can write to a recognized database."""
        for directory in await self.list_directories(container):
            content = await self.scan(directory, directory.path)
            if content is DirectoryContent.UNKNOWN:
                with suppress(ExecutorError), trio.move_on_after(CALL_TIMEOUT_S):
                    content = await self.probe(container["Id"], directory.target)
            if content.is_database:
                return True
        return False

    async def has_changed_database(
        self, container: Mapping[str, Any], since: float, known: Collection[SlotDatabase]
    ) -> bool | None:
        """Return whether a database in the container's writable mounts may have changed since the Unix time `since`.

        Return None if a mount cannot be read. A database server's directory always counts as changed. `known` lists the
        slot's recorded databases, whose SQLite files a search might miss.
        """
        # `StartedAt` is not used, because a quick program can write before the engine records that time.
        since = max(since, datetime.fromisoformat(container["Created"]).timestamp())
        for directory in await self.list_directories(container):
            content = await self.scan(directory, directory.path)
            if content is DirectoryContent.UNKNOWN or content.is_database:
                return content.is_database or None
            files = [
                join(it.record.subpath, it.database.path)
                for it in known
                if it.database.is_sqlite and it.record.source == directory.source
            ]
            root = directory.local_path
            has_changed = await self._scanner.run(root, partial(has_changed_sqlite_file, root, files, since), None)
            if has_changed is not False:
                return has_changed
        return False

    async def survey_volumes(self, container: Mapping[str, Any]) -> tuple[VolumeSurvey, ...]:
        """Return the content of the volumes that an inspected container can write to. It must have no bind mounts."""
        surveys = []
        for directory in await self.list_directories(container):
            survey = partial(survey_directory, directory.local_path, directory.source, wants_damage=False)
            surveys.append(evolve(await threads.run_sync(survey, abandon_on_cancel=True), target=directory.target))
        return tuple(surveys)

    async def observe_server(self, container: Mapping[str, Any]) -> ServerObservation:
        """Return how far an inspected container has come in opening a database. It must have no bind mounts."""
        roots, pid = [it.local_path for it in await self.list_directories(container)], container["State"]["Pid"]
        # The engine may record the start only after a quick server has written its stamp.
        created_at = datetime.fromisoformat(container["Created"]).timestamp()
        directory = normpath(container["Config"].get("WorkingDir") or "/")

        def observe() -> ServerObservation:
            is_sandboxed = container["HostConfig"].get("Runtime") in SANDBOX_RUNTIMES
            is_visible = not is_sandboxed and container["Id"] in read_cgroup_paths(pid)
            return observe_server(roots, created_at, pid if is_visible else None, directory)

        return await threads.run_sync(observe, abandon_on_cancel=True)

    async def probe(self, container: str, path: str) -> DirectoryContent:
        """Ask the engine for the markers at a path in a container. Return the database, or UNKNOWN."""
        for directory in (join(path, name) for name in PROBED_SUBDIRECTORIES):
            for marker in DATABASE_MARKERS if await self._exists(container, directory) else ():
                if await self._exists(container, join(directory, marker.names[0])):
                    names = filter(None, (*marker.names, *marker.backup_names, marker.live_name))
                    found = {name for name in names if await self._exists(container, join(directory, name))}
                    if database := recognize_database(found):
                        return database
        return DirectoryContent.UNKNOWN

    async def _exists(self, container: str, path: str) -> bool:
        return await has_container_path(self._raw, container, path.rstrip("/"))
