"""Keeps a confined task from running a local image of another stack. `plan/images/access.py` has the rules.

The engine resolves the reference, so the check covers every way to name an image: a tag, a digest, an ID or a prefix of one.
An image from a registry is always permitted. For any other, the managers decide by the names that it has in the engine.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from operator import methodcaller
from typing import Any

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.confined import ConfinedWorkload
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.model.image import KEPT_HOST, familiar_name

_INTERNAL = re.compile(rf"{re.escape(KEPT_HOST)}/|127\.0\.0\.1:[0-9]+/images[:@]|<none>")
"""Matches the names that a node assigns for transfers, which say nothing about an image's owner or origin."""
_PODMAN_LOCAL = "localhost/"
"""Podman's prefix for the names of images that it has built."""


async def check_image(engine: Engine, workload: Workload, image: str) -> None:
    """Raise `ExecutorError` if the workload is confined and may not run `image`, the reference that the engine will get.

    Return if the engine does not have the image: the caller has to check again after the pull. Raise `TemporaryError` while
    the engine or the managers do not answer.
    """
    if workload.spec.confinement is None:
        return
    found = await engine.find("image", image)
    if found is None or _was_pulled(found):
        return
    if not isinstance(workload, ConfinedWorkload):
        raise ExecutorError(f"image {image} is a local image, and no manager can be asked which stack it belongs to")
    tags = _list_names(found, "RepoTags")
    # A reference by tag is judged by that tag alone, so that the result does not depend on other names on this node.
    names = [tag for tag in tags if familiar_name(tag) == familiar_name(image)] or tags
    try:
        await workload.authorize_image(workload.task_id, tuple(names))
    except ExecutorError:
        if not await _is_in_registry(engine, found):
            raise


async def is_local_tag(engine: Engine, image: str) -> bool:
    """Return whether `image` is the tag of an image that was built or loaded here, which a pull would take away from it."""
    found = None if "@" in image else await engine.find("image", image)
    return found is not None and (not _list_registry_digests(found) or bool((found.get("Identity") or {}).get("Build")))


def _list_names(found: Mapping[str, Any], key: str) -> list[str]:
    return [name for name in found.get(key) or () if not _INTERNAL.match(name)]


def _list_registry_digests(found: Mapping[str, Any]) -> list[str]:
    return [name for name in _list_names(found, "RepoDigests") if not name.startswith(_PODMAN_LOCAL)]


def _was_pulled(found: Mapping[str, Any]) -> bool:
    """Return whether the engine's description proves that a registry has the image."""
    # The containerd image store gives every name a digest, which equals the ID, even if the image was built here.
    return any(not name.endswith(f"@{found['Id']}") for name in _list_registry_digests(found))


async def _is_in_registry(engine: Engine, found: Mapping[str, Any]) -> bool:
    """Ask the image's registry whether it has the digest. Only the containerd image store makes this necessary."""
    for name in _list_registry_digests(found)[:1]:
        try:
            await engine.call(methodcaller("inspect_distribution", name), failing_is_final=True, is_read=True)
        except EngineRefused:
            return False
        return True
    return False
