"""Gives the volumes that are created for a task the prune guard. See `model/volumes/prune_guard.py`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from posixpath import isabs, normpath
from typing import Any, TypeVar

from swarm.executors.base import Workload
from swarm.executors.docker.config import JsonObject, list_mount_points
from swarm.executors.docker.connection.engine import EngineRefused
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, GlobalJob, Mount, ReplicatedJob
from swarm.model.states import MountType
from swarm.model.volumes.prune_guard import PRUNE_GUARD_OPTIONS

T = TypeVar("T")
R = TypeVar("R")


def should_guard(mount: Mount, workload: Workload) -> bool:
    """Return True if the mount is a plain local volume whose data is meant to outlive the task."""
    if mount.type is not MountType.VOLUME or mount.driver not in ("", "local") or mount.driver_options:
        return False
    if ANYWHERE_VOLUME_OPTION in mount.options or workload.task_id in mount.source:
        return False
    return bool(mount.source) or not (workload.one_off or isinstance(workload.spec.mode, ReplicatedJob | GlobalJob))


def add_prune_guards(
    config: JsonObject, workload: Workload, spec: ContainerSpec, image_volumes: Collection[str]
) -> JsonObject:
    """Return the container configuration with the guard on its volumes. The engine ignores it for those that exist."""
    host: Any = config["HostConfig"]
    mounts = list(host.get("Mounts") or ())
    # The image's volumes can only get options through mounts of their own, which are still anonymous.
    uncovered = {normpath(path) for path in image_volumes if isabs(path)} - list_mount_points(host)
    implied = [path for path in sorted(uncovered) if should_guard(Mount(path), workload)]
    mounts += [{"Type": "volume", "Source": "", "Target": path} for path in implied]
    targets = {*implied, *(mount.target for mount in spec.mounts if should_guard(mount, workload))}
    if not targets:
        return config
    guard = {"DriverConfig": {"Options": dict(PRUNE_GUARD_OPTIONS)}}
    mounts = [
        {**it, "VolumeOptions": {**it.get("VolumeOptions", {}), **guard}} if it["Target"] in targets else it
        for it in mounts
    ]
    return {**config, "HostConfig": {**host, "Mounts": mounts}}


async def create_guarded(create: Callable[[T], Awaitable[R]], guarded: T, plain: T) -> R:
    """Create an object with the guard, or without it if the engine refuses. The guard never keeps a task from starting."""
    try:
        return await create(guarded)
    except EngineRefused as error:
        if guarded == plain or error.is_missing or error.is_conflict:
            raise
    return await create(plain)
