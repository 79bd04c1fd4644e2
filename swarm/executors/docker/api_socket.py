"""Replaces a container's mount of the Docker socket with this node's cluster-aware API socket. Pure.

A bind-mounted socket file stops working when its daemon exits, but a bind-mounted directory shows the socket that the
next daemon creates. The container therefore gets the directory, plus a symlink at the path that it requested. If that
path is not writable when the container is created, the socket file is mounted directly.
"""

from __future__ import annotations

import io
import tarfile
from pathlib import PurePosixPath

from attrs import evolve

from swarm.model.host_paths import ENGINE_SOCKET_PATHS
from swarm.model.specs import ContainerSpec, Mount
from swarm.model.states import MountType

SOCKET_MOUNT_DIR = "/run/swarm-api"
"""The path at which the API socket's directory is mounted in containers."""


def substitute_api_socket(spec: ContainerSpec, directory: str, name: str) -> tuple[ContainerSpec, tuple[str, ...]]:
    """Replace mounts of the engine's socket with the socket `name` in `directory`. Return the new spec and the
    container paths that need symlinks to the socket.
    """
    socket_mounts = [
        mount for mount in spec.mounts if mount.type is MountType.BIND and mount.source in ENGINE_SOCKET_PATHS
    ]
    if not directory or not socket_mounts:
        return spec, ()
    others = [mount for mount in spec.mounts if mount not in socket_mounts]
    covered = [_resolve_var_run(mount.target) for mount in others]
    links, mounts = [], others
    for mount in socket_mounts:
        # A symlink cannot be placed on a read-only root file system or under another mount.
        if spec.read_only or any(
            _resolve_var_run(mount.target).is_relative_to(covered_path) for covered_path in covered
        ):
            mounts = [*mounts, evolve(mount, source=f"{directory}/{name}")]
        else:
            links.append(mount.target)
    if links:
        mounts = [*mounts, Mount(SOCKET_MOUNT_DIR, directory, MountType.BIND, read_only=True)]
    return evolve(spec, mounts=tuple(mounts)), tuple(links)


def build_symlink_archive(links: tuple[str, ...], name: str) -> bytes:
    """Return a tar archive of symlinks to the socket, to be extracted in a container's root directory."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for path in links:
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.type, entry.linkname, entry.mode = tarfile.SYMTYPE, f"{SOCKET_MOUNT_DIR}/{name}", 0o777
            archive.addfile(entry)
    return data.getvalue()


def _resolve_var_run(path: str) -> PurePosixPath:
    """Return the container path with /var/run replaced by /run, because /var/run is a symlink to /run in most images."""
    return PurePosixPath(path.replace("/var/run", "/run", 1) if path.startswith("/var/run") else path)
