"""Prepares the volumes that stand for a Compose project's paths (`model/volumes/project_paths.py`).

The engine mounts only subpaths that exist, and leaves a volume to root unless it copies the image's files into it. With
Docker Compose, the user would have created the directory and given it to the container's user. This module does that.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import PurePosixPath
from posixpath import join

from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inspection import get_container_root_ids
from swarm.executors.docker.inventory.scanner import DirectoryScanner
from swarm.executors.docker.volume_owners import fetch_container_user
from swarm.model.specs import ContainerSpec, Mount
from swarm.model.states import MountType
from swarm.model.volumes.project_paths import get_project_path
from swarm.ports import threads
from swarm.ports.volumes import project_directories

log = logging.getLogger("swarm.volumes")


async def create_project_directories(engine: Engine, spec: ContainerSpec) -> list[tuple[str, str]]:
    """Create the directories that a container mounts. Return the volume's directory and the subpath of each that the
    container may write to, and that nobody uses yet.
    """
    if not (mounts := list(filter(get_project_path, spec.mounts))):
        return []
    scanner = DirectoryScanner(is_local=engine.address.startswith("unix://"))
    root_user, _ = get_container_root_ids(await engine.call(lambda api: api.info(), is_read=True))
    unclaimed = []
    for mount in mounts:
        if root := scanner.get_plain_directory(await engine.find("volume", mount.source) or {}):
            prepare = partial(_prepare_mount, root, mount, spec, root_user)
            unclaimed += [(root, subpath) for subpath in await threads.run_sync(prepare, abandon_on_cancel=True)]
    return unclaimed


async def give_to_container_user(engine: Engine, container: str, directories: Sequence[tuple[str, str]]) -> None:
    """Give the result of `create_project_directories` to the user of a created container, unless that is root."""
    if not directories or (ids := await fetch_container_user(engine, container)) is None or not ids[0]:
        return
    root_user, root_group = get_container_root_ids(await engine.call(lambda api: api.info(), is_read=True))
    for root, subpath in directories:
        change = partial(project_directories.change_owner, root, subpath, root_user + ids[0], root_group + ids[1])
        try:
            await threads.run_sync(change, abandon_on_cancel=True)
        except OSError as error:
            log.warning("cannot give %s to the user of task %s: %s", join(root, subpath), container, error.strerror)


def _prepare_mount(root: str, mount: Mount, spec: ContainerSpec, root_user: int) -> list[str]:
    """Create the directories of a mount, and return the subpaths that should belong to the container's user."""
    try:
        is_new = project_directories.create_directories(root, mount.subpath)
        # The engine would give the mount points of other mounts to root, and cannot create them in a read-only one.
        for inner in spec.mounts:
            if inner.type is MountType.TMPFS or (inner.type is MountType.VOLUME and not inner.subpath):
                with suppress(ValueError):  # it is mounted elsewhere
                    inner_path = mount.subpath / PurePosixPath(inner.target).relative_to(mount.target)
                    project_directories.create_directories(root, "/".join(inner_path.parts))
        if mount.read_only:
            return []
        return project_directories.list_unclaimed(root, mount.subpath, root_user) or [mount.subpath] * is_new
    except OSError as error:
        # The daemon may not be root, or the subpath may be a link. The engine reports whatever it cannot mount.
        log.warning("cannot prepare %s: %s", join(root, mount.subpath), error.strerror)
        return []
