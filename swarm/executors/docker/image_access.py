"""Prevents a confined task from running a local image that belongs to another stack. The rules are in
`plan/images/access.py`.

The engine resolves the reference, so the check covers every way to name an image: a tag, a digest, an ID, or an ID
prefix. An image from a registry is always permitted. For any other image, the managers decide based on its names in the
engine.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from operator import methodcaller
from typing import Any

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.confined import ConfinedWorkload
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.model.image import PINNED_IMAGE_HOST, is_locally_built, to_familiar_name

_INTERNAL_NAME_PATTERN = re.compile(rf"{re.escape(PINNED_IMAGE_HOST)}/|127\.0\.0\.1:[0-9]+/images[:@]|<none>")
"""Matches the internal image names that a node assigns for transfers. These names do not indicate an image's owner or
origin.
"""
_PODMAN_LOCAL_PREFIX = "localhost/"
"""Podman's prefix for the names of images that it has built."""


async def check_image(engine: Engine, workload: Workload, image: str) -> None:
    """Raise `ExecutorError` if the workload is confined and is not allowed to run `image`. `image` is the image
    reference as it is passed to the engine.

    If the engine does not have the image, the check passes and the caller must repeat it after the pull. Raises
    `TemporaryError` if the engine or the managers do not respond.
    """
    if workload.spec.confinement is None:
        return
    image_info = await engine.find("image", image)
    if image_info is None or _was_image_pulled(image_info):
        return
    if not isinstance(workload, ConfinedWorkload):
        raise ExecutorError(
            f"image {image} is a local image, and no manager is available to determine which stack it belongs to"
        )
    tags = _list_image_names(image_info, "RepoTags")
    # A reference by tag is evaluated by that tag alone, so that the result does not depend on other names on this node.
    names = [tag for tag in tags if to_familiar_name(tag) == to_familiar_name(image)] or tags
    try:
        await workload.authorize_image(workload.task_id, tuple(names))
    except ExecutorError:
        if not await _is_image_in_registry(engine, image_info):
            raise


async def is_local_tag(engine: Engine, image: str) -> bool:
    """Return True if `image` is the tag of an image that may have been built or loaded on this host. Pulling such a tag
    would reassign it to a different image.
    """
    image_info = None if "@" in image else await engine.find("image", image)
    return image_info is not None and is_locally_built(image, image_info) is not False


def _list_image_names(image_info: Mapping[str, Any], key: str) -> list[str]:
    return [name for name in image_info.get(key) or () if not _INTERNAL_NAME_PATTERN.match(name)]


def _list_registry_digests(image_info: Mapping[str, Any]) -> list[str]:
    return [name for name in _list_image_names(image_info, "RepoDigests") if not name.startswith(_PODMAN_LOCAL_PREFIX)]


def _was_image_pulled(image_info: Mapping[str, Any]) -> bool:
    """Return True if the image's inspect result proves that the image exists in a registry."""
    # The containerd image store gives every name a digest, which equals the ID, even if the image was built here.
    return any(not name.endswith(f"@{image_info['Id']}") for name in _list_registry_digests(image_info))


async def _is_image_in_registry(engine: Engine, image_info: Mapping[str, Any]) -> bool:
    """Return True if the image's registry has the image's digest. This query is needed only when the engine uses the
    containerd image store.
    """
    for name in _list_registry_digests(image_info)[:1]:
        try:
            await engine.call(methodcaller("inspect_distribution", name), failing_is_final=True, is_read=True)
        except EngineRefused:
            return False
        return True
    return False
