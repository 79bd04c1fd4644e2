"""Containers that people made of an image with the labels of a task, as `docker commit` makes it: they are not tasks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any

from swarm.executors.docker.config import LABEL_TASK_ID, LABEL_TASK_NAME

if TYPE_CHECKING:
    from docker import APIClient


def is_copy(api: APIClient, names: Collection[str], image: str, labels: Mapping[str, str]) -> bool:
    """Whether a container has its task's labels from its image. Blocks, for one that is not called as its task is.

    The name alone does not tell: a task's own container may have been renamed, or be losing its name while it is removed.
    """
    if f"/{labels.get(LABEL_TASK_NAME)}" in names:
        return False
    from docker.errors import NotFound

    inspect: Callable[[str], dict[str, Any]] = api.inspect_image
    try:
        inherited = (inspect(image).get("Config") or {}).get("Labels") or {}
    except NotFound:  # people may delete the image of a container that has ended
        return False
    return bool(inherited.get(LABEL_TASK_ID) == labels[LABEL_TASK_ID])
