"""Finds the mounts of a container that the engine's archive API cannot see. Pure.

The engine serves that API from its own mount of the container's root file system and volumes. A tmpfs exists only in
the container's mount namespace, so the API reads and writes the directory underneath it and reports success.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePosixPath
from posixpath import normpath
from typing import Any

from swarm.classes import frozen

KERNEL_MOUNTS = ("/dev", "/proc", "/sys")
"""The mount points that the runtime creates in every container. `/dev` includes `/dev/shm`."""


@frozen
class ContainerMounts:
    """The mount points of a container."""

    tmpfs: frozenset[PurePosixPath]
    visible: frozenset[PurePosixPath]
    """The mount points of volumes and bind mounts, which the archive API sees."""

    def find_hidden_mount(self, path: PurePosixPath) -> PurePosixPath | None:
        """Return the mount point that hides a path from the archive API, or None if the path is visible."""
        # The innermost mount decides: a volume may be mounted inside a tmpfs, and a tmpfs inside a volume.
        for directory in (path, *path.parents):
            if directory in self.visible:
                return None
            if directory in self.tmpfs or str(directory) in KERNEL_MOUNTS:
                return directory
        return None

    def list_tmpfs_below(self, path: PurePosixPath) -> tuple[str, ...]:
        """Return the tmpfs mount points below a directory, relative to that directory and sorted."""
        return tuple(sorted(str(mount.relative_to(path)) for mount in self.tmpfs if path in mount.parents))


def make_absolute_path(path: str) -> PurePosixPath:
    """Normalize a path in a container. A relative path starts at the container's root."""
    return PurePosixPath(normpath("/" + path.lstrip("/")))


def parse_container_mounts(container_info: Mapping[str, Any]) -> ContainerMounts:
    """Return the mount points in the engine's inspect result for a container."""
    mounts = container_info.get("Mounts") or ()
    tmpfs = [*(container_info["HostConfig"].get("Tmpfs") or ())]
    tmpfs += [mount["Destination"] for mount in mounts if mount.get("Type") == "tmpfs"]
    hidden = frozenset(map(make_absolute_path, tmpfs))
    return ContainerMounts(hidden, frozenset(make_absolute_path(mount["Destination"]) for mount in mounts) - hidden)
