"""Identifies the volumes that stand for a directory of a Compose project, such as `./data`."""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.volumes.mounts import is_local_volume

PATH_LABEL = "swarm.path"
"""The label of a volume, or of shipped files, that holds the path as the project sees it.

Such a volume starts like a new directory on a host: it hides what the image has at its mount point, and the container's
user can write to it. This is a label so that older nodes accept it. They treat the volume like any other.
"""
PLAIN_NAME_LENGTH_MAX = 47
"""The maximum length of a name without its digest. A config's name has at most 64 characters, including any suffix."""
_DIGEST_LENGTH = 8
_PLAIN_COMPONENT_PATTERN = re.compile(r"[a-z0-9]+(?:[._-][a-z0-9]+)*")
_RESERVED_SUFFIX_PATTERN = re.compile(rf"(-[0-9a-f]{{{_DIGEST_LENGTH}}}|\.part[0-9]+)\Z")
"""The endings of names with a digest, and of the further parts of shipped files."""


def name_path(stack: str, key: str, *, with_digest: bool = False) -> str:
    """Return the name of a project path's volume or files: `shop_data` for `./data`, and `shop_db__data` for `./db/data`.

    A key that cannot be read back from such a name also gets its digest, so different keys have different names. The
    name is how a later deploy finds the data, so this function must never change.
    """
    components = key.removeprefix("./").split("/")
    words = [".".join(re.findall(r"[a-z0-9]+(?:[_-][a-z0-9]+)*", component.lower())) for component in components]
    name = f"{stack}_{'__'.join(filter(None, words)) or 'path'}"
    is_plain = all(map(_PLAIN_COMPONENT_PATTERN.fullmatch, components)) and not _RESERVED_SUFFIX_PATTERN.search(name)
    if is_plain and len(name) <= PLAIN_NAME_LENGTH_MAX and not with_digest:
        return name
    from hashlib import sha256  # loads OpenSSL, which most commands do not need

    digest = sha256(f"{stack}\0{key}".encode(errors="replace")).hexdigest()[:_DIGEST_LENGTH]
    # The stack's name stays whole, because a deployer owns only the names that begin with it.
    return f"{name[: max(PLAIN_NAME_LENGTH_MAX, len(stack) + 2)]}-{digest}"


def get_project_path(mount: Mount) -> str:
    """Return the project path that a mount's volume stands for, or an empty string."""
    return mount.labels.get(PATH_LABEL, "") if is_local_volume(mount) else ""


def find_volume_path(specs: Iterable[ServiceSpec], name: str) -> str:
    """Return the project path for which these services mount a volume, or an empty string."""
    containers = [spec.task.runtime for spec in specs if isinstance(spec.task.runtime, ContainerSpec)]
    mounts = [mount for it in containers for mount in it.mounts if mount.source == name and STACK_LABEL in mount.labels]
    return max(map(get_project_path, mounts), default="")
