"""Replaces Docker's socket in containers that mount it by this node's, whose API includes the cluster. Pure.

A mounted socket file stops working when its daemon ends, but a mounted directory shows the file that the next daemon
creates. So the container gets the directory, and a symbolic link at the path that it asked for. If that path is not
writable when the container is created, the file itself is mounted.
"""

from __future__ import annotations

import io
import tarfile
from pathlib import PurePosixPath

from attrs import evolve

from swarm.model.specs import ContainerSpec, Mount
from swarm.model.states import MountType

ENGINE_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
DIRECTORY = "/run/swarm-api"
"""Where the socket's directory is mounted in containers."""


def with_api_socket(spec: ContainerSpec, directory: str, name: str) -> tuple[ContainerSpec, tuple[str, ...]]:
    """The spec with the socket `name` in `directory` in place of the engine's, and the paths at which the container
    needs links to it."""
    asked = [mount for mount in spec.mounts if mount.type is MountType.BIND and mount.source in ENGINE_SOCKETS]
    if not directory or not asked:
        return spec, ()
    others = [mount for mount in spec.mounts if mount not in asked]
    covered = [_real(mount.target) for mount in others]
    links, mounts = [], others
    for mount in asked:
        if spec.read_only or any(_real(mount.target).is_relative_to(place) for place in covered):
            mounts = [*mounts, evolve(mount, source=f"{directory}/{name}")]
        else:
            links.append(mount.target)
    if links:
        mounts = [*mounts, Mount(DIRECTORY, directory, MountType.BIND, read_only=True)]
    return evolve(spec, mounts=tuple(mounts)), tuple(links)


def links_archive(links: tuple[str, ...], name: str) -> bytes:
    """A tar archive of links to the socket, for a container's root directory."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for path in links:
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.type, entry.linkname, entry.mode = tarfile.SYMTYPE, f"{DIRECTORY}/{name}", 0o777
            archive.addfile(entry)
    return data.getvalue()


def _real(path: str) -> PurePosixPath:
    """A path in a container, where /var/run is a link to /run in most images."""
    return PurePosixPath(path.replace("/var/run", "/run", 1) if path.startswith("/var/run") else path)
