"""Identifies the volumes that stand for a directory of a Compose project, such as `./data`."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.volumes.mounts import is_local_volume

PATH_LABEL = "swarm.path"
"""The label of a volume, or of shipped files, that holds the path as the project sees it.

Such a volume starts like a new directory on a host: it hides what the image has at its mount point, and the container's
user can write to it. This is a label so that older nodes accept it. They treat the volume like any other.
"""


def get_project_path(mount: Mount) -> str:
    """Return the project path that a mount's volume stands for, or an empty string."""
    return mount.labels.get(PATH_LABEL, "") if is_local_volume(mount) else ""


def find_volume_path(specs: Iterable[ServiceSpec], name: str) -> str:
    """Return the project path for which these services mount a volume, or an empty string."""
    containers = [spec.task.runtime for spec in specs if isinstance(spec.task.runtime, ContainerSpec)]
    mounts = [mount for it in containers for mount in it.mounts if mount.source == name and STACK_LABEL in mount.labels]
    return max(map(get_project_path, mounts), default="")
